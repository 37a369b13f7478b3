//! Runs a host program, such as git or helm, on untrusted input: unprivileged, with limits, and with only the given
//! directories and network. The builder shares the limits and the network restriction. See docs/internals/builder.md.

mod cgroup;
pub mod cgroup_limits;
pub mod disk;
mod filter;
mod launch;
mod own_limit;
mod root;
mod supervise;
#[cfg(test)]
mod tests;
mod users;

use std::os::unix::net::UnixStream;
use std::sync::mpsc;

use anyhow::Context;
pub use cgroup::remove_leftovers;
pub use filter::connect;
pub use own_limit::MemoryLimit;
pub use sandbox_spec::build::{ISOLATED_DROPS, NetworkMode, parse_extra_host};
pub use sandbox_spec::{
    Command, Dns, Egress, Error, Exceeded, Limits, Loopback, Network, Output, Restriction, SECRETS, find, parse_range,
};
use sandbox_spec::{command, egress, limits, network};
use tokio::sync::oneshot;
pub use users::BUILD_USERS;

/// Runs the program to its end. Any exit code is `Ok`, unless a limit caused it. It needs root and Linux 5.12.
///
/// When this returns, all of the program's processes have ended. They are also killed when the future is dropped or
/// this process ends.
pub async fn run(command: Command) -> Result<Output, Error> {
    let program = command.program.clone();
    let failed = |error: anyhow::Error| Error::Failed(format!("run {program} in a sandbox: {error:#}"));
    let network = command.network.clone();
    // The supervisor sees the end of this stream when the future is dropped.
    let (_alive, caller) = UnixStream::pair().context("create a socket pair").map_err(failed)?;
    let (thread_sender, thread) = oneshot::channel();
    let (connected_sender, connected) = mpsc::channel();
    let (result_sender, result) = oneshot::channel();
    let handshake = launch::Handshake { thread: thread_sender, connected };
    // Not a pooled thread: it changes its namespaces, and its end kills the program.
    let supervisor = move || drop(result_sender.send(supervise::run(&command, handshake, &caller)));
    std::thread::Builder::new().spawn(supervisor).context("start a thread").map_err(failed)?;
    let _connection = match (network, thread.await) {
        (Some((network, restriction)), Ok(thread)) => {
            Some(connect(&network, &restriction, thread).await.context("connect the network").map_err(failed)?)
        }
        _ => None,
    };
    // The supervisor may have failed already. Its result has the cause.
    _ = connected_sender.send(());
    let result = result.await.context("the supervisor ended").map_err(failed)?;
    result.map_err(|error| error.downcast().unwrap_or_else(failed))
}
