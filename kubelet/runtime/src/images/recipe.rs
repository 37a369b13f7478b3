//! Reassembles a layer's exact tar stream from its unpacked files, so that no second copy of the layer is stored.
//!
//! A recipe lists the stream in order: literal bytes (headers and padding) and references to file contents. These
//! files lie beside the layer's `fs` directory:
//!
//! - `recipe`: the records, compressed with zstd.
//! - `tar`: the stream's digest and length. It is written last, so the recipe is complete if it exists.
//! - `replaced/` and `locations`: only if the archive overwrote its own entries. The first has the overwritten files.
//!   The second says where each file ended up, because the recorded paths may then lead elsewhere.

use std::cell::RefCell;
use std::collections::HashMap;
use std::ffi::{CStr, OsStr};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirEntryExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use sha2::{Digest, Sha256};
use tar_stream::Extent;

use super::bounds::Room;
use crate::syscall::fs::open_in_root;
use crate::transient::is_transient;

const RECIPE: &str = "recipe";
const SUMMARY: &str = "tar";
const REPLACED: &str = "replaced";
const LOCATIONS: &str = "locations";
const LITERAL: u8 = b'L';
const CONTENT: u8 = b'C';
/// The size of buffers, and of the records in one zstd frame.
pub const BUFFER: usize = 128 << 10;

/// The digest and length of a layer's uncompressed tar stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub diff_id: String,
    pub length: u64,
}

impl Summary {
    /// `None` if the layer has no recipe.
    pub fn read(layer: &Path) -> io::Result<Option<Summary>> {
        Ok(util::fs::read(layer.join(SUMMARY))?.and_then(|bytes| {
            let (diff_id, length) = str::from_utf8(&bytes).ok()?.split_once(' ')?;
            Some(Summary { diff_id: diff_id.to_owned(), length: length.parse().ok()? })
        }))
    }
}

/// Writes the recipe of one layer. Clones share their state.
#[derive(Clone)]
pub struct Recorder(Rc<RefCell<Recording>>);

struct Recording {
    layer: PathBuf,
    file: File,
    room: Room,
    /// Records that are not compressed yet.
    records: Vec<u8>,
    /// Literal bytes that are not in a record yet.
    literal: Vec<u8>,
    /// How many of the next bytes are file content.
    skip: u64,
    replaced: u64,
}

impl Recording {
    fn end_literal(&mut self) {
        if !self.literal.is_empty() {
            self.records.push(LITERAL);
            self.records.extend((self.literal.len() as u64).to_le_bytes());
            self.records.append(&mut self.literal);
        }
    }

    fn flush(&mut self, threshold: usize) -> io::Result<()> {
        if self.records.len() + self.literal.len() >= threshold {
            self.end_literal();
            self.room.careful(&mut self.file).write_all(&zstd::bulk::compress(&self.records, 1)?)?;
            self.records.clear();
        }
        Ok(())
    }
}

impl Recorder {
    /// `layer` is the directory that contains `fs`.
    pub fn create(layer: &Path) -> io::Result<Recorder> {
        let file = File::create(layer.join(RECIPE))?;
        let (layer, room) = (layer.to_owned(), Room::new(file.try_clone()?));
        let recording = Recording { layer, file, room, records: Vec::new(), literal: Vec::new(), skip: 0, replaced: 0 };
        Ok(Recorder(Rc::new(RefCell::new(recording))))
    }

    /// Takes the next bytes of the tar stream. All of them must pass through here.
    pub fn observe(&self, bytes: &[u8]) -> io::Result<()> {
        let mut recording = self.0.borrow_mut();
        let skipped = bytes.len().min(usize::try_from(recording.skip).unwrap_or(usize::MAX));
        recording.skip -= skipped as u64;
        recording.literal.extend_from_slice(bytes.get(skipped..).unwrap_or(&[]));
        recording.flush(BUFFER)
    }

    /// Announces that the next bytes of the stream are `extent` of the file at `path`.
    pub fn content(&self, path: &Path, inode: u64, extent: Extent) {
        if extent.length == 0 {
            return;
        }
        let mut recording = self.0.borrow_mut();
        recording.end_literal();
        recording.skip = extent.length;
        recording.records.push(CONTENT);
        for number in [inode, extent.offset, extent.length] {
            recording.records.extend(number.to_le_bytes());
        }
        recording.records.extend(path.as_os_str().as_bytes());
        recording.records.push(0);
    }

    /// Moves an entry that the archive overwrites out of the layer's tree.
    pub fn set_aside(&self, parent: &OwnedFd, name: &CStr) -> io::Result<()> {
        let mut recording = self.0.borrow_mut();
        let directory = recording.layer.join(REPLACED);
        util::fs::create_dir_all(&directory)?;
        recording.replaced += 1;
        let target = directory.join(recording.replaced.to_string());
        Ok(nix::fcntl::renameat(parent, name, nix::fcntl::AT_FDCWD, &target)?)
    }

    /// Completes the recipe, once the stream has ended.
    pub fn finish(&self, summary: &Summary) -> io::Result<()> {
        let mut recording = self.0.borrow_mut();
        recording.flush(0)?;
        if recording.replaced > 0 {
            match write_locations(&recording.layer) {
                // The layer is still usable, and is packed again if it is ever exported.
                Err(error) if error.raw_os_error() == Some(libc::ENAMETOOLONG) => return Ok(()),
                other => other?,
            }
        }
        fs::write(recording.layer.join(SUMMARY), format!("{} {}", summary.diff_id, summary.length))
    }
}

/// A stream whose bytes a recorder observes.
pub struct Recorded<R>(pub R, pub Recorder);

impl<R: Read> Read for Recorded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        self.1.observe(buffer.get(..length).unwrap_or(&[]))?;
        Ok(length)
    }
}

/// Lists each regular file under the inode number that it was unpacked with. Later that number is only a key.
#[expect(clippy::disallowed_methods, reason = "a directory may have any number of entries")]
fn write_locations(layer: &Path) -> io::Result<()> {
    let mut out = BufWriter::new(File::create(layer.join(LOCATIONS))?);
    let mut pending = vec![PathBuf::from("fs"), PathBuf::from(REPLACED)];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(layer.join(&directory))? {
            let entry = entry?;
            let (kind, path) = (entry.file_type()?, directory.join(entry.file_name()));
            if kind.is_dir() {
                pending.push(path);
            } else if kind.is_file() {
                out.write_all(&[&entry.ino().to_le_bytes(), path.as_os_str().as_bytes(), &[0]].concat())?;
            }
        }
    }
    out.flush()
}

fn read_locations(layer: &Path) -> io::Result<Option<HashMap<u64, PathBuf>>> {
    let mut input = match File::open(layer.join(LOCATIONS)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => BufReader::new(other?),
    };
    let mut locations = HashMap::new();
    while !input.fill_buf()?.is_empty() {
        locations.insert(read_number(&mut input)?, read_path(&mut input)?);
    }
    Ok(Some(locations))
}

/// Gives the layer `to`, which has no recipe, that of `from`, which was unpacked from the same stream.
pub fn transfer(from: &Path, to: &Path) -> io::Result<()> {
    for name in [REPLACED, LOCATIONS, RECIPE, SUMMARY] {
        match fs::rename(from.join(name), to.join(name)) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::DirectoryNotEmpty) => {}
            other => other?,
        }
    }
    Ok(())
}

/// Writes the layer's tar stream.
///
/// # Errors
/// The layer has no recipe, or what was written does not have the layer's digest.
pub fn replay(layer: &Path, out: &mut dyn Write) -> io::Result<()> {
    let summary = Summary::read(layer)?.ok_or_else(|| damaged("its tar headers were not recorded"))?;
    let mut records = BufReader::new(zstd::Decoder::new(File::open(layer.join(RECIPE))?)?);
    let locations = read_locations(layer)?;
    let root = File::open(if locations.is_some() { layer.to_owned() } else { layer.join("fs") })?;
    let mut out = BufWriter::with_capacity(BUFFER, HashingWriter::new(out));
    let mut kind = [0];
    while records.read(&mut kind)? == 1 {
        if kind == [LITERAL] {
            let length = read_number(&mut records)?;
            io::copy(&mut records.by_ref().take(length), &mut out)?;
            continue;
        }
        let inode = read_number(&mut records)?;
        let (offset, length) = (read_number(&mut records)?, read_number(&mut records)?);
        let path = read_path(&mut records)?;
        let path = locations.as_ref().and_then(|locations| locations.get(&inode)).unwrap_or(&path);
        let file = open_in_root(&root, path, libc::O_RDONLY | libc::O_NOFOLLOW, 0);
        let mut file = match file {
            Err(error) if !is_transient(&error) => return Err(damaged(&format!("open {}: {error}", path.display()))),
            file => File::from(file?),
        };
        file.seek(SeekFrom::Start(offset))?;
        io::copy(&mut file.take(length), &mut out)?;
    }
    let written = out.into_inner().map_err(io::IntoInnerError::into_error)?.summary();
    if written == summary { Ok(()) } else { Err(damaged("its files do not match its digest")) }
}

fn damaged(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the layer is damaged on disk: {reason}"))
}

fn read_number(input: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    input.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

fn read_path(input: &mut impl BufRead) -> io::Result<PathBuf> {
    let mut bytes = Vec::new();
    input.read_until(0, &mut bytes)?;
    bytes.pop();
    Ok(OsStr::from_bytes(&bytes).into())
}

/// Passes bytes on, and computes their digest and length.
pub struct HashingWriter<W> {
    inner: W,
    hash: Sha256,
    length: u64,
}

impl<W> HashingWriter<W> {
    pub fn new(inner: W) -> Self {
        HashingWriter { inner, hash: Sha256::new(), length: 0 }
    }

    pub fn summary(self) -> Summary {
        Summary { diff_id: super::hex_digest(self.hash), length: self.length }
    }
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.inner.write(bytes)?;
        self.hash.update(bytes.get(..length).unwrap_or(&[]));
        self.length += length as u64;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl Write for Recorder {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.observe(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
