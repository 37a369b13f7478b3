//! Walks a volume while Pods may be writing to it.
//!
//! A Pod controls its volume's content, so no symbolic link is followed, not even one that replaces a directory during
//! the walk.

use std::collections::{BTreeSet, HashMap};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use nix::errno::Errno;
use nix::unistd::{Whence, lseek};
use serde::{Deserialize, Serialize};

use super::{Attributes, Data, Entry, Extent, Kind, MAX_DEPTH, MAX_EXTENTS, NANOS, Sink};
use super::{open_no_follow, within, xattr};
use crate::count;

/// The memory for the names of files that have several. Further ones are stored once per name.
const MAX_LINK_BYTES: usize = 32 << 20;
/// What a name costs beside its bytes.
const LINK_OVERHEAD: usize = 96;
/// How many names of one directory are held in memory. A larger directory is listed again for each such batch.
const BATCH_NAMES: usize = 200_000;

/// What could not be copied faithfully.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(default)]
pub struct Packed {
    /// Files that were written to while they were read, or removed before that.
    pub changed: usize,
    /// Device nodes other than whiteouts, which are left out.
    pub devices: usize,
    /// Sockets, which are left out.
    pub sockets: usize,
    /// Extended attributes that are left out.
    pub attributes: usize,
    /// Hard links that became separate files.
    pub links: usize,
}

impl Packed {
    /// Whether the copy lacks something that an app may need. A socket is of no use without its process.
    pub fn is_lossy(&self) -> bool {
        self.devices > 0 || self.attributes > 0 || self.links > 0
    }

    /// One line for each kind of loss.
    pub fn warnings(&self) -> Vec<String> {
        let Self { changed, devices, sockets, attributes, links } = *self;
        let all = [
            (changed, format!("{} changed while being copied", count(changed, "file"))),
            (devices, format!("left out {}", count(devices, "device node"))),
            (sockets, format!("left out {}", count(sockets, "socket"))),
            (attributes, format!("left out {}", count(attributes, "extended attribute"))),
            (links, format!("copied {} as separate files, because there are too many", count(links, "hard link"))),
        ];
        all.into_iter().filter(|(number, _)| *number > 0).map(|(_, text)| text).collect()
    }
}

/// Passes the entries of the volume `name` in `storage` to `sink`. Fails if the volume is moved or deleted meanwhile,
/// because its files would only seem to be fewer.
pub fn pack(storage: &Path, name: &str, sink: &mut dyn Sink) -> Result<Packed> {
    // An administrator may have linked a volume's own directory to another disk. No Pod can.
    let path = storage.join(name);
    let identity = || fs::metadata(&path).map(|metadata| (metadata.dev(), metadata.ino())).ok();
    let before = identity();
    let root = volume_image::open(&path).with_context(|| format!("open {}", path.display()))?;
    let dir = File::open(root.path()).with_context(|| format!("open {}", path.display()))?;
    let mut packer =
        Packer { sink, first_names: HashMap::new(), link_bytes: 0, buffer: Vec::new(), packed: Packed::default() };
    packer.add_directory(&dir, Path::new(name), 1)?;
    ensure!(identity() == before, "it was moved or deleted while it was read");
    Ok(packer.packed)
}

struct Packer<'a> {
    sink: &'a mut dyn Sink,
    /// The first name of each file that has several, by device and inode.
    first_names: HashMap<(u64, u64), PathBuf>,
    link_bytes: usize,
    buffer: Vec<u8>,
    packed: Packed,
}

impl Packer<'_> {
    fn add_directory(&mut self, dir: &File, path: &Path, depth: usize) -> Result<()> {
        if depth > MAX_DEPTH {
            bail!("its directories are nested more than {MAX_DEPTH} deep");
        }
        let entry = self.describe(&within(dir, "."), path, Kind::Directory, &dir.metadata()?)?;
        self.sink.add(&entry, &mut io::empty())?;
        let mut last = OsString::new();
        loop {
            let names = self.unless_gone(next_names(dir, &last, BATCH_NAMES));
            let names = names.with_context(|| format!("list {}", path.display()))?.unwrap_or_default();
            let is_complete = names.len() < BATCH_NAMES;
            for name in names {
                let (source, path) = (within(dir, &name), path.join(&name));
                if let Some(dir) = self.add_entry(&source, &path).with_context(|| format!("copy {}", path.display()))? {
                    self.add_directory(&dir, &path, depth + 1)?;
                }
                last = name;
            }
            if is_complete {
                return Ok(());
            }
        }
    }

    /// Adds anything but a directory, which is opened and returned.
    fn add_entry(&mut self, source: &Path, path: &Path) -> io::Result<Option<File>> {
        let Some(metadata) = self.unless_gone(fs::symlink_metadata(source))? else { return Ok(None) };
        let kind = metadata.file_type();
        if kind.is_symlink() {
            if let Some(target) = self.unless_gone(fs::read_link(source))? {
                self.add_empty(source, path, Kind::SymbolicLink(target), &metadata)?;
            }
        } else if kind.is_fifo() {
            self.add_empty(source, path, Kind::Fifo, &metadata)?;
        } else if kind.is_char_device() && metadata.rdev() == 0 {
            self.add_empty(source, path, Kind::Whiteout, &metadata)?;
        } else if kind.is_block_device() || kind.is_char_device() {
            self.packed.devices += 1;
        } else if kind.is_socket() {
            self.packed.sockets += 1;
        } else if let Some(file) = self.unless_gone(open_no_follow(source))? {
            // The name may lead to another file by now.
            let metadata = file.metadata()?;
            if metadata.is_dir() {
                return Ok(Some(file));
            } else if metadata.is_file() {
                self.add_file(&file, source, path, &metadata)?;
            }
        }
        Ok(None)
    }

    fn add_empty(&mut self, source: &Path, path: &Path, kind: Kind, metadata: &Metadata) -> io::Result<()> {
        let kind = self.earlier_name(path, metadata).unwrap_or(kind);
        let entry = self.describe(source, path, kind, metadata)?;
        self.sink.add(&entry, &mut io::empty())
    }

    fn add_file(&mut self, file: &File, source: &Path, path: &Path, metadata: &Metadata) -> io::Result<()> {
        if let Some(link) = self.earlier_name(path, metadata) {
            let entry = self.describe(source, path, link, metadata)?;
            return self.sink.add(&entry, &mut io::empty());
        }
        let data = find_data(file, metadata)?;
        let mut content = Extents { file, rest: data.extents.iter().rev().copied().collect() };
        let entry = self.describe(source, path, Kind::File(data), metadata)?;
        self.sink.add(&entry, &mut content)?;
        let after = file.metadata()?;
        self.packed.changed += usize::from(after.len() != metadata.len() || after.modified()? != metadata.modified()?);
        Ok(())
    }

    /// A link to the file's first name, if this is not the first.
    fn earlier_name(&mut self, path: &Path, metadata: &Metadata) -> Option<Kind> {
        let id = (metadata.nlink() > 1).then(|| (metadata.dev(), metadata.ino()))?;
        if let Some(first) = self.first_names.get(&id) {
            return Some(Kind::HardLink(first.clone()));
        }
        self.link_bytes = self.link_bytes.saturating_add(path.as_os_str().len() + LINK_OVERHEAD);
        if self.link_bytes <= MAX_LINK_BYTES {
            self.first_names.insert(id, path.to_owned());
        } else {
            self.packed.links += 1;
        }
        None
    }

    fn describe(&mut self, source: &Path, path: &Path, kind: Kind, metadata: &Metadata) -> io::Result<Entry> {
        let (extended, left_out) = match kind {
            Kind::HardLink(_) => (Vec::new(), 0),
            _ => xattr::list(source, &mut self.buffer)?,
        };
        self.packed.attributes += left_out;
        let time = |seconds: i64, nanos: i64| i128::from(seconds) * NANOS + i128::from(nanos);
        let attributes = Attributes {
            mode: metadata.mode() & 0o7777,
            uid: metadata.uid(),
            gid: metadata.gid(),
            modified: time(metadata.mtime(), metadata.mtime_nsec()),
            accessed: time(metadata.atime(), metadata.atime_nsec()),
            extended,
        };
        Ok(Entry { path: path.to_owned(), kind, attributes })
    }

    /// `None` for a file that was removed, or replaced by a symbolic link, since its directory was listed.
    fn unless_gone<T>(&mut self, result: io::Result<T>) -> io::Result<Option<T>> {
        match result {
            Err(error) if matches!(error.raw_os_error(), Some(nix::libc::ENOENT | nix::libc::ELOOP)) => {
                self.packed.changed += 1;
                Ok(None)
            }
            other => other.map(Some),
        }
    }
}

/// The first `limit` names in `dir` that sort after `after`, each once: a listing can repeat a name that is deleted and
/// created meanwhile, and a restore refuses a repeated entry.
pub(super) fn next_names(dir: &File, after: &OsStr, limit: usize) -> io::Result<BTreeSet<OsString>> {
    let mut names = BTreeSet::new();
    for entry in fs::read_dir(within(dir, ""))? {
        names.extend(Some(entry?.file_name()).filter(|name| **name > *after));
        if names.len() > limit {
            names.pop_last();
        }
    }
    Ok(names)
}

/// Asks the file system for the holes, so that they are never read.
fn find_data(file: &File, metadata: &Metadata) -> io::Result<Data> {
    let size = metadata.len();
    let mut data = Data { size, extents: Vec::new(), hides_holes: false };
    let seek = |from: u64, whence: Whence| match lseek(file, from.cast_signed(), whence) {
        Ok(offset) => Ok(offset.unsigned_abs().min(size)),
        Err(Errno::ENXIO) => Ok(size),
        Err(errno) => Err(io::Error::from(errno)),
    };
    if metadata.blocks().saturating_mul(512) >= size {
        return Ok(Data::dense(size));
    }
    let mut offset = seek(0, Whence::SeekData)?;
    while offset < size {
        data.hides_holes = data.extents.len() + 2 >= MAX_EXTENTS;
        // A Pod may have punched a hole here since the last call.
        let end = if data.hides_holes { size } else { seek(offset, Whence::SeekHole)?.max(size.min(offset + 512)) };
        data.extents.push(Extent { offset, length: end - offset });
        offset = seek(end, Whence::SeekData)?;
    }
    Ok(data)
}

/// Reads the extents of a file. Their length has been promised, so zeros stand in if the file shrinks.
struct Extents<'a> {
    file: &'a File,
    /// The next one is last.
    rest: Vec<Extent>,
}

impl Read for Extents<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.pop_if(|extent| extent.length == 0).is_some() {}
        let Some(extent) = self.rest.last_mut() else { return Ok(0) };
        let wanted = buffer.len().min(usize::try_from(extent.length).unwrap_or(usize::MAX));
        let mut read = self.file.read_at(&mut buffer[..wanted], extent.offset)?;
        if read == 0 {
            buffer[..wanted].fill(0);
            read = wanted;
        }
        *extent = Extent { offset: extent.offset + read as u64, length: extent.length - read as u64 };
        Ok(read)
    }
}
