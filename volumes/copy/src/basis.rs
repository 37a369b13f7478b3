//! What a mirror already has, as hashes. With them a new [`Feed`](crate::Feed) sends only the differences.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use crate::Failure;
use crate::blocks::Content;
use crate::tracker::MAX_MEMORY;
use crate::tree::Index;
use crate::wire::{Decoder, Encoder};

/// What a mirror's last commit consists of, or what it has kept of an interrupted first copy.
#[derive(Default)]
pub(crate) struct Basis {
    pub index: Index,
    /// Whether the mirror asks for the paths of new files, which it does with an index that has no list. A mirror of
    /// release 0.5 would refuse them, and sends no index before its first commit.
    pub wants_names: bool,
    /// By the first path of each file.
    pub files: HashMap<PathBuf, Content>,
}

/// Starts a basis. [`write_file`] adds to it.
pub(crate) fn write_index(index: &Index, out: &mut dyn Write) -> io::Result<()> {
    write_part(&index.encode(), out)
}

pub(crate) fn write_file(path: &Path, content: &Content, out: &mut dyn Write) -> io::Result<()> {
    let mut part = Encoder::default();
    content.encode(part.bytes(path.as_os_str().as_bytes()));
    write_part(&part.0, out)
}

fn write_part(part: &[u8], out: &mut dyn Write) -> io::Result<()> {
    out.write_all(&(part.len() as u64).to_be_bytes())?;
    out.write_all(part)
}

/// Reads to the end of the input.
pub(crate) fn read(input: &mut dyn Read) -> Result<Basis> {
    let (mut basis, mut part, mut room) = (None::<Basis>, Vec::new(), MAX_MEMORY as u64);
    loop {
        part.clear();
        if input.take(size_of::<u64>() as u64).read_to_end(&mut part)? == 0 {
            return Ok(basis.unwrap_or_default());
        }
        let length = Decoder(&part).number()?;
        room =
            room.checked_sub(length.saturating_add(size_of::<(PathBuf, Content)>() as u64)).ok_or(Failure::TooLarge)?;
        part.clear();
        ensure!(input.take(length).read_to_end(&mut part)? as u64 == length, "the list of hashes is cut off");
        match &mut basis {
            None => {
                let index = Index::decode(&part)?;
                basis = Some(Basis { wants_names: index.chunks.is_empty(), index, files: HashMap::new() });
            }
            Some(basis) => {
                let mut fields = Decoder(&part);
                basis.files.insert(OsStr::from_bytes(fields.bytes()?).into(), Content::decode(&mut fields)?);
            }
        }
    }
}
