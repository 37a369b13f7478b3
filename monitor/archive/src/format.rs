//! The format of a segment file: a header, then records. All numbers are little-endian.
//!
//! Header: `COXHIST`, the version (1 byte), `first` and `last` (i64), `length` (u64), the length of the partition's
//! name (u32), a CRC-32 of the preceding bytes and the name, and the name. `length` is 0 until the segment is sealed.
//!
//! Record: `first` and `last` (i64), the lengths of the metadata, the stored body and the decompressed body (u32; 0 if
//! not compressed), a CRC-32 of the stored body, a CRC-32 of the preceding bytes and the metadata, the metadata, and
//! the stored body.

use std::io::{self, Read};

use parking_lot::Mutex;
use zstd::bulk::Compressor;

const MAGIC: &[u8] = b"COXHIST";
const VERSION: u8 = 1;
const SEGMENT_HEADER: usize = 40;
pub(crate) const RECORD_HEADER: usize = 36;

/// The longest name of a partition.
pub const MAX_NAME: usize = 1024;
/// The largest metadata of a record.
pub const MAX_META: usize = 1 << 20;
/// The largest body of a record, before compression.
pub const MAX_BODY: usize = 16 << 20;

/// The start of a segment file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub partition: String,
    pub first: i64,
    pub last: i64,
    /// The length of the sealed file, or 0 while records are appended.
    pub length: u64,
}

impl SegmentHeader {
    pub fn size(partition: &str) -> u64 {
        (SEGMENT_HEADER + partition.len()) as u64
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.push(VERSION);
        bytes.extend(self.first.to_le_bytes());
        bytes.extend(self.last.to_le_bytes());
        bytes.extend(self.length.to_le_bytes());
        bytes.extend((self.partition.len() as u32).to_le_bytes());
        finish(bytes, self.partition.as_bytes())
    }

    pub fn read(input: &mut dyn Read) -> io::Result<Self> {
        let mut fixed = [0; SEGMENT_HEADER];
        input.read_exact(&mut fixed)?;
        if !fixed.starts_with(MAGIC) {
            return Err(invalid("the file header is invalid"));
        }
        if fixed[7] != VERSION {
            return Err(invalid(&format!("format version {} is not supported", fixed[7])));
        }
        let mut name = Vec::new();
        read_checked(input, &fixed, length(&fixed, 32, MAX_NAME)?, &mut name)?;
        Ok(Self {
            partition: String::from_utf8_lossy(&name).into_owned(),
            first: i64::from_le_bytes(field(&fixed, 8)),
            last: i64::from_le_bytes(field(&fixed, 16)),
            length: u64::from_le_bytes(field(&fixed, 24)),
        })
    }
}

/// How a record's body is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Body {
    pub stored: u32,
    decompressed: u32,
    checksum: u32,
}

impl Body {
    /// Reads, verifies and decompresses the body into `output`, whose allocation is reused.
    pub fn read(self, input: &mut dyn Read, output: &mut Vec<u8>) -> io::Result<()> {
        let mut compressed = Vec::new();
        let stored = if self.decompressed == 0 { &mut *output } else { &mut compressed };
        stored.resize(self.stored as usize, 0);
        input.read_exact(stored)?;
        if crc32fast::hash(stored) != self.checksum {
            return Err(invalid("a checksum does not match"));
        }
        if self.decompressed != 0 {
            output.resize(self.decompressed as usize, 0);
            let size = zstd::bulk::decompress_to_buffer(&compressed, output.as_mut_slice())?;
            output.truncate(size);
        }
        Ok(())
    }
}

/// The start of a record.
pub(crate) struct RecordHeader {
    pub first: i64,
    pub last: i64,
    /// The size of the header with the metadata.
    pub size: u64,
    pub body: Body,
}

impl RecordHeader {
    /// Reads up to the body, and leaves the metadata in `meta`.
    pub fn read(input: &mut dyn Read, meta: &mut Vec<u8>) -> io::Result<Self> {
        let mut fixed = [0; RECORD_HEADER];
        input.read_exact(&mut fixed)?;
        read_checked(input, &fixed, length(&fixed, 16, MAX_META)?, meta)?;
        Ok(Self {
            first: i64::from_le_bytes(field(&fixed, 0)),
            last: i64::from_le_bytes(field(&fixed, 8)),
            size: (RECORD_HEADER + meta.len()) as u64,
            body: Body {
                stored: length(&fixed, 20, MAX_BODY)?,
                decompressed: length(&fixed, 24, MAX_BODY)?,
                checksum: u32::from_le_bytes(field(&fixed, 28)),
            },
        })
    }
}

/// A record as stored. The body stays uncompressed if compression does not shrink it.
pub(crate) fn encode_record(record: &crate::Record<'_>, compress: bool) -> Vec<u8> {
    let compressed = if compress { compressed(record.body).ok() } else { None };
    let (stored, decompressed) = match &compressed {
        Some(compressed) if compressed.len() < record.body.len() => (compressed.as_slice(), record.body.len()),
        _ => (record.body, 0),
    };
    let mut bytes = Vec::with_capacity(RECORD_HEADER + record.meta.len() + stored.len());
    bytes.extend(record.first.to_le_bytes());
    bytes.extend(record.last.to_le_bytes());
    for length in [record.meta.len(), stored.len(), decompressed] {
        bytes.extend((length as u32).to_le_bytes());
    }
    bytes.extend(crc32fast::hash(stored).to_le_bytes());
    let mut bytes = finish(bytes, record.meta);
    bytes.extend_from_slice(stored);
    bytes
}

fn checksum(fixed: &[u8], variable: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(fixed);
    hasher.update(variable);
    hasher.finalize().to_le_bytes()
}

/// Setting up a compressor takes a third of a small body's time, so those share one.
/// Large bodies would grow its buffers permanently.
fn compressed(body: &[u8]) -> io::Result<Vec<u8>> {
    const LEVEL: i32 = 1;
    const MAX_SHARED_BYTES: usize = 16 << 10;
    static SHARED: Mutex<Option<Compressor<'static>>> = Mutex::new(None);
    if body.len() > MAX_SHARED_BYTES {
        return zstd::bulk::compress(body, LEVEL);
    }
    match &mut *SHARED.lock() {
        Some(compressor) => compressor.compress(body),
        unset => unset.insert(Compressor::new(LEVEL)?).compress(body),
    }
}

/// Appends the checksum and the variable part to the fixed part of a header.
fn finish(mut fixed: Vec<u8>, variable: &[u8]) -> Vec<u8> {
    fixed.extend(checksum(&fixed, variable));
    fixed.extend_from_slice(variable);
    fixed
}

/// Reads the variable part of a header, and verifies the checksum at the end of its fixed part.
fn read_checked(input: &mut dyn Read, fixed: &[u8], length: u32, variable: &mut Vec<u8>) -> io::Result<()> {
    variable.resize(length as usize, 0);
    input.read_exact(variable)?;
    let (covered, expected) = fixed.split_at(fixed.len() - 4);
    if checksum(covered, variable) == expected { Ok(()) } else { Err(invalid("a checksum does not match")) }
}

fn length(fixed: &[u8], offset: usize, limit: usize) -> io::Result<u32> {
    let length = u32::from_le_bytes(field(fixed, offset));
    if length as usize <= limit { Ok(length) } else { Err(invalid("a length is out of range")) }
}

fn field<const N: usize>(fixed: &[u8], offset: usize) -> [u8; N] {
    let mut bytes = [0; N];
    bytes.copy_from_slice(&fixed[offset..offset + N]);
    bytes
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}
