//! Copies a directory of an image, with owners, modes, times, links and extended attributes.
//!
//! A running container may change the destination meanwhile. So every file is reached through a descriptor, and no
//! path is resolved outside the destination.

use std::collections::HashMap;
use std::ffi::{CStr, CString};
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::Mode;
use nix::unistd::{Whence, lseek};

use crate::syscall::{fs as at, xattr};

/// Attributes that belong to the layer's place on this machine, and not to the file.
const LOCAL_XATTRS: [&[u8]; 2] = [b"trusted.", b"security.selinux"];

/// Copies the content and the attributes of `source`, which must not change, to the empty directory `target`.
///
/// Directories whose relative paths `leave_empty` selects are copied without their content. Devices are left out.
pub fn copy_directory(source: &File, target: &File, leave_empty: impl Fn(&Path) -> bool) -> io::Result<()> {
    let mut copy = TreeCopy { source, target, directories: vec![PathBuf::new()], links: HashMap::new() };
    let mut next = 0;
    while let Some(directory) = copy.directories.get(next).cloned() {
        next += 1;
        if directory.as_os_str().is_empty() || !leave_empty(&directory) {
            copy.entries(&directory)?;
        }
    }
    // Last, because adding entries changes a directory's time, and they would inherit its default ACL.
    for directory in copy.directories.iter().rev() {
        let from = open_directory(source, directory)?;
        copy_attributes(&path_of(&from), &open_directory(target, directory)?.into())?;
    }
    Ok(())
}

struct TreeCopy<'a> {
    source: &'a File,
    target: &'a File,
    /// The directories that were created so far, parents first.
    directories: Vec<PathBuf>,
    /// The directory and name of the first copy of each file with several links, by device and inode.
    links: HashMap<(u64, u64), (PathBuf, CString)>,
}

impl TreeCopy<'_> {
    #[expect(clippy::disallowed_methods, reason = "a directory may have any number of entries")]
    fn entries(&mut self, directory: &Path) -> io::Result<()> {
        let (from, to) = (open_directory(self.source, directory)?, open_directory(self.target, directory)?);
        for entry in fs::read_dir(path_of(&from))? {
            let entry = entry?;
            self.entry(&entry, directory, &to).map_err(|error| {
                io::Error::new(error.kind(), format!("{}: {error}", directory.join(entry.file_name()).display()))
            })?;
        }
        Ok(())
    }

    fn entry(&mut self, entry: &fs::DirEntry, directory: &Path, to: &OwnedFd) -> io::Result<()> {
        let metadata = match entry.metadata() {
            // An overlay lists the whiteouts of a directory that only one layer has.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            other => other?,
        };
        let (name, kind) = (CString::new(entry.file_name().as_bytes())?, metadata.file_type());
        if kind.is_dir() {
            self.directories.push(directory.join(entry.file_name()));
            return at::make_directory(to, &name, 0o700);
        }
        if kind.is_file() {
            let identity = (metadata.dev(), metadata.ino());
            if let Some((parent, first)) = self.links.get(&identity) {
                return at::hard_link(&open_directory(self.target, parent)?, first, to, &name);
            }
            let mut file = at::create_file(to, &name)?;
            copy_content(&mut File::open(entry.path())?, &mut file)?;
            if metadata.nlink() > 1 {
                self.links.insert(identity, (directory.to_owned(), name));
            }
            return copy_attributes(&entry.path(), &file);
        }
        if kind.is_symlink() {
            at::make_symlink(to, &name, &CString::new(fs::read_link(entry.path())?.as_os_str().as_bytes())?)?;
            at::set_owner(to, &name, metadata.uid(), metadata.gid())?;
        } else if kind.is_fifo() {
            make_fifo(to, &name, &metadata)?;
        } else {
            return Ok(());
        }
        at::set_time(to, &name, Duration::from_secs(metadata.mtime().try_into().unwrap_or(0)))
    }
}

fn open_directory(root: &File, path: &Path) -> io::Result<OwnedFd> {
    at::open_in_root(root, &Path::new(".").join(path), libc::O_RDONLY | libc::O_DIRECTORY, 0)
}

fn path_of(file: &impl AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Keeps the holes of a sparse file.
fn copy_content(from: &mut File, to: &mut File) -> io::Result<()> {
    let mut end = 0;
    loop {
        let start = match lseek(&*from, end, Whence::SeekData) {
            Err(Errno::ENXIO) => return to.set_len(from.metadata()?.len()),
            other => other?,
        };
        end = lseek(&*from, start, Whence::SeekHole)?;
        from.seek(SeekFrom::Start(start.unsigned_abs()))?;
        to.seek(SeekFrom::Start(start.unsigned_abs()))?;
        io::copy(&mut from.by_ref().take(end.abs_diff(start)), to)?;
    }
}

fn make_fifo(directory: &OwnedFd, name: &CStr, metadata: &Metadata) -> io::Result<()> {
    at::make_node(directory, name, libc::S_IFIFO, 0, 0)?;
    at::set_owner(directory, name, metadata.uid(), metadata.gid())?;
    // It is not opened for reading, because it may have been replaced with a device or a link.
    let fifo =
        File::from(openat(directory, name, OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty())?);
    if !fifo.metadata()?.file_type().is_fifo() {
        return Err(io::Error::other("it was replaced during the copy"));
    }
    fs::set_permissions(path_of(&fifo), metadata.permissions())
}

/// The owner comes first, because changing it clears file capabilities and the setuid bit.
fn copy_attributes(from: &Path, to: &File) -> io::Result<()> {
    let metadata = fs::metadata(from)?;
    std::os::unix::fs::fchown(to, Some(metadata.uid()), Some(metadata.gid()))?;
    xattr::copy(from, &path_of(to), |name| !LOCAL_XATTRS.iter().any(|prefix| name.starts_with(prefix)))?;
    to.set_permissions(metadata.permissions())?;
    to.set_modified(metadata.modified()?)
}
