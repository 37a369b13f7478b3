//! Restarts the command in place, keeping the process ID, so that a service manager or a terminal does not notice.

use std::net::IpAddr;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use config::args::node::NodeArgs;
use config::schema::RESUME_VARIABLE;
use datadir::layout::Lock;
use join::ownership::Claim;
use kube::Client;

use crate::address;

/// Returns the reason when the node has to restart: its address has changed, or another machine has taken its Node.
pub async fn needed(claim: &mut Claim, client: &Client, args: &NodeArgs, ip: IpAddr) -> String {
    tokio::select! {
        reason = claim.watch(client) => reason,
        reason = address::replaced(args, ip) => reason,
    }
}

/// Replaces this process with the same command line. Containers keep running. Returns only if that fails.
///
/// `resume` is a [`startup::start::resume_value`]. Without one, the new process reads its settings again.
pub fn now(reason: &str, lock: &Lock, resume: Option<String>) -> anyhow::Error {
    tracing::warn!("{reason}; restarting");
    // The file's own path keeps the process name. The link works even if the file is gone or unreadable.
    let program = std::env::current_exe().ok().filter(|path| util::fs::exists(path).unwrap_or(false));
    let mut command = Command::new(program.unwrap_or_else(|| PathBuf::from("/proc/self/exe")));
    let mut args = std::env::args_os();
    command.arg0(args.next().unwrap_or_default()).args(args).envs(resume.map(|value| (RESUME_VARIABLE, value)));
    let error = match lock.duplicate() {
        Ok(lock) => command.stdin(lock).exec(),
        Err(error) => error,
    };
    anyhow::anyhow!("{reason}, and restarting failed: {error}\nhint: run the command again")
}
