//! A directory tree that a step reads: the context, or the files of a stage or image.
//!
//! Symlinks are resolved here, inside the tree, and the kernel is told to follow none. So a link that appears while
//! the build runs leads neither outside the tree nor to an ignored file.

use std::fs::{self, File, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dockerfile::Ignore;
use kubelet_runtime::rootfs::View;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2, readlinkat};
use util::sort::Sort;

use super::descriptor_path;

pub struct Tree {
    root: File,
    /// The context's ignore rules. `None` for other trees.
    ignore: Option<Arc<Ignore>>,
    _view: Option<View>,
}

/// A file, directory or link in a tree.
#[derive(Clone)]
pub struct Entry {
    /// Relative to the root. No parent is a link.
    pub path: PathBuf,
    pub metadata: Metadata,
    /// The target, if it is a symlink.
    pub link: Option<PathBuf>,
}

impl Tree {
    /// A directory on the node.
    pub fn directory(path: &Path) -> io::Result<Self> {
        let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        let root = nix::fcntl::open(path, flags, nix::sys::stat::Mode::empty())?.into();
        Ok(Self { root, ignore: None, _view: None })
    }

    pub fn context(path: &Path, ignore: Ignore) -> io::Result<Self> {
        Ok(Self { ignore: Some(Arc::new(ignore)), ..Self::directory(path)? })
    }

    /// The union of layer directories, lowest first.
    pub fn layers(directories: &[PathBuf]) -> io::Result<Self> {
        let view = View::open(directories, None)?;
        Ok(Self { root: Self::directory(view.path())?.root, ignore: None, _view: Some(view) })
    }

    /// The context's files can change during a build, and are owned by root in the image.
    pub fn is_context(&self) -> bool {
        self.ignore.is_some()
    }

    pub fn is_ignored(&self, path: &Path) -> bool {
        let is_root = path.as_os_str().is_empty();
        !is_root && self.ignore.as_ref().is_some_and(|ignore| ignore.excludes(&path.to_string_lossy()))
    }

    /// Whether an ignored directory may have something that is not ignored.
    pub fn has_exceptions_in(&self, path: &Path) -> bool {
        self.ignore.as_ref().is_some_and(|ignore| ignore.may_contain_included(&path.to_string_lossy()))
    }

    fn open(&self, path: &Path, flags: OFlag) -> io::Result<File> {
        let resolve = ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_SYMLINKS;
        let how = OpenHow::new().flags(flags | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC).resolve(resolve);
        Ok(openat2(&self.root, &Path::new(".").join(path), how)?.into())
    }

    fn entry(&self, path: &Path) -> io::Result<Entry> {
        let file = self.open(path, OFlag::O_PATH)?;
        let metadata = file.metadata()?;
        let link = metadata.is_symlink().then(|| readlinkat(&file, "")).transpose()?.map(PathBuf::from);
        Ok(Entry { path: path.to_owned(), metadata, link })
    }

    /// What `path` leads to, with all links followed. An ignored link does not exist. The result may be ignored.
    pub fn find(&self, path: &Path) -> io::Result<Option<Entry>> {
        let entry = |path: &Path| match self.entry(path) {
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR | libc::ELOOP)) => Ok(None),
            entry => entry.map(Some),
        };
        let read_link = |path: &Path| Ok(entry(path)?.and_then(|entry| entry.link).filter(|_| !self.is_ignored(path)));
        let path = super::resolve(path, read_link)?.ok_or(io::Error::from_raw_os_error(libc::ELOOP))?;
        Ok(entry(&path)?.filter(|entry| entry.link.is_none()))
    }

    /// The entries of a directory, sorted by name. Ignored ones are included.
    pub fn list(&self, path: &Path) -> io::Result<Vec<Entry>> {
        let directory = self.open(path, OFlag::O_PATH | OFlag::O_DIRECTORY)?;
        let mut entries = Vec::new();
        #[expect(clippy::disallowed_methods, reason = "entries are inspected through the open directory")]
        for child in fs::read_dir(descriptor_path(&directory))? {
            let child = child?;
            let (name, metadata) = match child.metadata() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                metadata => (child.file_name(), metadata?),
            };
            let link = metadata.is_symlink().then(|| readlinkat(&directory, name.as_os_str())).transpose()?;
            entries.push(Entry { path: path.join(name), metadata, link: link.map(PathBuf::from) });
        }
        entries.order_by(|a, b| a.path.as_os_str().cmp(b.path.as_os_str()));
        Ok(entries)
    }

    /// The current metadata of an entry.
    pub fn stat(&self, entry: &Entry) -> io::Result<Metadata> {
        self.open(&entry.path, OFlag::O_PATH)?.metadata()
    }

    /// Opens a regular file or a directory for reading.
    pub fn read(&self, entry: &Entry) -> io::Result<File> {
        // The type is checked first, because opening a device or a pipe has effects.
        let handle = self.open(&entry.path, OFlag::O_PATH)?;
        if handle.metadata()?.file_type() != entry.metadata.file_type() {
            return Err(io::Error::other("it was replaced during the build"));
        }
        File::open(descriptor_path(&handle))
    }
}
