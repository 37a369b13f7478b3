//! Restricts the process of a target, so that an input that finds a fault cannot harm the machine.

use std::ffi::CStr;
use std::fs;

use anyhow::{Context as _, Result};
use nix::errno::Errno;
use nix::libc;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::resource::{Resource, setrlimit};
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use nix::unistd::{getegid, geteuid};

/// The stack of the servers' threads.
const STACK_BYTES: u64 = 2 << 20;
/// A larger allocation fails at once. libFuzzer checks resident memory only once a second, and its `-malloc_limit_mb`
/// needs a sanitizer.
const DATA_BYTES: u64 = 1536 << 20;
const SIGNAL_STACK_BYTES: usize = 256 << 10;
const TEMPORARY_DIRECTORY_OPTIONS: &str = "size=512m,nr_inodes=128k";

/// Removes the network, and makes all files read-only except those in the current directory and in a new, private
/// temporary directory of limited size. The process must have one thread. After an error it must exit.
pub fn isolate() -> Result<()> {
    let (user, group) = (geteuid(), getegid());
    if !user.is_root() {
        unshare(CloneFlags::CLONE_NEWUSER).context("create a user namespace")?;
        let (users, groups) = (format!("{user} {user} 1"), format!("{group} {group} 1"));
        for (name, content) in [("setgroups", "deny"), ("uid_map", &users), ("gid_map", &groups)] {
            fs::write(format!("/proc/self/{name}"), content).with_context(|| format!("write {name}"))?;
        }
    }
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).context("create network and mount namespaces")?;
    let (current, none) = (std::env::current_dir().context("find the current directory")?, None::<&str>);
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).context("make the mounts private")?;
    mount(Some(&current), &current, none, MsFlags::MS_BIND, none).context("mount the current directory")?;
    std::env::set_current_dir(&current).context("enter the current directory's mount")?;
    change_mounts(c"/", libc::MOUNT_ATTR_RDONLY, 0).context("make the mounts read-only")?;
    change_mounts(c".", 0, libc::MOUNT_ATTR_RDONLY).context("make the current directory writable")?;
    mount(Some("tmpfs"), &std::env::temp_dir(), Some("tmpfs"), MsFlags::MS_NODEV, Some(TEMPORARY_DIRECTORY_OPTIONS))
        .context("mount the temporary directory")
}

/// Sets and clears attributes of the mount at `path` and of those below it.
fn change_mounts(path: &CStr, set: u64, clear: u64) -> nix::Result<()> {
    let attributes = libc::mount_attr { attr_set: set, attr_clr: clear, propagation: 0, userns_fd: 0 };
    let (call, size) = (libc::SYS_mount_setattr, size_of_val(&attributes));
    // SAFETY: the kernel only reads the string, and `size` bytes of the attributes.
    let result =
        unsafe { libc::syscall(call, libc::AT_FDCWD, path.as_ptr(), libc::AT_RECURSIVE, &raw const attributes, size) };
    Errno::result(result).map(drop)
}

/// Limits the stack and the memory, and turns off core dumps. Call it on the main thread, before libFuzzer starts.
pub fn limit() -> Result<()> {
    for (resource, bytes) in
        [(Resource::RLIMIT_STACK, STACK_BYTES), (Resource::RLIMIT_DATA, DATA_BYTES), (Resource::RLIMIT_CORE, 0)]
    {
        setrlimit(resource, bytes, bytes).with_context(|| format!("set {resource:?}"))?;
    }
    // To save the input that overflowed the stack, libFuzzer's handler needs another stack. It keeps `SA_ONSTACK`.
    let memory = vec![0_u8; SIGNAL_STACK_BYTES].leak();
    let stack = libc::stack_t { ss_sp: memory.as_mut_ptr().cast(), ss_flags: 0, ss_size: memory.len() };
    // SAFETY: the memory is never freed, and nothing else uses it.
    Errno::result(unsafe { libc::sigaltstack(&raw const stack, std::ptr::null_mut()) })
        .context("set a signal stack")?;
    let action = SigAction::new(SigHandler::SigDfl, SaFlags::SA_ONSTACK, SigSet::empty());
    // SAFETY: the default action runs no code of ours.
    unsafe { sigaction(Signal::SIGSEGV, &action) }.map(drop).context("set the action for SIGSEGV")
}
