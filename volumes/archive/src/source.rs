//! Reads a volume on the disk: its top directory, and the attributes and data of one file.

use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use nix::errno::Errno;
use nix::unistd::{Whence, lseek};

use super::{Attributes, Data, Extent, Kind, MAX_EXTENTS, NANOS, Packed, xattr};

/// An open volume, whether it is a directory or an image.
pub struct Root {
    /// Its top directory.
    pub dir: File,
    path: PathBuf,
    identity: Option<(u64, u64)>,
    _files: volume_image::Root,
}

impl Root {
    /// Opens the volume `name` in `storage`.
    pub fn open(storage: &Path, name: &str) -> Result<Self> {
        // An administrator may have linked a volume's own directory to another disk. No Pod can.
        let path = storage.join(name);
        let identity = identity(&path)?;
        let files = volume_image::open(&path).with_context(|| format!("open {}", path.display()))?;
        let dir = File::open(files.path()).with_context(|| format!("open {}", path.display()))?;
        Ok(Self { dir, path, identity, _files: files })
    }

    /// Fails if the volume was moved or deleted since it was opened, because its files would only seem to be fewer.
    pub fn ensure_in_place(&self) -> Result<()> {
        ensure!(identity(&self.path)? == self.identity, "it was moved or deleted while it was read");
        Ok(())
    }
}

fn identity(path: &Path) -> io::Result<Option<(u64, u64)>> {
    Ok(util::fs::metadata(path)?.map(|metadata| (metadata.dev(), metadata.ino())))
}

/// A file's ctime, in nanoseconds since 1970.
pub fn change_time(metadata: &Metadata) -> i128 {
    nanos(metadata.ctime(), metadata.ctime_nsec())
}

fn nanos(seconds: i64, nanos: i64) -> i128 {
    i128::from(seconds) * NANOS + i128::from(nanos)
}

/// The attributes of a file, without the extended ones.
pub fn attributes(metadata: &Metadata) -> Attributes {
    Attributes {
        mode: metadata.mode() & 0o7777,
        uid: metadata.uid(),
        gid: metadata.gid(),
        modified: nanos(metadata.mtime(), metadata.mtime_nsec()),
        accessed: nanos(metadata.atime(), metadata.atime_nsec()),
        extended: Vec::new(),
    }
}

/// All attributes of the file at `path`. Counts those that are left out in `packed`. `buffer` is scratch space.
pub fn all_attributes(
    path: &Path,
    metadata: &Metadata,
    buffer: &mut Vec<u8>,
    packed: &mut Packed,
) -> io::Result<Attributes> {
    let (extended, left_out) = xattr::list(path, buffer)?;
    packed.attributes += left_out;
    Ok(Attributes { extended, ..attributes(metadata) })
}

/// The kind of what is neither a directory nor a regular file. `None` if copies leave it out, which `packed` counts.
pub fn special_kind(path: &Path, metadata: &Metadata, packed: &mut Packed) -> io::Result<Option<Kind>> {
    let kind = metadata.file_type();
    Ok(if kind.is_symlink() {
        Some(Kind::SymbolicLink(fs::read_link(path)?))
    } else if kind.is_fifo() {
        Some(Kind::Fifo)
    } else if kind.is_char_device() && metadata.rdev() == 0 {
        Some(Kind::Whiteout)
    } else {
        *if kind.is_socket() { &mut packed.sockets } else { &mut packed.devices } += 1;
        None
    })
}

/// `None` for a file that was removed, or replaced by one of another kind, since its directory was listed.
pub fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    use nix::libc::{ELOOP, ENOENT, ENOTDIR, ENXIO};
    match result {
        Err(error) if matches!(error.raw_os_error(), Some(ENOENT | ELOOP | ENOTDIR | ENXIO)) => Ok(None),
        other => other.map(Some),
    }
}

/// Asks the file system for the holes, so that they are never read.
pub fn find_data(file: &File, metadata: &Metadata) -> io::Result<Data> {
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
pub struct Extents<'a> {
    file: &'a File,
    /// The next one is last.
    rest: Vec<Extent>,
}

impl<'a> Extents<'a> {
    /// The content of the entry that has `data`.
    pub fn new(file: &'a File, data: &Data) -> Self {
        Self { file, rest: data.extents.iter().rev().copied().collect() }
    }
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
