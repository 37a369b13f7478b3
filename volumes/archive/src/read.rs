//! Reads the members of a tar archive as a stream, and validates those of volumes. Nothing in it is trusted.

use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use tar::EntryType;

use super::{Attributes, Data, Entry, ExtendedAttribute, Extent, Kind, Sink};
use super::{BLOCK, MAX_DEPTH, MAX_EXTENTS, MAX_XATTR_BYTES, NANOS, STORAGE};

/// The comment on a file for which [`Data::hides_holes`] is set.
pub(super) const HIDES_HOLES: &[u8] = b"zeros may be holes";

/// One member of an archive, as its headers describe it.
pub struct Member {
    pub path: PathBuf,
    /// The length of its content.
    pub size: u64,
    entry: tar_stream::Entry,
}

impl Member {
    /// Whether it is a regular file whose content is stored whole.
    pub fn is_file(&self) -> bool {
        self.entry.kind.is_file() && !self.entry.has_holes()
    }

    fn is_whiteout(&self) -> bool {
        let header = &self.entry.header;
        matches!((header.device_major(), header.device_minor()), (Ok(Some(0)), Ok(Some(0))))
    }

    fn target(&self) -> Option<PathBuf> {
        self.entry.link.as_deref().map(path_of)
    }

    fn data(&self, is_format_1: bool) -> Option<Data> {
        let hides_holes = is_format_1 || self.entry.pax.get("comment") == Some(HIDES_HOLES);
        if !self.entry.has_holes() {
            return Some(Data { hides_holes, ..Data::dense(self.size) });
        }
        let extents = self.entry.extents.iter().filter(|extent| extent.length > 0);
        let extents = extents.map(|extent| Extent { offset: extent.offset, length: extent.length }).collect();
        (self.entry.extents.len() <= MAX_EXTENTS).then_some(Data { size: self.entry.size, extents, hides_holes })
    }

    fn attributes(&self) -> Option<Attributes> {
        let (header, pax) = (&self.entry.header, &self.entry.pax);
        let seconds = i128::from(header.mtime().ok()?) * NANOS;
        let modified = pax.get("mtime").map_or(Some(seconds), time)?;
        let extended = pax.records().filter_map(|(key, value)| {
            Some(ExtendedAttribute { name: unescape(key.strip_prefix(b"SCHILY.xattr.")?), value: value.to_vec() })
        });
        let extended: Vec<ExtendedAttribute> = extended.collect();
        let bytes: usize = extended.iter().map(|it| it.name.len() + it.value.len()).sum();
        Some(Attributes {
            mode: header.mode().ok()? & 0o7777,
            uid: header.uid().ok()?.try_into().ok()?,
            gid: header.gid().ok()?.try_into().ok()?,
            modified,
            accessed: pax.get("atime").map_or(Some(modified), time)?,
            extended: (bytes <= MAX_XATTR_BYTES).then_some(extended)?,
        })
    }
}

/// Reads an archive. [`Read`] gives the content of the latest member.
pub struct Reader<R>(tar_stream::Reader<R>);

impl<R: Read> Reader<R> {
    pub fn new(input: R) -> Self {
        Self(tar_stream::Reader::strict(input))
    }

    /// Skips to the next member. `None` at the end of the archive.
    pub fn next_member(&mut self) -> io::Result<Option<Member>> {
        Ok(self.0.next_entry()?.map(|entry| Member { path: path_of(&entry.path), size: entry.stored(), entry }))
    }

    /// Reads what follows the last member, so that the input can verify its checksum. Returns whether the archive had
    /// the two blocks that mark its end.
    pub fn finish(&mut self) -> io::Result<bool> {
        Ok(io::copy(self.0.get_mut(), &mut io::sink())? >= BLOCK)
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

/// The directories that enclose the last entry. The next one must be directly in one of them, so no path can lead
/// through a symbolic link.
#[derive(Default)]
pub struct Parents {
    /// The innermost one.
    current: PathBuf,
    /// Whether the archive is a backup of format 1, which records no holes, and may link files of two volumes.
    is_format_1: bool,
}

impl Parents {
    pub fn of_format_1() -> Self {
        Self { is_format_1: true, ..Self::default() }
    }

    /// Returns `None` unless the member is a valid next entry of a volume.
    pub fn describe(&mut self, member: &Member) -> Option<Entry> {
        let kind = match member.entry.kind {
            EntryType::Regular => member.data(self.is_format_1).map(Kind::File),
            EntryType::Directory => Some(Kind::Directory),
            EntryType::Fifo => Some(Kind::Fifo),
            EntryType::Char => member.is_whiteout().then_some(Kind::Whiteout),
            EntryType::Symlink => member.target().map(Kind::SymbolicLink),
            EntryType::Link => member.target().as_deref().and_then(in_storage).map(Kind::HardLink),
            _ => None,
        };
        self.place(member, kind?)
    }

    fn place(&mut self, member: &Member, kind: Kind) -> Option<Entry> {
        let entry = Entry { path: in_storage(&member.path)?, kind, attributes: member.attributes()? };
        let (parent, is_directory) = (entry.path.parent()?, entry.kind == Kind::Directory);
        let is_valid = match &entry.kind {
            _ if parent.as_os_str().is_empty() => is_directory && entry.volume().starts_with("pvc-"),
            Kind::HardLink(target) if !self.is_format_1 && !target.starts_with(entry.volume()) => false,
            _ => self.current.starts_with(parent),
        };
        self.current = if is_directory { entry.path.clone() } else { parent.to_owned() };
        (is_valid && self.current.iter().count() <= MAX_DEPTH).then_some(entry)
    }
}

/// Reads an archive of the one volume `name`, and what follows it.
pub fn read_volume(input: &mut dyn Read, name: &str, sink: &mut dyn Sink) -> Result<()> {
    read_volumes(input, &[name.to_owned()], sink).map(drop)
}

/// Reads an archive of the volumes `names` in this order, and what follows it. It may end after any of them. Returns
/// how many it held.
pub fn read_volumes(input: &mut dyn Read, names: &[String], sink: &mut dyn Sink) -> Result<usize> {
    let (mut reader, mut parents, mut roots) = (Reader::new(input), Parents::default(), 0);
    while let Some(member) = reader.next_member()? {
        let entry = parents.describe(&member).filter(|entry| names.iter().any(|it| it == entry.volume()));
        let entry = entry.with_context(|| format!("invalid entry {:?}", member.path.to_string_lossy()))?;
        if entry.path == Path::new(entry.volume()) {
            let is_next = names.get(roots).is_some_and(|next| next == entry.volume());
            ensure!(is_next, "the data does not hold the volume exactly once");
            roots += 1;
        }
        sink.add(&entry, &mut reader).with_context(|| format!("copy {}", entry.path.display()))?;
    }
    reader.finish()?;
    ensure!(roots > 0, "the data does not hold the volume exactly once");
    Ok(roots)
}

/// Whether a path is relative and has no `..`.
pub fn is_plain(path: &Path) -> bool {
    path.components().all(|component| matches!(component, Component::Normal(_)))
}

fn in_storage(path: &Path) -> Option<PathBuf> {
    Some(path.strip_prefix(STORAGE).ok().filter(|_| is_plain(path))?.iter().collect())
}

fn path_of(bytes: &[u8]) -> PathBuf {
    OsStr::from_bytes(bytes).into()
}

/// Undoes GNU tar's escapes in the name of an extended attribute.
fn unescape(mut text: &[u8]) -> Vec<u8> {
    let mut name = Vec::new();
    loop {
        let (byte, rest) = match text {
            [b'%', b'2', b'5', rest @ ..] => (b'%', rest),
            [b'%', b'3', b'D', rest @ ..] => (b'=', rest),
            [byte, rest @ ..] => (*byte, rest),
            [] => return name,
        };
        name.push(byte);
        text = rest;
    }
}

fn number(digits: &[u8]) -> Option<u64> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Parses seconds with a decimal fraction into nanoseconds.
fn time(text: &[u8]) -> Option<i128> {
    let (sign, text) = text.strip_prefix(b"-").map_or((1, text), |rest| (-1, rest));
    let mut parts = text.splitn(2, |byte| *byte == b'.');
    let seconds = number(parts.next()?)?;
    let fraction: Vec<u8> = parts.next().unwrap_or_default().iter().chain(&[b'0'; 9]).take(9).copied().collect();
    Some(sign * (i128::from(seconds) * NANOS + i128::from(number(&fraction)?)))
}
