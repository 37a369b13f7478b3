//! A Pod's own user namespace (`hostUsers: false`): made with the Pod, entered by each of its processes. Root in it is
//! nobody on the node; what it finds on disk belongs to it by mounts that translate owners.

use std::fs::{self, File};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, unshare};

use crate::cri::UserNamespace;
use crate::syscall::{mount, process, socket};

type Result<T> = std::result::Result<T, String>;

/// What belongs to it beside the containers' own: so that the Pod's root may use low ports and set its sysctls.
const OWNED: CloneFlags = CloneFlags::CLONE_NEWNET.union(CloneFlags::CLONE_NEWIPC).union(CloneFlags::CLONE_NEWUTS);

/// Makes it with network, IPC and UTS namespaces that belong to it, which this process joins while it stays root on the
/// node. The namespace lives as long as its descriptor or a process in it.
pub fn make(users: &UserNamespace) -> Result<OwnedFd> {
    let (ours, theirs) = socket::pair().map_err(|error| format!("make socket pair: {error}"))?;
    // In an option for the child to close it: it waits for the other side's end.
    let mut ours = Some(ours);
    let forked = process::fork(|| {
        drop(ours.take());
        i32::from(hold(&theirs).is_err())
    });
    let child = forked.map_err(|error| format!("fork: {error}"))?;
    drop(theirs);
    let made = (|| -> Result<OwnedFd> {
        let ours = ours.as_ref().ok_or("the socket is closed")?;
        wait(ours).map_err(|error| format!("make user namespace: {error}"))?;
        let proc = PathBuf::from(format!("/proc/{child}"));
        let map = format!("0 {} {}", users.host_id, users.length);
        for file in ["uid_map", "gid_map"] {
            fs::write(proc.join(file), &map).map_err(|error| format!("write {file} of the Pod: {error}"))?;
        }
        let tell = |error| format!("make namespaces of the Pod's users: {error}");
        socket::send(ours.as_fd(), b"m", &[]).map_err(tell)?;
        wait(ours).map_err(tell)?;
        let pidfd = process::pidfd(child.as_raw()).map_err(tell)?;
        process::join(&pidfd, OWNED.bits()).map_err(tell)?;
        let file = File::open(proc.join("ns/user")).map_err(|error| format!("open user namespace: {error}"))?;
        Ok(OwnedFd::from(file))
    })();
    drop(ours);
    nix::sys::wait::waitpid(child, None).map_err(|error| format!("wait for a child: {error}"))?;
    made
}

/// The child: is in the namespaces until the shim has joined them.
fn hold(shim: &OwnedFd) -> nix::Result<()> {
    unshare(CloneFlags::CLONE_NEWUSER)?;
    socket::send(shim.as_fd(), b"u", &[])?;
    wait(shim)?;
    unshare(OWNED)?;
    socket::send(shim.as_fd(), b"n", &[])?;
    // Ends when the shim lets go of its end.
    wait(shim).or(Ok(()))
}

/// For one message; that the other side is gone is an error.
fn wait(socket: &OwnedFd) -> nix::Result<()> {
    match socket::receive(socket.as_fd(), &mut [0; 8])? {
        (0, _) => Err(nix::errno::Errno::EPIPE),
        _ => Ok(()),
    }
}

/// A process on its way into a container of the Pod enters, with a mount namespace that its root may change.
pub fn enter(users: &OwnedFd) -> Result<()> {
    let failed = |error: nix::Error| format!("enter user namespace: {error}");
    process::join_one(users, libc::CLONE_NEWUSER).map_err(failed)?;
    unshare(CloneFlags::CLONE_NEWNS).map_err(failed)
}

/// What this process makes from now on belongs to the Pod's root, though it is still the node's.
pub fn own_files(users: &UserNamespace) -> Result<()> {
    set_owner(users.host_id)
}

/// Within the namespace nobody gives files away that are the node's: `make` makes them as their owner.
pub fn as_owner<T>(uid: u32, make: impl FnOnce() -> T) -> Result<T> {
    set_owner(uid)?;
    let made = make();
    set_owner(0)?;
    Ok(made)
}

fn set_owner(id: u32) -> Result<()> {
    process::set_file_owner(id, id);
    // Files of another user take away the privileges over files.
    let syscall = libcontainer::syscall::syscall::create_syscall();
    libcontainer::capabilities::reset_effective(syscall.as_ref())
        .map_err(|error| format!("raise capabilities: {error}"))
}

/// Attaches an image's layers below a directory, with their owners as the Pod has them; where each is then.
pub fn layers(layers: &[PathBuf], directory: &Path, users: &OwnedFd) -> Result<Vec<PathBuf>> {
    let one = |(number, layer): (usize, &PathBuf)| {
        let target = directory.join(number.to_string());
        util::fs::create_dir_all(&target).map_err(|error| format!("make {}: {error}", target.display()))?;
        attach(layer, &target, users).map(|()| target)
    };
    layers.iter().enumerate().map(one).collect()
}

/// Attaches what is at `source` at `target`, with its owners as the Pod has them: what is root's is its root's.
pub fn attach(source: &Path, target: &Path, users: &OwnedFd) -> Result<()> {
    let failed = |what: &str, error: &dyn std::fmt::Display| format!("{what} {}: {error}", source.display());
    let tree = mount::clone_tree(source).map_err(|error| failed("open mount source", &error))?;
    mount::translate_owners(&tree, users).map_err(|error| match error {
        nix::Error::EINVAL => {
            failed("translate owners for the Pod's user namespace", &"not supported by the file system")
        }
        error => failed("translate owners for the Pod's user namespace", &error),
    })?;
    mount::attach_tree(&tree, target).map_err(|error| failed("mount", &error))
}
