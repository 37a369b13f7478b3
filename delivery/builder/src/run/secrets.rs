//! Puts secrets where a step can mount them, without writing them to a disk.
//!
//! They are on a tmpfs in the mount namespace of the step's sandbox, which the node does not see and which ends with
//! the sandbox. On disk there are only empty files under the same names.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use kubelet_runtime::syscall::mount::unswappable_tmpfs;
use nix::sched::{CloneFlags, setns, unshare};

use crate::files::owner::Owner;
use crate::files::target::set_attributes;

pub struct SecretFile {
    /// Directly in the directory that [`provide`] is given.
    pub path: PathBuf,
    pub content: Vec<u8>,
    pub owner: Owner,
    pub mode: u32,
}

/// Covers `directory` with a tmpfs that has these files, in the mount namespace of `sandbox_pid`.
pub fn provide(sandbox_pid: i32, directory: &Path, secrets: &[SecretFile]) -> Result<()> {
    let namespace = File::open(format!("/proc/{sandbox_pid}/ns/mnt")).context("open the sandbox's mount namespace")?;
    let own = fs::metadata("/proc/thread-self/ns/mnt")?;
    ensure!(namespace.metadata()?.ino() != own.ino(), "the sandbox has no mount namespace of its own");
    let write = || {
        unshare(CloneFlags::CLONE_FS)?;
        setns(&namespace, CloneFlags::CLONE_NEWNS)?;
        unswappable_tmpfs(directory, "mode=0700")?;
        for secret in secrets {
            fs::write(&secret.path, &secret.content)?;
            set_attributes(&secret.path, secret.owner, Some(secret.mode))?;
        }
        anyhow::Ok(())
    };
    // The thread cannot return to the node's namespace, so it must not be a pooled one.
    std::thread::scope(|scope| scope.spawn(write).join()).map_err(|_| anyhow!("the thread panicked"))?
}
