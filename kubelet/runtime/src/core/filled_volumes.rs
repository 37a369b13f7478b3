//! Gives an empty volume the image's files, owner and mode at its mount point, as Docker does for a named volume.
//!
//! The copy is made in a directory of the volume, renamed when it is complete, and then moved into place. So the next
//! container repeats or finishes a copy that a crash has interrupted, and no other file is ever deleted.

use std::ffi::{CStr, OsStr};
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf};

use super::Core;
use crate::DirectoryLock;
use crate::cri::ContainerConfig;
use crate::rootfs::{View, copy_directory};
use crate::syscall::fs as at;

const PARTIAL: &CStr = c".cox-partial-copy";
const COMPLETE: &CStr = c".cox-complete-copy";

#[derive(PartialEq, Eq)]
enum State {
    Empty,
    /// The complete copy has not been moved into place.
    Copied,
    InUse,
}

impl Core {
    /// Fills the volumes at `extras.filled_mounts` from the image with these layers.
    pub(super) fn fill_volumes(&self, layers: &[String], config: &ContainerConfig) -> io::Result<()> {
        let chosen = &config.extras.filled_mounts;
        for mount in config.mounts.iter().filter(|mount| chosen.contains(&mount.container_path)) {
            let fill_mount = || -> io::Result<()> {
                let volume = File::open(&mount.host_path)?;
                if state(&volume)? == State::InUse {
                    return Ok(());
                }
                let image = View::open(&self.lower_directories(layers).into_iter().rev().collect::<Vec<_>>(), None)?;
                let flags = libc::O_RDONLY | libc::O_DIRECTORY;
                match at::open_in_root(image.root(), Path::new(&mount.container_path), flags, 0) {
                    Ok(source) => fill(&File::from(source), &volume),
                    Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                        Ok(())
                    }
                    Err(error) => Err(error),
                }
            };
            fill_mount().map_err(|error| {
                let path = &mount.container_path;
                io::Error::new(error.kind(), format!("copy the image's files into the volume at {path}: {error}"))
            })?;
        }
        Ok(())
    }
}

fn name(text: &CStr) -> &OsStr {
    OsStr::from_bytes(text.to_bytes())
}

fn path_of(directory: &File) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()))
}

#[expect(clippy::disallowed_methods, reason = "a volume may have any number of entries")]
fn state(volume: &File) -> io::Result<State> {
    if util::fs::symlink_metadata(path_of(volume).join(name(COMPLETE)))?.is_some_and(|it| it.is_dir()) {
        return Ok(State::Copied);
    }
    for entry in fs::read_dir(path_of(volume))? {
        let found = entry?.file_name();
        if ![OsStr::new("lost+found"), name(PARTIAL), name(COMPLETE)].contains(&found.as_os_str()) {
            return Ok(State::InUse);
        }
    }
    Ok(State::Empty)
}

fn fill(source: &File, volume: &File) -> io::Result<()> {
    // Services that share a volume start at the same time.
    let _lock = DirectoryLock::acquire(volume)?;
    let (root, directory) = (path_of(volume), OwnedFd::from(volume.try_clone()?));
    // A container may replace either directory with a link.
    let open = |entry: &CStr| {
        let flags = libc::O_RDONLY | libc::O_DIRECTORY | libc::O_NOFOLLOW;
        at::open_in_root(volume, Path::new(name(entry)), flags, 0).map(File::from)
    };
    match state(volume)? {
        State::InUse => return Ok(()),
        State::Copied => {}
        State::Empty => {
            if let Some(kind) = at::kind(&directory, PARTIAL)? {
                at::remove(&directory, PARTIAL, kind)?;
            }
            at::make_directory(&directory, PARTIAL, 0o700)?;
            let copy = open(PARTIAL)?;
            copy_directory(source, &copy, |_| false)?;
            if !util::fs::list(path_of(&copy))?.is_empty() {
                at::sync_filesystem(&copy)?;
            }
            fs::rename(root.join(name(PARTIAL)), root.join(name(COMPLETE)))?;
        }
    }
    let copy = open(COMPLETE)?;
    let (metadata, current) = (copy.metadata()?, volume.metadata()?);
    // Another owner is the work of a service that prepares the volume. Docker has filled it before any service starts.
    if (current.uid(), current.gid()) == (0, 0) || current.uid() == metadata.uid() {
        fchown(volume, Some(metadata.uid()), Some(metadata.gid()))?;
        volume.set_permissions(metadata.permissions())?;
    }
    for entry in util::fs::list(path_of(&copy))? {
        let target = root.join(entry.name);
        if util::fs::symlink_metadata(&target)?.is_none() {
            fs::rename(entry.path, target)?;
        }
    }
    at::remove(&directory, COMPLETE, at::Kind::Directory)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn directory(files: &[&str]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for file in files {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, file).unwrap();
        }
        root
    }

    #[test]
    fn only_an_empty_volume_is_filled_and_an_interrupted_copy_is_finished() {
        let image = directory(&["a", "sub/b"]);
        fs::set_permissions(image.path(), fs::Permissions::from_mode(0o751)).unwrap();
        for (before, after) in [
            (vec![], "a sub"),
            (vec!["lost+found/x"], "a lost+found sub"),
            (vec![".cox-partial-copy/half"], "a sub"),
            (vec!["a", ".cox-complete-copy/sub/b"], "a sub"),
            (vec!["data"], "data"),
        ] {
            let volume = directory(&before);
            fill(&File::open(image.path()).unwrap(), &File::open(volume.path()).unwrap()).unwrap();
            let entries = fs::read_dir(volume.path()).unwrap();
            let mut names: Vec<String> = entries.map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
            names.sort();
            assert_eq!(names.join(" "), after, "{before:?}");
            if before.is_empty() {
                assert_eq!(volume.path().metadata().unwrap().mode() & 0o777, 0o751);
                assert_eq!(fs::read_to_string(volume.path().join("sub/b")).unwrap(), "sub/b");
            }
        }
    }
}
