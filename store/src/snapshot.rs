//! Snapshots of the applied state: files that are whole or not there, with a checksum over every block.
//!
//! A file is `coxsnap\n`, the format version (4 bytes), four zero bytes, then blocks: payload length (4), CRC-32 of the
//! block's number, the CRC before it and the payload (4), payload. The first block describes the state and says how
//! many changes follow; the last is empty. Integers are little-endian. The name is the last entry's index in hex.
//!
//! Once a snapshot is there, the values of the state lie in it: they take no memory, and the log before it can go.

pub(crate) mod plan;

use std::io;
use std::iter::Peekable;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use self::plan::Snapshot;
use crate::codec::{Malformed, Reader, Writer};
use crate::core::change::Change;
use crate::core::mvcc::Place;
use crate::core::state::State;
use crate::disk::{Disk, Fault};
use crate::image;
use crate::kv::Error;
use crate::wal::recover::io_error;

/// The format that is written. The one before it has no members' names and addresses, and is read.
const FORMAT: u32 = 2;
const MAGIC: &[u8; 8] = b"coxsnap\n";
const HEADER: usize = 16;
/// Length and checksum before each block.
const BLOCK_HEADER: u64 = 8;
const BLOCK: usize = 256 << 10;
/// Written back piece by piece, so that the log's own syncs do not wait behind one large one.
const SYNC_EVERY: u64 = 4 << 20;
const UNFINISHED: &str = "snapshot.tmp";
/// Bytes that are read between two times when memory that only shows them is given back.
const REST_EVERY: usize = 1 << 20;

pub fn file_name(index: u64) -> String {
    format!("{index:016x}.snap")
}

fn index_of(name: &str) -> Option<u64> {
    u64::from_str_radix(name.strip_suffix(".snap")?, 16).ok()
}

/// Applied indexes of the snapshots in `dir`, oldest first.
pub fn list(disk: &dyn Disk, dir: &Path) -> Result<Vec<u64>, Error> {
    let names = disk.list(dir).map_err(io_error(format!("list {}", dir.display())))?;
    let mut indexes: Vec<u64> = names.iter().filter_map(|name| index_of(name)).collect();
    indexes.sort_unstable();
    Ok(indexes)
}

/// The snapshots in `dir`, oldest first. One that cannot be read counts as empty.
pub(crate) fn measure(disk: &dyn Disk, dir: &Path) -> Result<Vec<Snapshot>, Error> {
    let bytes = |index| disk.read(&dir.join(file_name(index))).map_or(0, |file| file.len() as u64);
    Ok(list(disk, dir)?.into_iter().map(|index| Snapshot { index, bytes: bytes(index) }).collect())
}

pub struct Saved {
    /// The entry up to which the log is not needed any more: that of the oldest snapshot, or 0 while there are fewer
    /// than are kept.
    pub released: u64,
    /// How many snapshots there are now.
    pub count: usize,
}

/// Writes a snapshot, durable under its name when this returns, and removes all but the newest two.
pub fn save(disk: &dyn Disk, dir: &Path, state: &State) -> Result<Saved, Error> {
    save_keeping(disk, dir, state, plan::KEEP_WITH_SLED)
}

/// As [`save`], but the newest `keep` stay, which is at least one.
pub(crate) fn save_keeping(disk: &dyn Disk, dir: &Path, state: &State, keep: usize) -> Result<Saved, Error> {
    let path = dir.join(file_name(state.applied_index));
    let unfinished = dir.join(UNFINISHED);
    let write = || {
        let ends = write(disk, &unfinished, state)?;
        disk.rename(&unfinished, &path)?;
        disk.sync_dir(dir)?;
        move_values(disk, &path, state, &ends)
    };
    write().map_err(io_error(format!("save snapshot {}", path.display())))?;
    let mut indexes = list(disk, dir)?;
    let stay = indexes.split_off(indexes.len().saturating_sub(keep));
    for index in indexes {
        let old = dir.join(file_name(index));
        disk.remove(&old).map_err(io_error(format!("remove snapshot {}", old.display())))?;
    }
    Ok(Saved { released: if stay.len() == keep { stay[0] } else { 0 }, count: stay.len() })
}

/// Lets the state's values be slices of the file, each of which ends where `ends` says.
fn move_values(disk: &dyn Disk, path: &Path, state: &State, ends: &[u64]) -> io::Result<()> {
    let Some(pages) = disk.map(path)? else { return Ok(()) };
    for ((_, change), end) in state.mvcc.changes().iter().zip(ends) {
        let (end, length) = (*end as usize, change.value().len());
        change.moved(pages.slice(end - length..end));
    }
    disk.rest();
    Ok(())
}

/// A state as the bytes of a snapshot, in pieces of some 256 KiB; the same state gives the same pieces.
pub struct Pieces<'a> {
    state: &'a State,
    changes: Peekable<Box<dyn Iterator<Item = (&'a Place, &'a Arc<Change>)> + 'a>>,
    next: Piece,
    /// Bytes so far.
    at: u64,
    number: u32,
    chain: u32,
    /// Where the value of each change ends.
    ends: Vec<u64>,
}

enum Piece {
    Header,
    Description,
    Changes,
    End,
    None,
}

impl<'a> Pieces<'a> {
    pub fn of(state: &'a State) -> Self {
        let changes: Box<dyn Iterator<Item = _>> = Box::new(state.mvcc.changes().iter());
        let ends = Vec::with_capacity(state.mvcc.changes().len());
        Pieces { state, changes: changes.peekable(), next: Piece::Header, at: 0, number: 0, chain: 0, ends }
    }

    fn header(&mut self) -> Vec<u8> {
        let mut header = MAGIC.to_vec();
        header.extend_from_slice(&FORMAT.to_le_bytes());
        header.resize(HEADER, 0);
        self.chain = crc32fast::hash(&header);
        header
    }

    fn block(&mut self, payload: &[u8]) -> Vec<u8> {
        self.chain = checksum(self.number, self.chain, payload);
        self.number += 1;
        let mut block = Vec::with_capacity(payload.len() + BLOCK_HEADER as usize);
        block.extend_from_slice(&(payload.len() as u32).to_le_bytes());
        block.extend_from_slice(&self.chain.to_le_bytes());
        block.extend_from_slice(payload);
        block
    }

    fn description(&mut self) -> Vec<u8> {
        let mut first = Writer::default();
        first.varint(self.state.mvcc.changes().len() as u64);
        first.raw(&image::encode_description(self.state));
        self.block(&first.finish())
    }

    fn some_changes(&mut self) -> Vec<u8> {
        let mut gathered = Writer::with_capacity(BLOCK + (BLOCK >> 2));
        while gathered.written() < BLOCK
            && let Some((place, change)) = self.changes.next()
        {
            gathered.bytes(&image::encode_change(*place, change));
            self.ends.push(self.at + BLOCK_HEADER + gathered.written() as u64);
        }
        crate::disk::note_read(gathered.written());
        self.block(&gathered.finish())
    }
}

impl Iterator for Pieces<'_> {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let piece = match self.next {
            Piece::Header => self.header(),
            Piece::Description => self.description(),
            Piece::Changes => self.some_changes(),
            Piece::End => self.block(&[]),
            Piece::None => return None,
        };
        self.next = match self.next {
            Piece::Header => Piece::Description,
            Piece::Description | Piece::Changes if self.changes.peek().is_some() => Piece::Changes,
            Piece::Description | Piece::Changes => Piece::End,
            Piece::End | Piece::None => Piece::None,
        };
        self.at += piece.len() as u64;
        Some(piece)
    }
}

fn checksum(number: u32, chain: u32, payload: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&number.to_le_bytes());
    crc.update(&chain.to_le_bytes());
    crc.update(payload);
    crc.finalize()
}

/// Returns where each change's value ends in the file.
fn write(disk: &dyn Disk, path: &Path, state: &State) -> io::Result<Vec<u64>> {
    let mut file = disk.create(path)?;
    let mut pieces = Pieces::of(state);
    let (mut at, mut synced) = (0, 0);
    while let Some(piece) = pieces.next() {
        file.write_at(&piece, at)?;
        at = pieces.at;
        if at - synced >= SYNC_EVERY {
            synced = at;
            file.sync()?;
        }
        disk.rest();
    }
    file.sync()?;
    Ok(pieces.ends)
}

/// Reads the snapshot of this index. Damage is an error that names the file and the offset.
pub fn load(disk: &dyn Disk, dir: &Path, index: u64) -> Result<State, Error> {
    load_file(disk, &dir.join(file_name(index)), index)
}

/// The same from a file of any name.
pub fn load_file(disk: &dyn Disk, path: &Path, index: u64) -> Result<State, Error> {
    let file = disk.read(path).map_err(io_error(format!("read snapshot {}", path.display())))?;
    let state = read(disk, file).map_err(|fault| fault.of(path))?;
    if state.applied_index != index {
        return Err(Fault::new(0, format!("unexpected snapshot of entry {}", state.applied_index)).of(path));
    }
    Ok(state)
}

fn read(disk: &dyn Disk, file: Bytes) -> Result<State, Fault> {
    let (mut state, mut changes) = Changes::open(disk, file)?;
    while let Some(encoded) = changes.next()? {
        let (place, change) = image::decode_change(encoded).map_err(|error| Fault::new(changes.block_at, error))?;
        state.mvcc.restore(place, change);
    }
    if state.mvcc.changes().len() as u64 != changes.count {
        return Err(Fault::new(changes.block_at, "unexpected end of the snapshot"));
    }
    state.attach_all();
    Ok(state)
}

/// Reads a snapshot's changes in order, without keeping them. Each block is checked before it is used.
pub struct Changes<'a> {
    disk: &'a dyn Disk,
    file: Bytes,
    /// The rest of the current block.
    block: Reader,
    /// The offsets of the current block and of the next.
    block_at: usize,
    next_at: usize,
    number: u32,
    chain: u32,
    /// The offset up to which pages were released.
    released_at: usize,
    /// How many changes the file has, and how many were read.
    count: u64,
    read: u64,
}

impl<'a> Changes<'a> {
    /// Also returns the state without its changes.
    pub fn open(disk: &'a dyn Disk, file: Bytes) -> Result<(State, Self), Fault> {
        if file.len() < HEADER || &file[..8] != MAGIC || file[12..HEADER] != [0; 4] {
            return Err(Fault::new(0, "not a snapshot"));
        }
        let (chain, block) = (crc32fast::hash(&file[..HEADER]), Reader::new(Bytes::new()));
        let mut changes = Changes {
            disk,
            file,
            block,
            block_at: HEADER,
            next_at: HEADER,
            number: 0,
            chain,
            released_at: 0,
            count: 0,
            read: 0,
        };
        let first = changes.next_block()?;
        // Only now is it certain that the header says what was written.
        if let Some(newer) = changes.word(8).filter(|format| *format > FORMAT) {
            return Err(Fault::Newer(newer));
        }
        let state;
        (changes.count, state) = first_block(first).map_err(|error| Fault::new(HEADER, error))?;
        Ok((state, changes))
    }

    /// The next change as [`image::encode_change`] wrote it. Must not be called again after `None`.
    pub fn next(&mut self) -> Result<Option<Bytes>, Fault> {
        if self.block.is_empty() {
            self.block = Reader::new(self.next_block()?);
        }
        if !self.block.is_empty() {
            self.read += 1;
            return self.block.bytes().map(Some).map_err(|error| Fault::new(self.block_at, error));
        }
        if self.next_at != self.file.len() || self.read != self.count {
            return Err(Fault::new(self.block_at, "unexpected end of the snapshot"));
        }
        Ok(None)
    }

    fn next_block(&mut self) -> Result<Bytes, Fault> {
        let at = self.next_at;
        if at - self.released_at >= REST_EVERY {
            self.released_at = at;
            self.disk.rest();
        }
        let (Some(length), Some(crc)) = (self.word(at), self.word(at + 4)) else {
            return Err(Fault::new(at, "block is truncated"));
        };
        let start = at + BLOCK_HEADER as usize;
        let end = start.saturating_add(length as usize);
        if end > self.file.len() || checksum(self.number, self.chain, &self.file[start..end]) != crc {
            return Err(Fault::new(at, "block checksum mismatch"));
        }
        (self.block_at, self.next_at, self.number, self.chain) = (at, end, self.number + 1, crc);
        Ok(self.file.slice(start..end))
    }

    fn word(&self, at: usize) -> Option<u32> {
        self.file.get(at..)?.first_chunk().copied().map(u32::from_le_bytes)
    }
}

/// Everything but the changes, of a snapshot that need not be whole behind that.
pub fn description(disk: &dyn Disk, path: &Path) -> Result<State, Error> {
    let file = disk.read(path).map_err(io_error(format!("read snapshot {}", path.display())))?;
    let start = HEADER + BLOCK_HEADER as usize;
    let word = |at: usize| u32::from_le_bytes([file[at], file[at + 1], file[at + 2], file[at + 3]]);
    let end = if file.len() < start { 0 } else { start.saturating_add(word(HEADER) as usize) };
    let whole = (start..=file.len()).contains(&end)
        && checksum(0, crc32fast::hash(&file[..HEADER]), &file[start..end]) == word(HEADER + 4);
    let described =
        if whole { first_block(file.slice(start..end)) } else { Err(Malformed("its first block is damaged")) };
    described.map(|(_, state)| state).map_err(|error| Fault::new(HEADER, error).of(path))
}

fn first_block(payload: Bytes) -> Result<(u64, State), Malformed> {
    let mut reader = Reader::new(payload);
    let count = reader.varint()?;
    Ok((count, image::decode_description(reader.rest())?))
}

/// The newest snapshot that is whole. Damaged ones are said and set aside; `None` when there never was one, an error
/// when all are damaged, or when one cannot be read.
pub fn newest(disk: &dyn Disk, dir: &Path) -> Result<Option<State>, Error> {
    let mut damage = None;
    let indexes = list(disk, dir)?;
    for (newer, index) in indexes.iter().rev().enumerate() {
        match load(disk, dir, *index) {
            Ok(state) => {
                set_aside(disk, dir, &indexes[indexes.len() - newer..])?;
                return Ok(Some(state));
            }
            // It may be intact: a state before it would be a step back that nobody asked for.
            Err(error @ (Error::NewerFormat { .. } | Error::Io { .. })) => return Err(error),
            Err(error) => {
                tracing::warn!(%error, "skipping an unusable snapshot");
                damage.get_or_insert(error);
            }
        }
    }
    damage.map_or(Ok(None), Err)
}

/// Renames damaged snapshots, so that they do not count as copies and can be looked at.
pub fn set_aside(disk: &dyn Disk, dir: &Path, indexes: &[u64]) -> Result<(), Error> {
    for index in indexes {
        let path = dir.join(file_name(*index));
        let aside = dir.join(format!("{}.damaged", file_name(*index)));
        disk.rename(&path, &aside).map_err(io_error(format!("move aside {}", path.display())))?;
    }
    Ok(())
}

/// Removes what a crash left unfinished and makes the directory.
pub fn prepare(disk: &dyn Disk, dir: &Path) -> Result<PathBuf, Error> {
    disk.create_dir(dir).map_err(io_error(format!("create {}", dir.display())))?;
    let unfinished = dir.join(UNFINISHED);
    match disk.remove(&unfinished) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(io_error(format!("remove {}", unfinished.display()))(error))
        }
        _ => Ok(dir.to_owned()),
    }
}

#[cfg(test)]
pub mod tests;
