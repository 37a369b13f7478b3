//! `cox check`: examines this machine before a start, or tests a running cluster's network.

pub mod args;
mod machine;
mod network;
mod report;
mod settings;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use host::{block, netns};

use self::args::CheckArgs;
pub use self::machine::before_start;
use self::report::Finding;
use self::settings::Start;

const MAX_PEERS: usize = 64;

/// Prints the findings, and fails if one of them is an error.
pub fn run(args: &CheckArgs) -> Result<()> {
    let findings = if args.network { of_network(args)? } else { of_machine(args)? };
    report::conclude(&findings, args.output)
}

fn of_machine(args: &CheckArgs) -> Result<Vec<Finding>> {
    if !nix::unistd::geteuid().is_root() {
        anyhow::bail!(
            "`cox check` must be run as root: it reads the firewall and the data directory\nhint: run `sudo cox check`"
        );
    }
    let start = Start::resolve(&args.start)?;
    if !args.peers.is_empty() && start.api_address.is_none() {
        anyhow::bail!("--peers tests an API address, but none is set\nhint: add `server --api-address IP`");
    }
    anyhow::ensure!(args.peers.len() <= MAX_PEERS, "--peers takes at most {MAX_PEERS} addresses");
    if start.layout.running()?.is_some() {
        netns::enter(&start.layout)?;
    }
    Ok(block::on(&runtime()?, Box::pin(machine::check(&start, &args.peers))))
}

fn of_network(args: &CheckArgs) -> Result<Vec<Finding>> {
    let has_default = std::env::var_os("KUBECONFIG").is_some_and(|list| !list.is_empty())
        || std::env::var_os("HOME")
            .map_or(Ok(false), |home| util::fs::exists(Path::new(&home).join(".kube/config")))?;
    let kubeconfig = match &args.kubeconfig {
        Some(_) if !args.start.is_empty() => {
            anyhow::bail!("--kubeconfig cannot be combined with {}", args.start[0].display())
        }
        Some(path) => Some(path.clone()),
        None if args.start.is_empty() && has_default => None,
        None => Some(local_kubeconfig(args)?),
    };
    block::on(&runtime()?, Box::pin(network::check(args, kubeconfig.as_deref())))
}

fn local_kubeconfig(args: &CheckArgs) -> Result<PathBuf> {
    let layout = settings::data_dir_only(&args.start)?;
    layout.refuse_agent("check --network")?;
    netns::enter(&layout)?;
    Ok(layout.kubeconfig())
}

fn runtime() -> Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().context("start the async runtime")
}
