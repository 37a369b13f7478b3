//! Unpacks one layer into a directory of its own, fit to be a lower directory of an overlay. The archive is not
//! trusted: nothing it names is reached outside that directory, and what it says of its size is not believed.

use std::collections::BTreeSet;
use std::ffi::{CStr, CString, OsStr};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::{AtFlags, OFlag, OpenHow, ResolveFlag, openat2, readlinkat};
use nix::sys::stat::fstatat;
use sha2::{Digest, Sha256};
use tar::EntryType;
use tar_stream::{Entry, Reader};

use super::bounds::Room;
use super::compression::decompress;
use super::recipe::{Recorded, Recorder, Summary};
use crate::paths;
use crate::syscall::fs as at;

/// Most bytes and entries that one layer may unpack to.
pub const BYTES_LIMIT: u64 = 64 << 30;
const ENTRIES_LIMIT: u64 = 4_000_000;
/// Longest path of an entry, as in Linux.
const PATH_LIMIT: usize = libc::PATH_MAX as usize;
/// Memory for the paths of directories whose times are set in the end, in bytes.
const PATHS_LIMIT: usize = 64 << 20;
/// Bytes that are written at a time.
const PIECE: usize = 256 << 10;
const WHITEOUT: &[u8] = b".wh.";
const OPAQUE: &[u8] = b".wh..wh..opq";
/// Attributes that an archive may not set, such as overlayfs's own marks.
pub const RESERVED_XATTRS: [&str; 2] = ["trusted.", "user.overlay."];

/// Where a layer is in its image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// It has nothing to hide, so it gets no whiteouts, which an overlay would list as files that cannot be opened.
    Lowest,
    Any,
}

/// What was unpacked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unpacked {
    /// Digest of the bytes as they came.
    pub digest: String,
    /// Digest of the archive without compression.
    pub diff_id: String,
    /// Bytes of its files.
    pub size: u64,
    /// Directories that were created as parents and have no entry of their own.
    pub implicit: Vec<PathBuf>,
}

/// Unpacks the stream, of which compression is told by its first bytes, into `directory`, which is empty.
/// The recipe for reassembling the stream is written beside `directory`.
pub fn unpack(stream: impl Read, directory: &Path, position: Position) -> io::Result<Unpacked> {
    let mut outer = Hashing::new(stream);
    let (diff_id, layer) = unpack_plain(decompress(&mut outer)?, directory, position)?;
    io::copy(&mut outer, &mut io::sink())?;
    Ok(Unpacked { digest: outer.digest(), diff_id, size: layer.size, implicit: layer.implicit.into_iter().collect() })
}

fn unpack_plain(stream: impl Read, directory: &Path, position: Position) -> io::Result<(String, Layer)> {
    let mut hashing = Hashing::new(stream.take(BYTES_LIMIT + 1));
    let recorder = Recorder::create(directory.parent().ok_or_else(|| bad("a layer cannot be the root directory"))?)?;
    let mut layer = Layer::open(directory, position, recorder.clone())?;
    let mut archive = Reader::new(Recorded(&mut hashing, recorder.clone()));
    while let Some(entry) = archive.next_entry()? {
        // What an entry has that its kind has no use for must not be taken for headers.
        let added = layer.add(&entry, &mut archive).and_then(|()| io::copy(&mut archive, &mut io::sink()));
        added.map_err(|error| {
            io::Error::new(error.kind(), format!("unpack {:?}: {error}", String::from_utf8_lossy(&entry.path)))
        })?;
    }
    layer.finish()?;
    // The digest is of the whole stream, padding too.
    io::copy(&mut hashing, &mut recorder.clone())?;
    if hashing.length > BYTES_LIMIT {
        return Err(bad("the layer is too large"));
    }
    let summary = Summary { length: hashing.length, diff_id: hashing.digest() };
    recorder.finish(&summary)?;
    Ok((summary.diff_id, layer))
}

fn bad(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// Passes bytes through and hashes them.
struct Hashing<R> {
    inner: R,
    hash: Sha256,
    length: u64,
}

impl<R: Read> Hashing<R> {
    fn new(inner: R) -> Hashing<R> {
        Hashing { inner, hash: Sha256::new(), length: 0 }
    }

    fn digest(self) -> String {
        super::hex_digest(self.hash)
    }
}

impl<R: Read> Read for Hashing<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.inner.read(buffer)?;
        self.hash.update(buffer.get(..length).unwrap_or(&[]));
        self.length += length as u64;
        Ok(length)
    }
}

/// The directory that a layer is unpacked into.
struct Layer {
    root: File,
    position: Position,
    /// The directory that the last entry was in, by its path without links: entries come in runs. What is replaced lies
    /// below it, so that path keeps leading to it.
    parent: Option<(PathBuf, OwnedFd)>,
    /// Directories get their times last, as adding to them changes these.
    times: Vec<(PathBuf, Duration)>,
    /// Directories that have no entry so far.
    implicit: BTreeSet<PathBuf>,
    /// Bytes that these paths take.
    paths: usize,
    room: Room,
    recorder: Recorder,
    entries: u64,
    size: u64,
}

impl Layer {
    fn open(directory: &Path, position: Position, recorder: Recorder) -> io::Result<Layer> {
        let root = File::open(directory)?;
        let room = Room::new(root.try_clone()?);
        let (times, implicit) = (Vec::new(), BTreeSet::new());
        Ok(Layer { root, position, parent: None, times, implicit, paths: 0, room, recorder, entries: 0, size: 0 })
    }

    fn add(&mut self, entry: &Entry, content: &mut impl Read) -> io::Result<()> {
        self.entries += 1;
        self.size = self.size.saturating_add(entry.size);
        if self.entries > ENTRIES_LIMIT || self.size > BYTES_LIMIT {
            return Err(bad("the layer is too large"));
        }
        let kind = entry.kind;
        let path = inner_path(&entry.path);
        if path.as_os_str().len() >= PATH_LIMIT {
            return Err(bad("the path is too long"));
        }
        // As in containerd, an entry for the root is ignored.
        let Some(name) = path.file_name() else { return Ok(()) };
        let path = self.enter(path.parent().unwrap_or(Path::new("")))?.join(name);
        if let Some(hidden) = name.as_bytes().strip_prefix(WHITEOUT) {
            return self.whiteout(name.as_bytes(), hidden);
        }
        let name = CString::new(name.as_bytes())?;
        let replaced_whiteout = self.make_room(&name, kind)?;
        match self.create(entry, content, &name, &path) {
            // A node in a user namespace cannot create devices, and containers get their own /dev anyway.
            Err(error) if is_denied(&error) && matches!(kind, EntryType::Char | EntryType::Block) => return Ok(()),
            other => other?,
        }
        self.attributes(entry, &name)?;
        if kind == EntryType::Directory {
            if replaced_whiteout {
                at::set_xattr(self.parent()?, &name, "trusted.overlay.opaque", b"y")?;
            }
            self.count_path(&path)?;
            self.implicit.remove(&path);
            self.times.push((path, entry.modified));
        }
        Ok(())
    }

    /// Makes `path` the directory that the next operations are in, and returns its path without links.
    fn enter(&mut self, path: &Path) -> io::Result<PathBuf> {
        if self.parent.as_ref().is_some_and(|(current, _)| current == path) {
            return Ok(path.to_owned());
        }
        let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC);
        let how = how.resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS);
        let (path, directory) = match openat2(&self.root, &Path::new(".").join(path), how) {
            Ok(directory) => (path.to_owned(), directory),
            Err(_) => {
                let path = self.resolve(path)?;
                let directory = self.open_parents(&path)?;
                (path, directory)
            }
        };
        self.parent = Some((path.clone(), directory));
        Ok(path)
    }

    /// Follows the layer's own links, also dangling ones. The result is inside the layer.
    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let resolved = paths::resolve(path, |path| readlinkat(&self.root, path).ok().map(PathBuf::from));
        resolved.ok_or_else(|| io::Error::from_raw_os_error(libc::ELOOP))
    }

    /// Opens a directory. Missing parts of its path are created and recorded as implicit.
    fn open_parents(&mut self, path: &Path) -> io::Result<OwnedFd> {
        let open = |root: &File, path: &Path| at::open_in_root(root, path, libc::O_PATH | libc::O_DIRECTORY, 0);
        let mut missing = Vec::new();
        for ancestor in path.ancestors().take_while(|path| !path.as_os_str().is_empty()) {
            match open(&self.root, ancestor) {
                Ok(_) => break,
                Err(error) if crate::transient::is_transient(&error) => return Err(error),
                Err(_) => missing.push(ancestor),
            }
        }
        let directory = at::make_directories(&self.root, path, 0o755)?;
        for created in missing {
            // The umask must not change the mode.
            at::set_mode(&open(&self.root, created)?, c".", 0o755)?;
            self.count_path(created)?;
            self.implicit.insert(created.to_owned());
        }
        Ok(directory)
    }

    /// Accounts for a directory's path that stays in memory until the layer is complete.
    fn count_path(&mut self, path: &Path) -> io::Result<()> {
        self.paths += size_of::<(PathBuf, Duration)>() + path.as_os_str().len();
        if self.paths > PATHS_LIMIT { Err(bad("the layer has too many directories")) } else { Ok(()) }
    }

    fn parent(&self) -> io::Result<&OwnedFd> {
        self.parent.as_ref().map(|(_, fd)| fd).ok_or_else(|| bad("no directory was entered"))
    }

    /// A mark that lower layers' files are hidden. It does not concern files of this layer (OCI image-spec, layer.md).
    fn whiteout(&mut self, name: &[u8], hidden: &[u8]) -> io::Result<()> {
        if name == OPAQUE {
            let path = self.parent.as_ref().map(|(path, _)| path.clone()).unwrap_or_default();
            return at::set_xattr(self.parent()?, c".", "trusted.overlay.opaque", b"y")
                .map_err(|error| io::Error::new(error.kind(), format!("make {} opaque: {error}", path.display())));
        }
        if hidden.starts_with(WHITEOUT) {
            // Other marks of aufs mean nothing here.
            return Ok(());
        }
        if matches!(hidden, b"" | b"." | b"..") {
            return Err(bad("a whiteout entry has no file name"));
        }
        let hidden = CString::new(hidden)?;
        match at::kind(self.parent()?, &hidden)? {
            None if self.position == Position::Lowest => Ok(()),
            // There containerd deletes the layer's own file.
            Some(_) if self.position == Position::Lowest => self.recorder.set_aside(self.parent()?, &hidden),
            None => at::make_node(self.parent()?, &hidden, libc::S_IFCHR, 0, 0),
            Some(at::Kind::Directory) => at::set_xattr(self.parent()?, &hidden, "trusted.overlay.opaque", b"y"),
            Some(_) => Ok(()),
        }
    }

    /// Takes away what an entry replaces. True when that was a whiteout.
    fn make_room(&mut self, name: &CStr, kind: EntryType) -> io::Result<bool> {
        let parent = self.parent()?;
        let there = at::kind(parent, name)?;
        match there {
            None => Ok(false),
            Some(at::Kind::Directory) if kind == EntryType::Directory => Ok(false),
            Some(at::Kind::Whiteout) => at::remove(parent, name, at::Kind::Whiteout).map(|()| true),
            Some(_) => self.recorder.set_aside(parent, name).map(|()| false),
        }
    }

    fn create(&mut self, entry: &Entry, content: &mut impl Read, name: &CStr, path: &Path) -> io::Result<()> {
        let kind = entry.kind;
        match kind {
            EntryType::Directory => at::make_directory(self.parent()?, name, 0o755),
            EntryType::Symlink => {
                let target = entry.link.as_deref().ok_or_else(|| bad("a link has no target"))?;
                at::make_symlink(self.parent()?, name, &CString::new(target)?)
            }
            EntryType::Link => {
                let target = entry.link.as_deref().ok_or_else(|| bad("a link has no target"))?;
                self.hard_link(Path::new(OsStr::from_bytes(target)), name)
            }
            EntryType::Char | EntryType::Block => {
                let (major, minor) = entry.device()?;
                let kind = if kind == EntryType::Char { libc::S_IFCHR } else { libc::S_IFBLK };
                at::make_node(self.parent()?, name, kind, major, minor)
            }
            EntryType::Fifo => at::make_node(self.parent()?, name, libc::S_IFIFO, 0, 0),
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                let mut file = at::create_file(self.parent()?, name)?;
                let (inode, mut end) = (file.metadata()?.ino(), 0);
                for extent in &entry.extents {
                    self.recorder.content(path, inode, *extent);
                    if extent.offset != end {
                        file.seek(SeekFrom::Start(extent.offset))?;
                    }
                    let piece = usize::try_from(extent.length).map_or(PIECE, |size| size.min(PIECE));
                    let mut out = io::BufWriter::with_capacity(piece, self.room.careful(&mut file));
                    io::copy(&mut content.by_ref().take(extent.length), &mut out)?;
                    io::Write::flush(&mut out)?;
                    end = extent.offset + extent.length;
                }
                // A sparse file may end with a hole.
                if entry.extents.first().is_none_or(|first| first.length != entry.size) {
                    file.set_len(entry.size)?;
                }
                Ok(())
            }
            other => Err(bad(&format!("an entry of unknown type {:?}", other.as_byte() as char))),
        }
    }

    fn hard_link(&self, target: &Path, name: &CStr) -> io::Result<()> {
        let target_name = target.file_name().ok_or_else(|| bad("a hard link to the root"))?;
        let parent = Path::new(".").join(self.resolve(target.parent().unwrap_or(Path::new("")))?);
        let directory = at::open_in_root(&self.root, &parent, libc::O_PATH | libc::O_DIRECTORY, 0)?;
        at::hard_link(&directory, &CString::new(target_name.as_bytes())?, self.parent()?, name)
    }

    /// Those of a hard link's entry apply to the file that it leads to.
    fn attributes(&self, entry: &Entry, name: &CStr) -> io::Result<()> {
        let (parent, header) = (self.parent()?, &entry.header);
        let (uid, gid) = (header.uid()? as u32, header.gid()? as u32);
        let linked = (entry.kind == EntryType::Link).then(|| fstatat(parent, name, AtFlags::AT_SYMLINK_NOFOLLOW));
        let linked = linked.transpose()?;
        // Setting even the same owner would clear the file's capabilities.
        if linked.is_none_or(|file| (file.st_uid, file.st_gid) != (uid, gid)) {
            at::set_owner(parent, name, uid, gid)?;
        }
        for (key, value) in entry.pax.xattrs() {
            if RESERVED_XATTRS.iter().any(|prefix| key.starts_with(prefix)) {
                continue;
            }
            match at::set_xattr(parent, name, &key, value) {
                // The file system has none of this kind; images must unpack there too.
                Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => {}
                // Linux allows these only on regular files and directories.
                Err(error) if is_denied(&error) && key.starts_with("user.") => {}
                other => other?,
            }
        }
        // Setting the mode follows a symbolic link, and would leave the layer.
        if linked.map_or(entry.kind != EntryType::Symlink, |file| file.st_mode & libc::S_IFMT != libc::S_IFLNK) {
            at::set_mode(parent, name, header.mode()?)?;
        }
        at::set_time(parent, name, entry.modified)
    }

    fn finish(&mut self) -> io::Result<()> {
        for (path, mtime) in std::mem::take(&mut self.times) {
            let name = CString::new(path.as_os_str().as_bytes())?;
            // A path that leads through a link by now is left as it is.
            if at::open_in_root(&self.root, &path, libc::O_PATH | libc::O_DIRECTORY | libc::O_NOFOLLOW, 0).is_ok() {
                let fd = at::make_directories(&self.root, path.parent().unwrap_or(Path::new("")), 0o755)?;
                let base = path.file_name().map_or(name, |base| CString::new(base.as_bytes()).unwrap_or_default());
                at::set_time(&fd, &base, mtime)?;
            }
        }
        Ok(())
    }
}

fn is_denied(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EPERM)
}

/// The entry's path below the root. `..` removes the name before it, and at the root is ignored.
fn inner_path(bytes: &[u8]) -> PathBuf {
    paths::resolve(Path::new(OsStr::from_bytes(bytes)), |_| None).unwrap_or_default()
}
