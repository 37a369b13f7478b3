//! Writes files into the file system of a stage.
//!
//! Only this process can change that file system, so a path stays free of links once it is resolved.

use std::collections::HashMap;
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use dockerfile::Chmod;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{Mode, SFlag, UtimensatFlags, mknod, utimensat};
use nix::sys::time::TimeSpec;
use tokio_util::sync::CancellationToken;

use super::owner::Owner;
use super::select::Selection;
use super::tree::{Entry, Tree};
use super::{check_canceled, clean, copy_content, shown, xattrs};

pub const DIRECTORY_MODE: u32 = 0o755;

/// A root directory to write below, and the options of the instruction.
pub struct Target<'a> {
    pub root: PathBuf,
    pub chown: Option<Owner>,
    pub chmod: Option<&'a Chmod>,
    pub cancel: &'a CancellationToken,
}

/// The first copy of each file that has several hard links, by device and inode.
type Links = HashMap<(u64, u64), PathBuf>;

impl Target<'_> {
    /// The path on the node for a resolved path.
    pub(super) fn at(&self, path: &Path) -> PathBuf {
        self.root.join(path)
    }

    /// Follows all links in `path` inside the root.
    pub fn resolve(&self, path: &Path) -> Result<PathBuf> {
        let read_link = |path: &Path| match fs::read_link(self.at(path)) {
            Err(error) if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::ENOENT | libc::ENOTDIR)) => Ok(None),
            link => link.map(Some),
        };
        let resolved = super::resolve(path, read_link).with_context(|| format!("resolve {}", shown(&clean(path))))?;
        resolved.with_context(|| format!("{}: too many levels of symlinks", shown(&clean(path))))
    }

    pub(super) fn existing(&self, path: &Path) -> io::Result<Option<Metadata>> {
        util::fs::symlink_metadata(self.at(path))
    }

    /// Creates a resolved directory and its missing parents. Existing ones stay as they are.
    pub fn make_directories(&self, path: &Path, mode: u32) -> Result<()> {
        let mut reached = PathBuf::new();
        for name in path {
            reached.push(name);
            match self.existing(&reached)? {
                Some(metadata) => ensure!(metadata.is_dir(), "{} is not a directory", shown(&reached)),
                None => {
                    let (full, owner) = (self.at(&reached), self.chown.unwrap_or_default());
                    let made = fs::create_dir(&full).and_then(|()| set_attributes(&full, owner, Some(mode)));
                    made.with_context(|| format!("create {}", shown(&reached)))?;
                }
            }
        }
        Ok(())
    }

    /// Creates an empty directory or file, unless the path exists or a link leads elsewhere.
    pub fn make_mount_point(&self, path: &Path, is_directory: bool) -> Result<()> {
        if self.resolve(path)? != path || self.existing(path)?.is_some() {
            return Ok(());
        }
        if is_directory {
            return self.make_directories(path, DIRECTORY_MODE);
        }
        self.make_directories(path.parent().unwrap_or(Path::new("")), DIRECTORY_MODE)?;
        Ok(create_file(&self.at(path)).map(drop)?)
    }

    /// A numeric `--chmod` also applies to the directories that lead to the destination. A symbolic one does not.
    fn parent_mode(&self) -> u32 {
        let fixed = self.chmod.filter(|chmod| chmod.apply(0, true) == chmod.apply(0o7777, true));
        fixed.map_or(DIRECTORY_MODE, |chmod| chmod.apply(0, true) & 0o777)
    }

    /// Copies a file, or the contents of a directory. A destination that ends with `/` is a directory.
    pub fn copy(&self, tree: &Tree, selection: &Selection, destination: &str) -> Result<()> {
        let mut path = self.resolve(Path::new(destination))?;
        let (root, mut links) = (&selection.root, Links::new());
        if !root.metadata.is_dir() {
            if destination.ends_with('/') || self.existing(&path)?.is_some_and(|metadata| metadata.is_dir()) {
                path.push(&selection.name);
            }
            self.make_directories(path.parent().unwrap_or(Path::new("")), self.parent_mode())?;
            return self.copy_entry(tree, root, &path, &mut links).with_context(|| format!("copy to {}", shown(&path)));
        }
        self.make_directories(&path, self.parent_mode())?;
        let mut directories = Vec::new();
        for item in &selection.items {
            let to = path.join(&item.relative);
            if item.implied && self.existing(&to)?.is_some_and(|metadata| metadata.is_dir()) {
                continue;
            }
            self.copy_entry(tree, &item.entry, &to, &mut links).with_context(|| format!("copy to {}", shown(&to)))?;
            if item.entry.metadata.is_dir() {
                directories.push((to, &item.entry.metadata));
            }
        }
        // Last, because creating a file changes the time of its directory.
        for (path, metadata) in directories {
            set_time(&self.at(&path), metadata.mtime(), metadata.mtime_nsec())?;
        }
        Ok(())
    }

    /// Copies a selection to a new name, with the attributes of its root.
    pub fn copy_whole(&self, tree: &Tree, selection: &Selection, name: &str) -> Result<()> {
        self.copy(tree, selection, name)?;
        if selection.root.metadata.is_dir() {
            self.copy_entry(tree, &selection.root, Path::new(name), &mut Links::new())?;
        }
        Ok(())
    }

    fn copy_entry(&self, tree: &Tree, entry: &Entry, path: &Path, links: &mut Links) -> Result<()> {
        check_canceled(self.cancel)?;
        let (full, metadata) = (self.at(path), &entry.metadata);
        match (self.existing(path)?.map(|existing| existing.is_dir()), metadata.is_dir()) {
            (None, true) => fs::create_dir(&full)?,
            (None, false) | (Some(true), true) => {}
            (Some(false), false) => fs::remove_file(&full)?,
            (Some(true), false) => bail!("cannot replace a directory with a file"),
            (Some(false), true) => bail!("cannot copy a directory to a non-directory"),
        }
        let inode = (metadata.dev(), metadata.ino());
        let mut attributes = Vec::new();
        if let Some(target) = &entry.link {
            symlink(target, &full)?;
        } else if let Some(first) = links.get(&inode) {
            return Ok(fs::hard_link(first, &full)?);
        } else if metadata.is_file() || metadata.is_dir() {
            let source = tree.read(entry).with_context(|| format!("read {}", shown(&entry.path)))?;
            attributes = xattrs::read(&source)?;
            if metadata.is_file() {
                copy_content(&source, &mut create_file(&full)?, self.cancel)?;
                links.extend((metadata.nlink() > 1).then(|| (inode, full.clone())));
            }
        } else {
            mknod(&full, SFlag::from_bits_truncate(metadata.mode() & libc::S_IFMT), Mode::empty(), metadata.rdev())?;
        }
        let own = if tree.is_context() { Owner::default() } else { Owner { uid: metadata.uid(), gid: metadata.gid() } };
        let mode = metadata.mode() & 0o7777;
        let mode = self.chmod.map_or(mode, |chmod| chmod.apply(mode, metadata.is_dir()));
        set_attributes(&full, self.chown.unwrap_or(own), entry.link.is_none().then_some(mode))?;
        xattrs::write(&full, &attributes)?;
        Ok(set_time(&full, metadata.mtime(), metadata.mtime_nsec())?)
    }
}

pub fn create_file(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

/// Sets the owner, then the mode, because a change of owner clears the set-ID bits. A symlink has no mode.
pub fn set_attributes(path: &Path, owner: Owner, mode: Option<u32>) -> io::Result<()> {
    lchown(path, Some(owner.uid), Some(owner.gid))?;
    mode.map_or(Ok(()), |mode| fs::set_permissions(path, Permissions::from_mode(mode)))
}

/// Sets the access and modification times. A symlink is not followed.
pub fn set_time(path: &Path, seconds: i64, nanos: i64) -> io::Result<()> {
    let time = TimeSpec::new(seconds, nanos);
    Ok(utimensat(AT_FDCWD, path, &time, &time, UtimensatFlags::NoFollowSymlink)?)
}
