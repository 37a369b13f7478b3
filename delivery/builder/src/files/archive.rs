//! Extracts tar archives for ADD. The destination is the root for every path and link in the archive.

use std::ffi::{CString, OsStr};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use kubelet_runtime::images::{is_zstd, zstd_decoder};
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use tar::EntryType;
use tar_stream::{Entry as TarEntry, Reader as TarReader};

use super::owner::Owner;
use super::target::{DIRECTORY_MODE, Target, create_file, set_attributes, set_time};
use super::{MAX_ENTRIES, check_canceled, clean, copy_content, xattrs};

/// The most bytes that one archive may unpack to.
const MAX_BYTES: u64 = 64 << 30;
/// Enough for `xz -9`, in KiB.
const XZ_MEMORY: u32 = 256 << 10;

/// Decompresses gzip, bzip2, xz or zstd, recognized by the first bytes. Anything else passes unchanged.
pub fn decompress<'a>(stream: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut stream = stream;
    let mut start = Vec::new();
    (&mut stream).take(6).read_to_end(&mut start)?;
    let mut stream = BufReader::with_capacity(64 << 10, io::Cursor::new(start).chain(stream));
    Ok(match stream.fill_buf()? {
        [0x1f, 0x8b, 8, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(stream)),
        [b'B', b'Z', b'h', b'1'..=b'9', ..] => Box::new(bzip2::bufread::MultiBzDecoder::new(stream)),
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Box::new(lzma_rust2::XzReader::new_mem_limit(stream, true, XZ_MEMORY)),
        start if is_zstd(start) => Box::new(zstd_decoder(stream)?),
        _ => Box::new(stream),
    })
}

/// Whether the file starts with a tar entry, after decompression. Its name does not matter.
pub fn is_archive(file: File) -> bool {
    let first = decompress(file).and_then(|stream| TarReader::new(stream).next_entry());
    matches!(first, Ok(Some(_)))
}

/// Extracts an archive, which may be compressed, over the contents of the target's root.
pub fn extract(stream: impl Read, target: &Target<'_>) -> Result<()> {
    let remove = |path: &Path, _| kubelet_runtime::files::remove(path);
    extract_at(stream, target, &Extraction { directory: Path::new(""), remove: &remove })
}

/// Where an archive goes below a root, and how it replaces files.
pub struct Extraction<'a> {
    /// A directory below the root, without links.
    pub directory: &'a Path,
    /// Removes a path for an entry, or refuses to. It is told whether the entry is a directory.
    pub remove: &'a dyn Fn(&Path, bool) -> io::Result<()>,
}

/// As [`extract`], into a directory. Links may lead out of it, but not out of the target's root.
pub fn extract_at(stream: impl Read, target: &Target<'_>, at: &Extraction<'_>) -> Result<()> {
    let mut archive = TarReader::new(decompress(stream)?);
    let (mut directories, mut bytes) = (Vec::new(), 0u64);
    for count in 0.. {
        check_canceled(target.cancel)?;
        let Some(entry) = archive.next_entry().context("read the archive")? else { break };
        bytes = bytes.saturating_add(entry.size);
        ensure!(count < MAX_ENTRIES && bytes <= MAX_BYTES, "the archive has more than {MAX_ENTRIES} files or 64 GiB");
        let name = String::from_utf8_lossy(&entry.path);
        let created = create(target, at, &entry, &mut archive).with_context(|| format!("extract {name:?}"))?;
        io::copy(&mut archive, &mut io::sink())?;
        directories.extend(created.filter(|_| entry.kind.is_dir()).map(|path| (path, modified(&entry))));
    }
    for (path, time) in directories {
        // A later entry may have replaced it, or one of its parents.
        if target.resolve(&path)? == path && target.existing(&path)?.is_some() {
            set_time(&target.at(&path), time, 0)?;
        }
    }
    Ok(())
}

fn modified(entry: &TarEntry) -> i64 {
    entry.header.mtime().ok().and_then(|time| i64::try_from(time).ok()).unwrap_or(0)
}

/// Resolves the parent of a name in the archive. `None` for the root.
fn locate(target: &Target<'_>, at: &Extraction<'_>, name: &[u8]) -> Result<Option<PathBuf>> {
    let name = Path::new(OsStr::from_bytes(name));
    let inside = Path::new("root").join(name.strip_prefix("/").unwrap_or(name));
    ensure!(name.is_absolute() || clean(&inside).starts_with("root"), "the path leaves the destination");
    let path = clean(name);
    let Some((parent, name)) = path.parent().zip(path.file_name()) else { return Ok(None) };
    Ok(Some(target.resolve(&at.directory.join(parent))?.join(name)))
}

fn create(
    target: &Target<'_>,
    at: &Extraction<'_>,
    entry: &TarEntry,
    content: &mut impl Read,
) -> Result<Option<PathBuf>> {
    let Some(path) = locate(target, at, &entry.path)? else { return Ok(None) };
    target.make_directories(path.parent().unwrap_or(Path::new("")), DIRECTORY_MODE)?;
    let (full, header) = (target.at(&path), &entry.header);
    let existing = target.existing(&path)?;
    let merges = entry.kind.is_dir() && existing.as_ref().is_some_and(fs::Metadata::is_dir);
    if existing.is_some() && !merges {
        (at.remove)(&full, entry.kind.is_dir())?;
    }
    let link = || entry.link.as_deref().context("the link has no target");
    match entry.kind {
        EntryType::Directory if merges => {}
        EntryType::Directory => fs::create_dir(&full)?,
        EntryType::Symlink => symlink(OsStr::from_bytes(link()?), &full)?,
        EntryType::Link => {
            let first = locate(target, at, link()?)?.context("the hard link leads to the root")?;
            fs::hard_link(target.at(&first), &full)?;
            return Ok(Some(path));
        }
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
            let mut file = create_file(&full)?;
            for extent in &entry.extents {
                file.seek(SeekFrom::Start(extent.offset))?;
                copy_content(content.by_ref().take(extent.length), &mut file, target.cancel)?;
            }
            file.set_len(entry.size)?;
        }
        EntryType::Fifo => mknod(&full, SFlag::S_IFIFO, Mode::empty(), 0)?,
        EntryType::Char | EntryType::Block => {
            let kind = if entry.kind == EntryType::Char { SFlag::S_IFCHR } else { SFlag::S_IFBLK };
            let [major, minor] = [header.device_major(), header.device_minor()].map(|n| n.ok().flatten().unwrap_or(0));
            mknod(&full, kind, Mode::empty(), makedev(major.into(), minor.into()))?;
        }
        other => bail!("unknown entry type {:?}", char::from(other.as_byte())),
    }
    // Some writers leave numeric fields blank.
    let [uid, gid] = [header.uid(), header.gid()].map(|id| id.ok().and_then(|id| id.try_into().ok()).unwrap_or(0));
    let mode = (!entry.kind.is_symlink()).then(|| header.mode().unwrap_or(0) & 0o7777);
    set_attributes(&full, target.chown.unwrap_or(Owner { uid, gid }), mode)?;
    let attributes =
        entry.pax.xattrs().filter_map(|(name, value)| Some((CString::new(name.as_bytes()).ok()?, value.to_vec())));
    xattrs::write(&full, &attributes.collect())?;
    set_time(&full, modified(entry), 0)?;
    Ok(Some(path))
}
