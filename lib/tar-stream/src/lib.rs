//! Reads the entries of an untrusted tar stream, with bounded memory, and accepts what Go's `archive/tar` accepts.
//!
//! The `tar` crate's reader is not used: it splits PAX records at newlines, does not know PAX sparse files, holds
//! extension headers of any size in memory, and refuses the headers of several old writers.

mod pax;
#[cfg(test)]
mod tests;

use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::time::Duration;

use tar::{EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

pub use pax::Pax;

/// The limit for the headers of one entry, which are held in memory, including long names and extended attributes.
/// Tools write a few hundred bytes, and an attribute has at most 64 KiB.
pub const MAX_HEADER_BYTES: u64 = 1 << 20;
/// The limit for the extents in the map that precedes a sparse file's content. Other maps count as headers.
pub const MAX_EXTENTS: usize = 100_000;
/// The length of `u64::MAX` in decimal.
const MAX_DIGITS: usize = 20;
const BLOCK: u64 = 512;
/// Position of the checksum in a header. It counts as spaces in the sum.
const CHECKSUM: Range<usize> = 148..156;
const MAGIC: Range<usize> = 257..263;
const DEVICE_MAJOR: Range<usize> = 329..337;
const DEVICE_MINOR: Range<usize> = 337..345;
/// The directory of a long name. GNU tar has two times at its start, and star at its end.
const PREFIX: Range<usize> = 345..500;
const GNU_TIMES: [Range<usize>; 2] = [345..357, 357..369];
const STAR_PREFIX: Range<usize> = 345..476;

/// A part of a file that is stored in the archive. The rest of a sparse file is holes.
#[derive(Clone, Copy, Debug)]
pub struct Extent {
    pub offset: u64,
    pub length: u64,
}

/// An entry with its extension headers applied.
pub struct Entry {
    /// Its mode, owner and time are rewritten in the form that the `tar` crate reads.
    pub header: Header,
    /// Since 1970. An earlier or malformed time is zero.
    pub modified: Duration,
    pub kind: EntryType,
    pub path: Vec<u8>,
    pub link: Option<Vec<u8>>,
    /// The size of the file, including holes.
    pub size: u64,
    /// Where the entry's content goes, in ascending order and within `size`.
    pub extents: Vec<Extent>,
    pub pax: Pax,
}

impl Entry {
    /// The length of the content in the archive: the size without holes.
    pub fn stored(&self) -> u64 {
        self.extents.iter().map(|extent| extent.length).sum()
    }

    /// Whether the stored content is less than the whole file.
    pub fn has_holes(&self) -> bool {
        self.stored() != self.size
    }

    /// The major and minor number of a device.
    pub fn device(&self) -> io::Result<(u32, u32)> {
        let block = self.header.as_bytes();
        if !block[MAGIC].starts_with(b"ustar") {
            return Ok((0, 0));
        }
        let number = |field: &[u8]| u32::try_from(numeric(field)?).map_err(|_| invalid("invalid device number"));
        Ok((number(&block[DEVICE_MAJOR])?, number(&block[DEVICE_MINOR])?))
    }
}

/// A tar stream. Reading from it yields the stored content of the current entry.
pub struct Reader<R> {
    stream: R,
    /// Bytes of the current entry that were not read yet.
    remaining: u64,
    padding: u64,
    /// What is left of [`MAX_HEADER_BYTES`] for the entry whose headers are being read.
    header_budget: u64,
    is_strict: bool,
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.remaining == 0 || buffer.is_empty() {
            return Ok(0);
        }
        let length = (&mut self.stream).take(self.remaining).read(buffer)?;
        if length == 0 {
            return Err(invalid("the archive ends inside an entry"));
        }
        self.remaining -= length as u64;
        Ok(length)
    }
}

impl<R: Read + Seek> Reader<R> {
    /// Skips the current entry's unread content without reading it, and returns the position at which it begins.
    pub fn seek_past_content(&mut self) -> io::Result<u64> {
        let start = self.stream.stream_position()?;
        let end = start.checked_add(self.remaining).ok_or_else(|| invalid("an entry is too large"))?;
        self.stream.seek(SeekFrom::Start(end))?;
        self.remaining = 0;
        Ok(start)
    }
}

impl<R: Read> Reader<R> {
    /// Reads an archive of any writer. It never reads beyond the current entry.
    pub fn new(stream: R) -> Reader<R> {
        Reader { stream, remaining: 0, padding: 0, header_budget: 0, is_strict: false }
    }

    /// Reads an archive that we or a `tar` program wrote, in which other writers' habits mean damage. It refuses a
    /// stream that ends inside a block or after an extension header, zeros in place of a long name or PAX record, and
    /// an owner outside 32 bits. It returns a global header as an entry, and trusts the size of any entry.
    pub fn strict(stream: R) -> Reader<R> {
        Reader { is_strict: true, ..Reader::new(stream) }
    }

    /// The stream. After the last entry, it is positioned behind the first end-of-archive block.
    pub fn get_mut(&mut self) -> &mut R {
        &mut self.stream
    }

    /// The file of the current entry, with zeros in its holes. None of its content may have been read.
    pub fn file<'a>(&'a mut self, entry: &'a Entry) -> impl Read + 'a {
        Expanded { content: self, extents: &entry.extents, position: 0, size: entry.size }
    }

    /// Advances to the next entry. Returns `None` at the end of the archive.
    pub fn next_entry(&mut self) -> io::Result<Option<Entry>> {
        self.header_budget = MAX_HEADER_BYTES;
        let (mut long_path, mut long_link, mut pax) = (None, None, None);
        while let Some(header) = self.next_header()? {
            match header.entry_type() {
                EntryType::GNULongName => long_path = self.long_name(&header)?,
                EntryType::GNULongLink => long_link = self.long_name(&header)?,
                EntryType::XHeader => {
                    let records = Pax::parse(&self.extension(&header)?, self.is_strict);
                    pax = Some(records.ok_or_else(|| invalid("malformed PAX header"))?);
                }
                EntryType::XGlobalHeader if !self.is_strict => self.begin_extension(&header)?,
                _ => return self.entry(header, long_path, long_link, pax.unwrap_or_default()).map(Some),
            }
        }
        if self.is_strict && (long_path.is_some() || long_link.is_some() || pax.is_some()) {
            return Err(invalid("the archive ends inside an entry"));
        }
        Ok(None)
    }

    fn next_header(&mut self) -> io::Result<Option<Header>> {
        io::copy(self, &mut io::sink())?;
        // Some writers, such as umoci, end the stream without padding or end-of-archive blocks.
        let padding = std::mem::take(&mut self.padding);
        let skipped = io::copy(&mut (&mut self.stream).take(padding), &mut io::sink())?;
        self.count_header_bytes(BLOCK)?;
        let mut block = Vec::with_capacity(BLOCK as usize);
        (&mut self.stream).take(BLOCK).read_to_end(&mut block)?;
        if self.is_strict && (skipped < padding || !(block.len() as u64).is_multiple_of(BLOCK)) {
            return Err(invalid("the archive ends inside a block"));
        }
        if block.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        if block.len() as u64 != BLOCK {
            return Err(invalid("the archive ends inside a header"));
        }
        let header = Header::from_byte_slice(&block).clone();
        let byte = |(at, byte): (usize, &u8)| if CHECKSUM.contains(&at) { b' ' } else { *byte };
        let bytes = || block.iter().enumerate().map(byte);
        // Old writers summed the bytes as signed numbers.
        let sums: [i64; 2] = [bytes().map(i64::from).sum(), bytes().map(|byte| i64::from(byte.cast_signed())).sum()];
        if !numeric(&header.as_old().cksum).is_ok_and(|sum| sums.contains(&sum)) {
            return Err(invalid("archive header checksum mismatch"));
        }
        Ok(Some(header))
    }

    fn begin_content(&mut self, size: u64) {
        self.remaining = size;
        self.padding = (BLOCK - size % BLOCK) % BLOCK;
    }

    fn count_header_bytes(&mut self, bytes: u64) -> io::Result<()> {
        let too_large = || invalid(&format!("the headers of an entry are larger than {MAX_HEADER_BYTES} bytes"));
        self.header_budget = self.header_budget.checked_sub(bytes).ok_or_else(too_large)?;
        Ok(())
    }

    fn begin_extension(&mut self, header: &Header) -> io::Result<()> {
        let size = content_size(header)?;
        self.count_header_bytes(size)?;
        self.begin_content(size);
        Ok(())
    }

    /// A user or group ID. Unless the reader is strict, a negative one wraps around, as in `chown`.
    fn id(&self, record: Option<&[u8]>, field: &[u8]) -> io::Result<u64> {
        let id: i64 = record.map_or_else(|| numeric(field), decimal)?;
        if self.is_strict && u32::try_from(id).is_err() {
            return Err(invalid("invalid user or group ID"));
        }
        Ok(u64::from(id as u32))
    }

    fn extension(&mut self, header: &Header) -> io::Result<Vec<u8>> {
        self.begin_extension(header)?;
        let mut bytes = Vec::new();
        self.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn long_name(&mut self, header: &Header) -> io::Result<Option<Vec<u8>>> {
        let bytes = self.extension(header)?;
        let name = until_zero(&bytes);
        if self.is_strict && name.len() + 1 < bytes.len() {
            return Err(invalid("malformed long name"));
        }
        Ok((!name.is_empty()).then(|| name.to_vec()))
    }

    fn entry(
        &mut self,
        mut header: Header,
        long_path: Option<Vec<u8>>,
        long_link: Option<Vec<u8>>,
        pax: Pax,
    ) -> io::Result<Entry> {
        let text = |key: &str| pax.get(key).map(<[u8]>::to_vec);
        let path = text("GNU.sparse.name").or(long_path).or_else(|| text("path"));
        let path = path.unwrap_or_else(|| header_path(&header));
        let link = long_link.or_else(|| text("linkpath")).or_else(|| header.link_name_bytes().map(Into::into));
        // Tar V7 has no type for directories.
        if header.as_old().linkflag == [0] && path.ends_with(b"/") {
            header.set_entry_type(EntryType::Directory);
        }
        let kind = header.entry_type();
        let stored = match kind {
            // Some writers give these the size of the file or directory, but no content follows.
            EntryType::Link | EntryType::Symlink | EntryType::Directory if !self.is_strict => 0,
            EntryType::Char | EntryType::Block | EntryType::Fifo if !self.is_strict => 0,
            _ => pax.number("size")?.map_or_else(|| content_size(&header), Ok)?,
        };
        self.begin_content(stored);
        let old = header.as_old();
        let mode = numeric(&old.mode)?;
        let (uid, gid) = (self.id(pax.get("uid"), &old.uid)?, self.id(pax.get("gid"), &old.gid)?);
        let seconds = numeric(&old.mtime).ok().and_then(|seconds| u64::try_from(seconds).ok());
        let modified = pax.time("mtime").or(seconds.map(Duration::from_secs)).unwrap_or_default();
        header.set_mode((mode & 0o7777) as u32);
        header.set_uid(uid);
        header.set_gid(gid);
        header.set_mtime(modified.as_secs());
        let sparse_size = pax.number("GNU.sparse.realsize")?.or(pax.number("GNU.sparse.size")?);
        let (size, extents) = match sparse_size {
            _ if kind == EntryType::GNUSparse => self.gnu_sparse_map(&header)?,
            Some(size) => (size, self.pax_sparse_map(&pax)?),
            None => (stored, vec![Extent { offset: 0, length: stored }]),
        };
        check_extents(&extents, size, self.remaining)?;
        Ok(Entry { header, modified, kind, path, link, size, extents, pax })
    }

    /// The size and extents of a sparse file in GNU tar's own format.
    fn gnu_sparse_map(&mut self, header: &Header) -> io::Result<(u64, Vec<Extent>)> {
        let gnu = header.as_gnu().ok_or_else(|| invalid("a sparse entry has no GNU header"))?;
        let mut extents = Vec::new();
        let mut add = |parts: &[GnuSparseHeader]| -> io::Result<()> {
            for part in parts.iter().filter(|part| !part.is_empty()) {
                extents.push(Extent { offset: part.offset()?, length: part.length()? });
            }
            Ok(())
        };
        add(&gnu.sparse)?;
        let mut more = gnu.is_extended();
        while more {
            self.count_header_bytes(BLOCK)?;
            let mut block = GnuExtSparseHeader::new();
            self.stream.read_exact(block.as_mut_bytes())?;
            add(block.sparse())?;
            more = block.is_extended();
        }
        Ok((gnu.real_size()?, extents))
    }

    /// The extents of a PAX sparse file, in format 0.0, 0.1 or 1.0.
    fn pax_sparse_map(&mut self, pax: &Pax) -> io::Result<Vec<Extent>> {
        let numbers: Vec<u64> = match (pax.number("GNU.sparse.major")?, pax.get("GNU.sparse.map")) {
            (Some(1), _) => self.inline_sparse_map()?,
            (Some(2..), _) => return Err(invalid("unsupported sparse file format")),
            (_, Some(map)) => map.split(|byte| *byte == b',').map(decimal).collect::<io::Result<_>>()?,
            (_, None) => {
                let parts =
                    pax.records().filter(|(key, _)| matches!(*key, b"GNU.sparse.offset" | b"GNU.sparse.numbytes"));
                parts.map(|(_, value)| decimal(value)).collect::<io::Result<_>>()?
            }
        };
        let extent = |pair: &[u64]| match *pair {
            [offset, length] => Ok(Extent { offset, length }),
            _ => Err(invalid("malformed sparse map")),
        };
        numbers.chunks(2).map(extent).collect()
    }

    /// Format 1.0 has its map in the first blocks of the content: a count, then offsets and lengths, one per line.
    fn inline_sparse_map(&mut self) -> io::Result<Vec<u64>> {
        let (mut count, mut numbers, mut line) = (None, Vec::new(), Vec::new());
        let mut block = [0; BLOCK as usize];
        loop {
            self.read_exact(&mut block)?;
            for byte in block {
                if byte != b'\n' {
                    if line.len() == MAX_DIGITS {
                        return Err(invalid("malformed sparse map"));
                    }
                    line.push(byte);
                    continue;
                }
                let number: u64 = decimal(&std::mem::take(&mut line))?;
                match count {
                    None if number > MAX_EXTENTS as u64 => {
                        return Err(invalid(&format!("the sparse map has more than {MAX_EXTENTS} extents")));
                    }
                    None => count = Some(number * 2),
                    Some(_) => numbers.push(number),
                }
                if count == Some(numbers.len() as u64) {
                    return Ok(numbers);
                }
            }
        }
    }
}

/// The stored content of a file, with its holes filled in.
struct Expanded<'a, R> {
    content: &'a mut Reader<R>,
    /// Those that were not read completely.
    extents: &'a [Extent],
    position: u64,
    size: u64,
}

impl<R: Read> Read for Expanded<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some((first, rest)) = self.extents.split_first()
            && first.offset + first.length <= self.position
        {
            self.extents = rest;
        }
        let next = self.extents.first().copied().unwrap_or(Extent { offset: self.size, length: 0 });
        let length = if self.position < next.offset {
            io::repeat(0).take(next.offset - self.position).read(buffer)?
        } else {
            (&mut *self.content).take(next.offset + next.length - self.position).read(buffer)?
        };
        self.position += length as u64;
        Ok(length)
    }
}

/// Extents must ascend, lie within the file and add up to the stored content.
fn check_extents(extents: &[Extent], size: u64, stored: u64) -> io::Result<()> {
    let (mut end, mut total) = (0, 0);
    for extent in extents {
        let next = extent.offset.checked_add(extent.length).filter(|next| extent.offset >= end && *next <= size);
        end = next.ok_or_else(|| invalid("the sparse map overlaps or exceeds the file"))?;
        total += extent.length;
    }
    if total == stored { Ok(()) } else { Err(invalid("the sparse map does not match the stored content")) }
}

/// The name in a header, with its prefix.
fn header_path(header: &Header) -> Vec<u8> {
    let block = header.as_bytes();
    let has_times = || GNU_TIMES.into_iter().all(|time| numeric(&block[time]).is_ok());
    let prefix = match &block[MAGIC] {
        b"ustar\0" if block.ends_with(b"tar\0") => until_zero(&block[STAR_PREFIX]),
        b"ustar\0" => until_zero(&block[PREFIX]),
        // Go before 1.8 wrote a prefix into GNU headers too.
        b"ustar " if block[PREFIX].is_ascii() && !has_times() => until_zero(&block[PREFIX]),
        _ => &[],
    };
    let name = until_zero(&header.as_old().name);
    if prefix.is_empty() { name.to_vec() } else { [prefix, name].join(&b'/') }
}

fn content_size(header: &Header) -> io::Result<u64> {
    u64::try_from(numeric(&header.as_old().size)?).map_err(|_| invalid("an entry has a negative size"))
}

/// A numeric field: octal with any padding, or binary in two's complement if its first bit is set. A blank one is 0.
fn numeric(field: &[u8]) -> io::Result<i64> {
    let number = match field {
        [first @ 0x80..=0xff, rest @ ..] => {
            let top = i64::from((first << 1).cast_signed() >> 1);
            rest.iter().try_fold(top, |number, byte| number.checked_mul(256)?.checked_add((*byte).into()))
        }
        _ => {
            let start = field.iter().position(|byte| !matches!(byte, 0 | b' ')).unwrap_or(field.len());
            let digits = std::str::from_utf8(until_zero(&field[start..])).ok().map(str::trim);
            digits.and_then(|digits| if digits.is_empty() { Some(0) } else { i64::from_str_radix(digits, 8).ok() })
        }
    };
    number.ok_or_else(|| invalid("malformed number in a header"))
}

fn until_zero(bytes: &[u8]) -> &[u8] {
    bytes.split(|byte| *byte == 0).next().unwrap_or(bytes)
}

fn decimal<T: std::str::FromStr>(bytes: &[u8]) -> io::Result<T> {
    let number = std::str::from_utf8(bytes).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| invalid("malformed number in an extension header"))
}

fn invalid(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}
