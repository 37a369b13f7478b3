//! The user who ran this command through sudo. Files that are written for that user must belong to them.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use nix::errno::Errno;
use nix::unistd::{Gid, Uid, User, geteuid, setgid, setuid};
use serde::{Deserialize, Serialize};

const WRITABLE_BY_ALL: u32 = 0o002;

#[derive(Deserialize, Serialize)]
pub struct SudoUser {
    pub uid: u32,
    pub gid: u32,
}

impl SudoUser {
    /// `None` without sudo. Also `None` inside a root shell or script that sudo started: it has the same variables,
    /// but the kubectl commands that follow there run as root.
    pub fn detect() -> Option<Self> {
        Self::of_command("kubeconfig")
    }

    /// As [`Self::detect`], for `sudo cox COMMAND`.
    pub fn of_command(command: &str) -> Option<Self> {
        let user = Self::from_environment()?;
        let is_direct = std::env::var("SUDO_COMMAND").ok()?.split(' ').any(|word| word == command);
        (is_direct && geteuid().is_root() && user.uid != 0).then_some(user)
    }

    /// The user who started sudo, also inside a root shell.
    pub fn from_environment() -> Option<Self> {
        let id = |name: &str| std::env::var(name).ok()?.parse::<u32>().ok();
        Some(Self { uid: id("SUDO_UID")?, gid: id("SUDO_GID")? })
    }

    pub fn home(&self) -> Option<PathBuf> {
        // A static binary sees only the users in /etc/passwd. Newer versions of sudo pass the directory on.
        let from_sudo = std::env::var_os("SUDO_HOME").filter(|home| !home.is_empty()).map(PathBuf::from);
        from_sudo.or_else(|| Some(User::from_uid(Uid::from_raw(self.uid)).ok()??.dir))
    }

    pub fn owns(&self, path: &Path) -> bool {
        path.metadata().is_ok_and(|meta| meta.uid() == self.uid)
    }

    /// Whether the user could create or replace the file at `path` without sudo.
    pub fn controls(&self, path: &Path) -> bool {
        // In doubt they could, so that root does not follow their links.
        let Ok(directory) = path.ancestors().skip(1).find_map(|it| util::fs::metadata(it).transpose()).transpose()
        else {
            return true;
        };
        let is_writable = directory.is_some_and(|meta| meta.uid() == self.uid || meta.mode() & WRITABLE_BY_ALL != 0);
        is_writable && !util::fs::metadata(path).is_ok_and(|file| file.is_some_and(|meta| meta.uid() != self.uid))
    }

    /// Runs `work` while this process has only the user's rights to files.
    #[cfg(target_os = "linux")]
    pub fn with_privileges<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        use nix::unistd::{getegid, getgroups, setegid, seteuid, setgroups};
        let (own_uid, own_gid, groups) = (geteuid(), getegid(), getgroups().context("read this process's groups")?);
        let gid = Gid::from_raw(self.gid);
        let switched = setgroups(&[gid]).and_then(|()| setegid(gid)).and_then(|()| seteuid(Uid::from_raw(self.uid)));
        let result = switched.with_context(|| format!("switch to user ID {}", self.uid)).and_then(|()| work());
        seteuid(own_uid).and_then(|()| setegid(own_gid)).and_then(|()| setgroups(&groups)).context("switch to root")?;
        result
    }

    /// Makes this process the user's for good, so that it creates their files and cannot be led to write others.
    pub fn drop_privileges(&self) -> Result<()> {
        let gid = Gid::from_raw(self.gid);
        // nix has no `setgroups` on macOS.
        // SAFETY: the call reads one group ID, which outlives it.
        let grouped = Errno::result(unsafe { nix::libc::setgroups(1, &raw const self.gid) });
        let dropped = grouped.and_then(|_| setgid(gid)).and_then(|()| setuid(Uid::from_raw(self.uid)));
        dropped.with_context(|| format!("switch to user ID {}", self.uid))
    }
}
