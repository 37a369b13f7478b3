//! Containers in a gVisor sandbox. Their processes are not the node's, so for each a child of the shim waits in
//! `runsc wait` and exits with the container's code. Signals go through runsc, and from here, because its control
//! socket may be in the Pod's network namespace.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use nix::mount::{MsFlags, mount};
use serde::Deserialize;

use super::container::Container;
use super::server::Shim;
use crate::oci::Delegated;
use crate::syscall::process;
use crate::transient::is_transient;
use crate::{cgroup, helper};

/// The exit code of a container that ended with its sandbox.
const KILLED: i32 = 128 + libc::SIGKILL;
/// A sandbox that takes longer to kill one of its processes is killed as a whole.
const KILL_TIMEOUT: Duration = Duration::from_secs(20);
const WAIT_RETRY: Duration = Duration::from_secs(1);

/// Older versions of runsc take a network namespace that has `net.core.rmem_default` for the node's own, and refuse
/// it. Newer kernels show that file in every namespace. The caller must have its own mount namespace, and the Pod its
/// own network.
pub fn hide_node_sysctls() -> Result<(), String> {
    const CORE: &str = "/proc/sys/net/core";
    if !util::fs::exists(Path::new(CORE).join("rmem_default")).map_err(|error| error.to_string())? {
        return Ok(());
    }
    crate::syscall::mount::make_private("/proc".as_ref(), true)
        .map_err(|error| format!("set propagation of /proc: {error}"))?;
    mount(Some("tmpfs"), CORE, Some("tmpfs"), MsFlags::MS_RDONLY, None::<&str>)
        .map_err(|error| format!("mount over {CORE}: {error}"))
}

/// Waits for a started container, deletes it from the sandbox, and returns its exit code.
pub fn wait(oci: &Delegated<'_>) -> i32 {
    // The shim waits for the end of the status channel and of the container's output.
    process::close_descriptors_but(std::iter::empty());
    // A failure to start the waiting says nothing about the container.
    let output = loop {
        match oci.command().args(["wait", oci.id]).stdin(Stdio::null()).output() {
            Err(error) if is_transient(&error) || error.kind() == io::ErrorKind::WouldBlock => {
                std::thread::sleep(WAIT_RETRY);
            }
            output => break output,
        }
    };
    let result = output.ok().and_then(|output| serde_json::from_slice::<Waited>(&output.stdout).ok());
    delete(oci);
    result.map_or(KILLED, |result| result.exit_status)
}

/// The output of `runsc wait`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Waited {
    exit_status: i32,
}

/// Ends what is left of a container, and its file server.
pub fn delete(oci: &Delegated<'_>) {
    run_or_kill_sandbox(oci, &["delete", "--force", oci.id]);
}

/// Other failures than a timeout mean that the process or the sandbox has exited already.
fn run_or_kill_sandbox(oci: &Delegated<'_>, args: &[&str]) {
    if let Err(error) = helper::run(oci.command().args(args), &[], KILL_TIMEOUT)
        && error.kind() == io::ErrorKind::TimedOut
        && let Some(sandbox) = oci.gvisor
    {
        cgroup::kill_all(&sandbox.cgroups);
    }
}

/// Runs `runsc kill` in the background, with the option that selects the processes. Does nothing outside gVisor.
pub fn signal(container: &Container, option: Option<&str>, signal: i32) -> nix::Result<()> {
    let Some(oci) = container.delegated().filter(|oci| oci.gvisor.is_some()) else { return Ok(()) };
    let signal = signal.to_string();
    let args: Vec<&str> = ["kill"].into_iter().chain(option).chain([oci.id, &signal]).collect();
    let body = || {
        process::close_descriptors_but(std::iter::empty());
        run_or_kill_sandbox(&oci, &args);
        0
    };
    process::fork_into(0, None, body).map(drop)
}

/// Whether the exit of this container's process, by `signal` unless that is 0, is the end of a gVisor sandbox. The
/// kernel of gVisor does not survive an OOM kill, but the processes that wait for its containers may exit before it.
pub fn ends_sandbox(container: &Container, signal: i32) -> bool {
    let Some(sandbox) = &container.gvisor else { return false };
    container.is_gvisor_sandbox() || signal != 0 || sandbox.cgroups.first().is_some_and(|it| cgroup::oom_killed(it))
}

impl Shim {
    /// Ends the Pod after gVisor's kernel has exited. A new one needs a new network namespace, so the kubelet must
    /// create the Pod sandbox again.
    pub(super) fn gvisor_exited(&mut self) {
        let running = self.containers.values().filter(|container| !container.is_gvisor_sandbox());
        let ids: Vec<String> = running.map(|container| container.id.clone()).collect();
        self.shut_down();
        for id in ids {
            self.container_ended(&id, KILLED, libc::SIGKILL);
        }
    }
}
