//! Runs a further process in a container: a forked child joins its cgroups and namespaces and takes on the user,
//! capabilities and seccomp filter that the container's own process has.

use std::fs;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

use libcontainer::oci_spec::runtime::{LinuxNamespaceType, Spec};

use super::confinement::Confinement;
use super::protocol::ExecSpec;
use super::status::Sender;
use super::{entry, overrides, program, terminal, users};
use crate::cgroup::Placement;
use crate::syscall::process;

/// What the child needs to know of the container.
pub struct Target<'a> {
    pub pid: i32,
    /// Who its root is on the node.
    pub root_uid: u32,
    pub bundle: &'a Path,
    pub placement: &'a Placement,
}

/// Runs in the forked child. `streams` are stdin, stdout, stderr; absent ones are /dev/null.
pub fn child(
    exec: &ExecSpec,
    target: &Target<'_>,
    streams: &[Option<OwnedFd>; 3],
    status: Sender,
) -> Result<(), String> {
    process::set_name(c"cox-exec");
    let path = target.bundle.join("config.json");
    let mut spec = Spec::load(&path).map_err(|error| format!("read {}: {error}", path.display()))?;
    if let Some(wanted) = &exec.overrides {
        overrides::apply(&mut spec, wanted)?;
    }
    let confinement = Confinement::read(&spec)?;
    let pidfd = process::pidfd(target.pid).map_err(|error| format!("open process {}: {error}", target.pid))?;
    target.placement.join().map_err(|error| error.to_string())?;
    inherit_oom_score(target.pid);
    entry::hand_over_streams(streams, spec.process().as_ref().map_or(0, |own| own.user().uid()) + target.root_uid)?;
    // What the container could read of this process once it is inside is not for it.
    process::set_undumpable().map_err(|error| format!("hide process: {error}"))?;
    process::join(&pidfd, namespaces(&spec)).map_err(|error| format!("join namespaces: {error}"))?;
    // The PID namespace is for children only. The child's parent is the shim, which reaps it.
    let pid = process::fork_sibling(|| {
        let text = match prepare(exec, &spec, streams, status).and_then(|()| confinement.enter()) {
            Ok(()) => program::run(&exec.args),
            Err(text) => text,
        };
        status.error(&text);
        1
    })
    .map_err(|error| format!("fork: {error}"))?;
    status.pid(pid.as_raw());
    Ok(())
}

pub fn inherit_oom_score(pid: i32) {
    if let Ok(score) = fs::read_to_string(format!("/proc/{pid}/oom_score_adj")) {
        // Lowering it takes CAP_SYS_RESOURCE, which a node may lack.
        drop(fs::write("/proc/self/oom_score_adj", score));
    }
}

fn namespaces(spec: &Spec) -> libc::c_int {
    let listed = spec.linux().as_ref().and_then(|linux| linux.namespaces().clone()).unwrap_or_default();
    listed.iter().fold(0, |flags, namespace| {
        flags
            | match namespace.typ() {
                LinuxNamespaceType::Mount => libc::CLONE_NEWNS,
                LinuxNamespaceType::Pid => libc::CLONE_NEWPID,
                LinuxNamespaceType::Ipc => libc::CLONE_NEWIPC,
                LinuxNamespaceType::Uts => libc::CLONE_NEWUTS,
                LinuxNamespaceType::Network => libc::CLONE_NEWNET,
                LinuxNamespaceType::Cgroup => libc::CLONE_NEWCGROUP,
                LinuxNamespaceType::User => libc::CLONE_NEWUSER,
                LinuxNamespaceType::Time => 0,
            }
    })
}

/// Everything but the confinement.
fn prepare(exec: &ExecSpec, spec: &Spec, streams: &[Option<OwnedFd>; 3], status: Sender) -> Result<(), String> {
    let container = spec.process().as_ref().ok_or("the container has no process")?;
    nix::unistd::setsid().map_err(|error| format!("make session: {error}"))?;
    if exec.tty {
        let user = container.user();
        let opened = if namespaces(spec) & libc::CLONE_NEWUSER == 0 {
            terminal::open(user.uid())
        } else {
            users::as_owner(user.uid(), || terminal::open(user.uid()))?
        };
        let (master, _) = opened.map_err(|error| format!("open terminal: {error}"))?;
        overrides::set_terminal_size(&master, exec.overrides.as_ref().and_then(|wanted| wanted.terminal_size))?;
        status.terminal(master.as_raw_fd());
    } else {
        entry::connect_streams(streams)?;
    }
    process::close_on_exec_from_3().map_err(|error| format!("close descriptors: {error}"))?;
    overrides::set_rlimits(container)?;
    entry::take_identity(container)?;
    // SAFETY: this process is single-threaded.
    unsafe { entry::set_environment(container) };
    if exec.tty && exec.overrides.is_none() {
        // SAFETY: this process is single-threaded.
        unsafe { std::env::set_var("TERM", crate::spec::TERMINAL_TYPE) };
    }
    Ok(())
}
