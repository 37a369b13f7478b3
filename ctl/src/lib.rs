//! The kubectl-like verbs, driven by discovery.

// First, so that its macro applies to every module.
#[macro_use]
mod stderr;

mod apply;
pub mod claims;
pub mod connection;
pub mod credential;
mod discovery;
mod error;
mod failures;
mod flags;
pub mod forward;
mod hash;
mod impersonation;
pub mod interrupt;
mod kubeconfig;
pub mod kubeconfig_file;
mod kustomize;
mod manifest;
pub mod meter;
mod network_proxy;
mod output;
mod programs;
mod remote;
mod session;
mod target;
#[cfg(test)]
mod testing;
pub mod transfers;
pub mod undo;
pub mod untrusted;
mod verbs;

use std::ffi::OsString;
use std::process::ExitCode;

use futures::future::LocalBoxFuture;

pub(crate) use discovery::Resource;
pub use kubeconfig::set_local_kubeconfig;
pub use programs::{runs_as_kubectl, set_host_commands};
pub(crate) use target::Target;
pub use verbs::create::workload::job_from_cron_job;
pub use verbs::drain::{plan as drain, preview as drain_preview, simulation};
pub use verbs::help::{HelpPage, global_flags_help, help_pages};
pub use verbs::history_time::parse_past_time;
pub use verbs::plugin::yield_to_plugin;
pub use verbs::rollout::rollback_patch;

/// Aligns lines of tab-separated cells as kubectl's tables are aligned.
pub fn align_table(text: &str) -> String {
    output::tabs::TABLE.align(text)
}

/// Runs one verb; the words begin with it, global flags may stand before. Prints errors as kubectl does.
pub fn main(words: Vec<OsString>) -> ExitCode {
    let mut texts = Vec::with_capacity(words.len());
    for word in words {
        match word.into_string() {
            Ok(text) => texts.push(text),
            Err(word) => {
                eprintln!("error: argument is not valid UTF-8: {}", word.to_string_lossy());
                return ExitCode::FAILURE;
            }
        }
    }
    // Another part of the process may have chosen the provider already; it is the same one.
    drop(tls_provider::ring().install_default());
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("error: start the async runtime: {error}");
            return ExitCode::FAILURE;
        }
    };
    // Boxed: `block_on` comes in six forms, and each would bring a copy of everything that the future calls.
    let run: LocalBoxFuture<'_, error::Result<()>> = Box::pin(verbs::run(texts));
    let done = runtime.block_on(run);
    // A read of standard input may still be blocked: it must not hold the exit.
    runtime.shutdown_background();
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => error::report(&error),
    }
}
