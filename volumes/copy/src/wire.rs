//! The encoding of a mirror's stream, log and list of files. Numbers are big-endian. Input is not trusted.

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use volume_archive::BUFFER;

/// The most that a record carries, which is the largest block.
pub(crate) const MAX_PAYLOAD: usize = 1 << 20;
pub(crate) const HEADER: usize = 21;

/// One step of a mirror's update. `age` is the time since the instant, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Record<'a> {
    /// The first record. It says how blocks are hashed.
    Hello {
        block: u64,
        secret: &'a [u8],
    },
    Resize {
        file: u64,
        size: u64,
    },
    Write {
        file: u64,
        offset: u64,
        bytes: &'a [u8],
    },
    Remove {
        file: u64,
    },
    /// The path of a new file. Only a mirror that asks for it gets it: see [`Basis`](crate::basis::Basis).
    Name {
        file: u64,
        path: &'a [u8],
    },
    /// The files are now of one instant. `index` is an encoded [`Index`](crate::tree::Index).
    Commit {
        age: u64,
        index: &'a [u8],
    },
    /// The last commit is also of this later instant.
    Unchanged {
        age: u64,
    },
    /// Little is left to send.
    CaughtUp,
    /// Why this update has no commit. Its changes become part of the next one.
    Failed {
        why: &'a [u8],
    },
}

impl<'a> Record<'a> {
    pub fn write(self, out: &mut dyn Write) -> io::Result<()> {
        let (kind, first, second, payload): (u8, u64, u64, &[u8]) = match self {
            Self::Hello { block, secret } => (b'H', block, 0, secret),
            Self::Resize { file, size } => (b'R', file, size, &[]),
            Self::Write { file, offset, bytes } => (b'W', file, offset, bytes),
            Self::Remove { file } => (b'X', file, 0, &[]),
            Self::Name { file, path } => (b'N', file, 0, path),
            Self::Commit { age, index } => (b'C', age, 0, index),
            Self::Unchanged { age } => (b'U', age, 0, &[]),
            Self::CaughtUp => (b'P', 0, 0, &[]),
            Self::Failed { why } => (b'F', 0, 0, why),
        };
        let mut header = Encoder(vec![kind]);
        header.number(first).number(second).0.extend((payload.len() as u32).to_be_bytes());
        out.write_all(&header.0)?;
        out.write_all(payload)
    }

    /// `None` at the end of the input. The payload is in `buffer`.
    pub fn read(input: &mut dyn Read, buffer: &'a mut Vec<u8>) -> Result<Option<Self>> {
        let mut header = [0; HEADER];
        if input.read(&mut header[..1])? == 0 {
            return Ok(None);
        }
        input.read_exact(&mut header[1..])?;
        let mut fields = Decoder(&header[1..]);
        let (first, second, length) =
            (fields.number()?, fields.number()?, u32::from_be_bytes(fields.array()?) as usize);
        ensure!(length <= MAX_PAYLOAD, "a record is larger than {MAX_PAYLOAD} bytes");
        if buffer.len() < length {
            buffer.resize(length, 0);
        }
        input.read_exact(&mut buffer[..length])?;
        let payload = &buffer[..length];
        Ok(Some(match header[0] {
            b'H' => Self::Hello { block: first, secret: payload },
            b'R' => Self::Resize { file: first, size: second },
            b'W' => Self::Write { file: first, offset: second, bytes: payload },
            b'X' => Self::Remove { file: first },
            b'N' => Self::Name { file: first, path: payload },
            b'C' => Self::Commit { age: first, index: payload },
            b'U' => Self::Unchanged { age: first },
            b'P' => Self::CaughtUp,
            b'F' => Self::Failed { why: payload },
            _ => bail!("a record is of an unknown kind; run the same version of cox on both nodes"),
        }))
    }
}

/// Passes each record of a file to `visit`, up to the first error.
pub(crate) fn read_each(path: &Path, mut visit: impl FnMut(Record<'_>) -> Result<()>) -> Result<()> {
    let (mut input, mut buffer) = (BufReader::with_capacity(BUFFER, File::open(path)?), Vec::new());
    while let Some(record) = Record::read(&mut input, &mut buffer)? {
        visit(record)?;
    }
    Ok(())
}

/// Appends fields to its bytes.
#[derive(Default)]
pub(crate) struct Encoder(pub Vec<u8>);

impl Encoder {
    pub fn number(&mut self, number: u64) -> &mut Self {
        self.0.extend(number.to_be_bytes());
        self
    }

    pub fn wide(&mut self, number: u128) -> &mut Self {
        self.0.extend(number.to_be_bytes());
        self
    }

    pub fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.number(bytes.len() as u64).0.extend(bytes);
        self
    }
}

/// Takes the fields of an [`Encoder`] from its bytes.
pub(crate) struct Decoder<'a>(pub &'a [u8]);

impl<'a> Decoder<'a> {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (first, rest) = self.0.split_first_chunk().context("a field is cut off")?;
        self.0 = rest;
        Ok(*first)
    }

    pub fn number(&mut self) -> Result<u64> {
        self.array().map(u64::from_be_bytes)
    }

    pub fn wide(&mut self) -> Result<u128> {
        self.array().map(u128::from_be_bytes)
    }

    pub fn bytes(&mut self) -> Result<&'a [u8]> {
        let length = self.number()?.try_into()?;
        let (first, rest) = self.0.split_at_checked(length).context("a field is cut off")?;
        self.0 = rest;
        Ok(first)
    }
}
