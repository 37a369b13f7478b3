//! The one binary: parse the command line, put the rooms together, hand over.

mod allocator;
mod block;
mod bootstrap;
mod certificates;
mod cli;
mod cluster;
mod commands;
mod completion;
mod daemon;
mod enlist;
mod join;
mod keys;
mod known;
mod last_start;
mod layout;
mod member;
mod netif;
mod netns;
mod node;
mod nss;
mod parts;
mod progress;
mod renewal;
mod slot;
mod snapshots;

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator;

fn main() -> ExitCode {
    if let Err(error) = nss::use_builtin_services() {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    // What the program calls itself for. A shim must stay small and single-threaded: it is told apart before anything
    // else is set up.
    let mut args = std::env::args_os().skip(1);
    match args.next() {
        Some(first) if first == "shim" => kubelet_runtime::shim::main(&args.collect::<Vec<_>>()),
        Some(first) if first == commands::store::COPY => commands::store::copy(args),
        Some(first) if first == commands::demo::SERVE => hello::main(),
        _ => cli::run(),
    }
}
