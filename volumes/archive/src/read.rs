//! Reads the members of a tar archive as a stream, and validates those of volumes. Nothing in it is trusted.
//!
//! The tar crate parses each header. Its own reader is not used, because it cuts pax records at line breaks, which
//! names and extended attributes may hold.

use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use tar::{EntryType, Header};

use super::{Attributes, Data, Entry, ExtendedAttribute, Extent, Kind, Sink};
use super::{BLOCK, MAX_DEPTH, MAX_EXTENTS, MAX_XATTR_BYTES, NANOS, STORAGE};

/// The limit for the long names and pax records of one member, which are held in memory.
const MAX_HEADER_BYTES: u64 = 1 << 20;
/// The comment on a file for which [`Data::hides_holes`] is set.
pub(super) const HIDES_HOLES: &[u8] = b"zeros may be holes";

/// One member of an archive, as its headers describe it.
pub struct Member {
    pub path: PathBuf,
    /// The length of its content.
    pub size: u64,
    header: Header,
    target: Option<PathBuf>,
    records: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Member {
    pub fn is_file(&self) -> bool {
        self.header.entry_type().is_file()
    }

    fn is_whiteout(&self) -> bool {
        matches!((self.header.device_major(), self.header.device_minor()), (Ok(Some(0)), Ok(Some(0))))
    }

    fn record(&self, key: &str) -> Option<&[u8]> {
        self.records.iter().rfind(|(other, _)| other == key.as_bytes()).map(|(_, value)| &value[..])
    }

    fn attributes(&self) -> Option<Attributes> {
        let seconds = i128::from(self.header.mtime().ok()?) * NANOS;
        let modified = self.record("mtime").map_or(Some(seconds), time)?;
        let extended = self.records.iter().filter_map(|(key, value)| {
            Some(ExtendedAttribute { name: unescape(key.strip_prefix(b"SCHILY.xattr.")?), value: value.clone() })
        });
        let extended: Vec<ExtendedAttribute> = extended.collect();
        let bytes: usize = extended.iter().map(|it| it.name.len() + it.value.len()).sum();
        Some(Attributes {
            mode: self.header.mode().ok()? & 0o7777,
            uid: self.header.uid().ok()?.try_into().ok()?,
            gid: self.header.gid().ok()?.try_into().ok()?,
            modified,
            accessed: self.record("atime").map_or(Some(modified), time)?,
            extended: Some(extended).filter(|_| bytes <= MAX_XATTR_BYTES)?,
        })
    }
}

/// Reads an archive. [`Read`] gives the content of the latest member.
pub struct Reader<R> {
    input: R,
    /// What is unread of the member's content, and the padding after it.
    left: u64,
    padding: u64,
}

impl<R: Read> Reader<R> {
    pub fn new(input: R) -> Self {
        Self { input, left: 0, padding: 0 }
    }

    /// Skips to the next member. `None` at the end of the archive.
    pub fn next_member(&mut self) -> io::Result<Option<Member>> {
        let (mut name, mut target, mut records, mut room) = (None, None, Vec::new(), MAX_HEADER_BYTES);
        while let Some(header) = self.next_header()? {
            let kind = header.entry_type();
            if !matches!(kind, EntryType::GNULongName | EntryType::GNULongLink | EntryType::XHeader) {
                let path = name.unwrap_or_else(|| path_of(&header.path_bytes()));
                let target = target.or_else(|| header.link_name_bytes().map(|bytes| path_of(&bytes)));
                let mut member = Member { path, size: self.left, header, target, records };
                if let Some(path) = member.record("GNU.sparse.name").or(member.record("path")) {
                    member.path = path_of(path);
                }
                member.target = member.record("linkpath").map(path_of).or(member.target);
                return Ok(Some(member));
            }
            let too_large = || invalid(&format!("the headers of an entry are larger than {MAX_HEADER_BYTES} bytes"));
            room = room.checked_sub(self.left.saturating_add(BLOCK)).ok_or_else(too_large)?;
            let mut bytes = Vec::new();
            self.read_to_end(&mut bytes)?;
            let text = bytes.strip_suffix(&[0]).unwrap_or(&bytes);
            match kind {
                EntryType::GNULongName => name = Some(path_of(text)),
                EntryType::GNULongLink => target = Some(path_of(text)),
                _ => records = parse_records(&bytes).ok_or_else(|| invalid("invalid pax header"))?,
            }
        }
        Ok(None)
    }

    /// Reads what follows the last member, so that the input can verify its checksum. Returns whether the archive had
    /// the two blocks that mark its end.
    pub fn finish(&mut self) -> io::Result<bool> {
        Ok(io::copy(&mut self.input, &mut io::sink())? >= BLOCK)
    }

    fn next_header(&mut self) -> io::Result<Option<Header>> {
        self.left = self.left.saturating_add(std::mem::take(&mut self.padding));
        io::copy(self, &mut io::sink())?;
        let mut header = Header::new_old();
        let bytes = header.as_mut_bytes();
        if self.input.read(&mut bytes[..1])? == 0 {
            return Ok(None);
        }
        self.input.read_exact(&mut bytes[1..])?;
        if *bytes == [0; BLOCK as usize] {
            return Ok(None);
        }
        let mut expected = header.clone();
        expected.set_cksum();
        if header.cksum().ok() != expected.cksum().ok() {
            return Err(invalid("a header has a wrong checksum"));
        }
        self.left = header.entry_size().map_err(|_| invalid("a header has an invalid size"))?;
        self.padding = self.left.wrapping_neg() % BLOCK;
        Ok(Some(header))
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = buffer.len().min(usize::try_from(self.left).unwrap_or(usize::MAX));
        if wanted == 0 {
            return Ok(0);
        }
        let read = self.input.read(&mut buffer[..wanted])?;
        self.left -= read as u64;
        if read == 0 { Err(invalid("the archive ends within a file")) } else { Ok(read) }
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

    /// Returns `None` unless the member is a valid next entry of a volume. Reads a sparse file's map from `content`.
    pub fn describe(&mut self, member: &Member, content: &mut dyn Read) -> io::Result<Option<Entry>> {
        let kind = match member.header.entry_type() {
            EntryType::Regular => self.data(member, content)?.map(Kind::File),
            EntryType::Directory => Some(Kind::Directory),
            EntryType::Fifo => Some(Kind::Fifo),
            EntryType::Char => member.is_whiteout().then_some(Kind::Whiteout),
            EntryType::Symlink => member.target.clone().map(Kind::SymbolicLink),
            EntryType::Link => member.target.as_deref().and_then(in_storage).map(Kind::HardLink),
            _ => None,
        };
        Ok(kind.and_then(|kind| self.place(member, kind)))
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

    fn data(&self, member: &Member, content: &mut dyn Read) -> io::Result<Option<Data>> {
        let hides_holes = self.is_format_1 || member.record("comment") == Some(HIDES_HOLES);
        let Some(size) = member.record("GNU.sparse.realsize") else {
            return Ok(Some(Data { hides_holes, ..Data::dense(member.size) }));
        };
        let Some((map_bytes, numbers)) = read_map(content)? else { return Ok(None) };
        let Some(size) = number(size) else { return Ok(None) };
        let (mut extents, mut end) = (Vec::new(), 0);
        for pair in numbers.chunks_exact(2) {
            let (offset, length) = (pair[0], pair[1]);
            if offset < end || offset.checked_add(length).is_none_or(|end| end > size) {
                return Ok(None);
            }
            end = offset + length;
            extents.extend((length > 0).then_some(Extent { offset, length }));
        }
        let data = Data { size, extents, hides_holes };
        Ok((member.size.checked_sub(map_bytes) == Some(data.stored())).then_some(data))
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
        let entry = parents.describe(&member, &mut reader)?.filter(|entry| names.iter().any(|it| it == entry.volume()));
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

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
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

fn parse_records(mut bytes: &[u8]) -> Option<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut records = Vec::new();
    while !bytes.is_empty() {
        let space = bytes.iter().position(|byte| *byte == b' ')?;
        let (record, rest) = bytes.split_at_checked(number(&bytes[..space])?.try_into().ok()?)?;
        let record = record.get(space + 1..)?.strip_suffix(b"\n")?;
        let equals = record.iter().position(|byte| *byte == b'=')?;
        records.push((record[..equals].to_vec(), record[equals + 1..].to_vec()));
        bytes = rest;
    }
    Some(records)
}

/// Reads the lines before a sparse file's content: a count, and as many offsets and lengths. Returns the bytes that
/// they took, and the numbers after the count.
fn read_map(content: &mut dyn Read) -> io::Result<Option<(u64, Vec<u64>)>> {
    let (mut numbers, mut digits, mut bytes) = (Vec::<u64>::new(), Vec::new(), 0);
    loop {
        let mut block = [0; BLOCK as usize];
        content.read_exact(&mut block)?;
        bytes += BLOCK;
        for byte in block {
            if byte != b'\n' && digits.len() < 20 {
                digits.push(byte);
                continue;
            }
            let Some(parsed) = number(&std::mem::take(&mut digits)).filter(|_| byte == b'\n') else { return Ok(None) };
            numbers.push(parsed);
            if numbers[0] > MAX_EXTENTS as u64 {
                return Ok(None);
            } else if numbers.len() as u64 > 2 * numbers[0] {
                return Ok(Some((bytes, numbers.split_off(1))));
            }
        }
    }
}
