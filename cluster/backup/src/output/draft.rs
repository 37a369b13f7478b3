//! The file that a backup is written to before it gets its name.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, AtFlags};
use util::file::{Durability, Replace, Staged, Temporary, sync_parent};

/// A file with mode 0600. Dropping it leaves the target unchanged.
pub enum Draft {
    /// A file without a name, which the kernel frees even after a kill or a power failure.
    Unnamed { file: File, target: PathBuf, partial: PathBuf, may_replace: bool },
    /// The fallback for file systems without `O_TMPFILE`, such as NFS and FAT.
    Named(Staged),
}

impl Draft {
    /// `target` is absolute. `partial` is the temporary name beside it, for when one is needed.
    pub fn create(target: PathBuf, partial: PathBuf) -> Result<Self> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).mode(0o600).custom_flags(nix::libc::O_TMPFILE);
        if let Some(Ok(file)) = target.parent().map(|dir| options.open(dir))
            // The named file works in any case.
            && util::fs::exists(proc_path(&file)).unwrap_or(false)
            && partial.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        {
            return Ok(Self::Unnamed { file, may_replace: target.symlink_metadata().is_ok(), target, partial });
        }
        // The backup holds the cluster's keys, so a file that someone else created is never used.
        match Replace::private(Temporary::Exclusive(partial.clone()), Durability::FileAndDirectory).stage(&target) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                bail!(
                    "another process is writing {}, or has left it\nhint: delete it if no backup runs",
                    partial.display()
                )
            }
            other => Ok(Self::Named(other?)),
        }
    }

    /// The file, open for reading and writing.
    pub fn file(&self) -> &File {
        match self {
            Self::Unnamed { file, .. } => file,
            Self::Named(staged) => staged.file(),
        }
    }

    /// Writes the content to the disk. Call it before [`Self::commit`].
    pub fn sync(&mut self) -> io::Result<()> {
        match self {
            Self::Unnamed { file, .. } => file.sync_all(),
            Self::Named(staged) => staged.sync(),
        }
    }

    /// Gives the file the target's name, durably.
    pub fn commit(self) -> Result<()> {
        let (file, target, partial, may_replace) = match self {
            Self::Unnamed { file, target, partial, may_replace } => (file, target, partial, may_replace),
            Self::Named(staged) => return Ok(staged.commit()?),
        };
        if may_replace {
            // A link cannot replace a file.
            link(&file, &partial)?;
            fs::rename(&partial, &target).inspect_err(|_| drop(fs::remove_file(&partial)))?;
        } else {
            // This backup may be incomplete, so it must not replace one that has appeared meanwhile.
            link(&file, &target)?;
        }
        // The link count is part of the file's own metadata.
        file.sync_all()?;
        Ok(sync_parent(&target)?)
    }
}

fn proc_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

fn link(file: &File, name: &Path) -> Result<()> {
    match nix::unistd::linkat(AT_FDCWD, proc_path(file).as_path(), AT_FDCWD, name, AtFlags::AT_SYMLINK_FOLLOW) {
        Err(Errno::EEXIST) => bail!("another process has written {}", name.display()),
        other => Ok(other.map_err(io::Error::from)?),
    }
}
