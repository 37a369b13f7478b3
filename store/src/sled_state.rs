//! A copy of the applied state in sled, updated with every second snapshot, to fall back on when no snapshot is
//! whole. Never the only copy: a sum over all entries is in every batch, and what does not add up is thrown away.
//!
//! sled is opened for each use and closed again: open, it takes some 25 MB and half a second of page cache work, and
//! reads never need it.
//!
//! A change is under `c`, its revision (8 bytes), number (4) and piece (2), big-endian, in pieces far below sled's
//! segment. `d` is the state's description (with the applied index) behind its CRC, `s` the sum. Changes are added
//! before the description that includes them, in batches; what is no longer needed goes after, oldest first. So a crash
//! between batches leaves only surplus: newer changes, which loading passes over, or older ones, which compaction
//! removes again.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use sled::{Batch, Db, IVec};

use crate::codec::Reader;
use crate::core::mvcc::Place;
use crate::core::state::State;
use crate::image;
use crate::kv::Error;

const PIECE: usize = 64 << 10;
/// Bytes that one batch takes at most, roughly.
const BATCH: usize = 1 << 20;
/// How often a lock that a former handle still holds is tried again, and after what time.
const LOCK_TRIES: u32 = 300;
const LOCK_AGAIN: Duration = Duration::from_millis(10);
/// See [`evict`].
const EXTRA_READS: usize = 4;
const CHANGE: u8 = b'c';
const DESCRIPTION: &[u8] = b"d";
const SUM: &[u8] = b"s";

/// Why sled's copy is not used.
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    #[error("sled: {0}")]
    Sled(#[from] sled::Error),
    #[error("sled: {0}")]
    Io(#[from] io::Error),
    #[error("the sled copy is damaged: {0}")]
    Damaged(&'static str),
    #[error("sled panicked")]
    Panicked,
    #[error("stopped between two batches")]
    Stopped,
    #[error(transparent)]
    Source(Error),
}

impl From<crate::codec::Malformed> for Fault {
    fn from(malformed: crate::codec::Malformed) -> Self {
        Fault::Damaged(malformed.0)
    }
}

/// sled asserts on some kinds of damage.
fn guarded<T>(work: impl FnOnce() -> Result<T, Fault>) -> Result<T, Fault> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or(Err(Fault::Panicked))
}

/// Where the database is in a data directory.
pub fn path(dir: &Path) -> PathBuf {
    dir.join("state")
}

/// Throws the copy away.
pub fn discard(path: &Path) -> Result<(), Fault> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}

/// The state that was saved last; `None` when there is none.
pub fn load(path: &Path, cache_bytes: u64) -> Result<Option<State>, Fault> {
    if !path.try_exists()? {
        return Ok(None);
    }
    guarded(|| Copy::open(path, cache_bytes)?.load())
}

/// Brings the copy to `state`, writing only what differs. After an error it must be discarded. It ends early, with
/// nothing spoilt, when `stop` is set.
pub fn save(path: &Path, cache_bytes: u64, state: &State, stop: &AtomicBool) -> Result<(), Fault> {
    let changes = state.mvcc.changes().iter();
    let mut encoded = changes.map(|(place, change)| Ok(image::encode_change(*place, change).into()));
    save_changes(path, cache_bytes, state, &mut encoded, stop)
}

/// As [`save`], for a state whose encoded changes come from `changes`, in order. An error of theirs is returned as
/// [`Fault::Source`], and the copy still loads as its previous state.
pub fn save_changes(
    path: &Path,
    cache_bytes: u64,
    state: &State,
    changes: &mut dyn Iterator<Item = Result<Bytes, Error>>,
    stop: &AtomicBool,
) -> Result<(), Fault> {
    match guarded(|| Copy::open(path, cache_bytes)?.save(state, changes, stop)) {
        Err(Fault::Stopped) => Ok(()),
        other => other,
    }
}

/// One of sled's entries, without its value. A save keeps one for each that was compacted since the last save.
struct Piece {
    place: Place,
    number: u16,
    weight: u64,
    bytes: u32,
}

struct Copy {
    db: Db,
    batch: Batch,
    batch_bytes: usize,
    /// The pieces that the batch inserts.
    inserted: Vec<[u8; 15]>,
    /// Over everything that the database has with the batch.
    sum: u64,
}

impl Copy {
    /// sled's threads may give its file back a little after its handle is dropped. No other process has it: the store's
    /// own lock is held.
    fn open(path: &Path, cache_bytes: u64) -> Result<Copy, Fault> {
        std::fs::create_dir_all(path)?;
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o700))?;
        let config = sled::Config::new().path(path).cache_capacity(cache_bytes).flush_every_ms(None);
        let mut tries = 0;
        let db = loop {
            match config.open() {
                Err(sled::Error::Io(error)) if error.to_string().contains("acquire lock") && tries < LOCK_TRIES => {
                    tries += 1;
                    std::thread::sleep(LOCK_AGAIN);
                }
                other => break other?,
            }
        };
        Ok(Copy { db, batch: Batch::default(), batch_bytes: 0, inserted: Vec::new(), sum: 0 })
    }

    fn load(self) -> Result<Option<State>, Fault> {
        let Some(described) = self.db.get(DESCRIPTION)? else { return Ok(None) };
        let (crc, description) = described.split_at_checked(4).ok_or(Fault::Damaged("description is truncated"))?;
        if crc32fast::hash(description).to_le_bytes() != crc {
            return Err(Fault::Damaged("description checksum mismatch"));
        }
        let mut state = image::decode_description(Bytes::copy_from_slice(description))?;
        let revision = state.mvcc.revision();
        let mut sum = 0u64;
        let mut whole: Option<(Place, Vec<u8>)> = None;
        for item in self.db.scan_prefix([CHANGE]) {
            let (key, value) = item?;
            sum = sum.wrapping_add(weight(&key, &value));
            let (place, piece) = place_of(&key)?;
            match &mut whole {
                _ if place.0 > revision => {}
                Some((current, bytes)) if *current == place && piece > 0 => bytes.extend_from_slice(&value),
                _ if piece > 0 => return Err(Fault::Damaged("first piece of a change is missing")),
                _ => restore(&mut state, whole.replace((place, value.to_vec())))?,
            }
        }
        restore(&mut state, whole)?;
        if self.stored_sum()? != sum {
            return Err(Fault::Damaged("checksum mismatch of the changes"));
        }
        state.attach_all();
        Ok(Some(state))
    }

    fn stored_sum(&self) -> Result<u64, Fault> {
        let Some(stored) = self.db.get(SUM)? else { return Ok(0) };
        let bytes = <[u8; 8]>::try_from(&stored[..]).map_err(|_| Fault::Damaged("sum is truncated"))?;
        Ok(u64::from_le_bytes(bytes))
    }

    fn save(
        mut self,
        state: &State,
        changes: &mut dyn Iterator<Item = Result<Bytes, Error>>,
        stop: &AtomicBool,
    ) -> Result<(), Fault> {
        self.sum = self.stored_sum()?;
        let (mut stored, mut surplus) = (self.pieces().peekable(), Vec::new());
        for encoded in changes {
            let encoded = encoded.map_err(Fault::Source)?;
            let (place, mut is_stored) = (image::decode_place(&mut Reader::new(encoded.clone()))?, false);
            while let Some(piece) = stored.next_if(|piece| piece.as_ref().map_or(true, |piece| piece.place <= place)) {
                match piece? {
                    // A place's content never changes.
                    piece if piece.place == place => is_stored = true,
                    piece => surplus.push(piece),
                }
            }
            if is_stored {
                continue;
            }
            for (number, piece) in encoded.chunks(PIECE).enumerate() {
                let key = key_of(place, number as u16);
                self.sum = self.sum.wrapping_add(weight(&key, piece));
                self.batch.insert(&key, piece);
                self.inserted.push(key);
            }
            self.grow(encoded.len(), stop)?;
        }
        for piece in stored {
            surplus.push(piece?);
        }
        let description = image::encode_description(state);
        let mut checked = crc32fast::hash(&description).to_le_bytes().to_vec();
        checked.extend_from_slice(&description);
        self.batch.insert(DESCRIPTION, checked);
        self.commit()?;
        for piece in surplus {
            self.sum = self.sum.wrapping_sub(piece.weight);
            self.batch.remove(&key_of(piece.place, piece.number));
            self.grow(piece.bytes as usize, stop)?;
        }
        self.commit()?;
        self.db.flush()?;
        Ok(())
    }

    /// The pieces of all changes, in order.
    fn pieces(&self) -> impl Iterator<Item = Result<Piece, Fault>> + use<> {
        let db = self.db.clone();
        self.db.scan_prefix([CHANGE]).map(move |item| {
            let (key, value) = item?;
            evict(&db, &key)?;
            let (place, number) = place_of(&key)?;
            Ok(Piece { place, number, weight: weight(&key, &value), bytes: (key.len() + value.len()) as u32 })
        })
    }

    fn grow(&mut self, bytes: usize, stop: &AtomicBool) -> Result<(), Fault> {
        self.batch_bytes += bytes;
        if self.batch_bytes <= BATCH {
            return Ok(());
        }
        if stop.load(Ordering::Relaxed) { Err(Fault::Stopped) } else { self.commit() }
    }

    fn commit(&mut self) -> Result<(), Fault> {
        let mut batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        batch.insert(SUM, &self.sum.to_le_bytes());
        self.db.apply_batch(batch)?;
        self.inserted.drain(..).try_for_each(|key| evict(&self.db, &key))
    }
}

/// Reads a key that was just used a few more times. sled evicts pages only after 64 accesses to one of its 256 cache
/// shards, so without these reads it would keep up to 16,000 pages, whatever its cache size.
fn evict(db: &Db, key: &[u8]) -> Result<(), Fault> {
    for _ in 0..EXTRA_READS {
        db.contains_key(key)?;
    }
    Ok(())
}

fn restore(state: &mut State, whole: Option<(Place, Vec<u8>)>) -> Result<(), Fault> {
    let Some((place, bytes)) = whole else { return Ok(()) };
    let (inside, change) = image::decode_change(bytes.into())?;
    if inside != place {
        return Err(Fault::Damaged("change is under the wrong key"));
    }
    state.mvcc.restore(place, change);
    Ok(())
}

fn key_of((revision, sub): Place, piece: u16) -> [u8; 15] {
    let mut key = [CHANGE; 15];
    key[1..9].copy_from_slice(&revision.to_be_bytes());
    key[9..13].copy_from_slice(&sub.to_be_bytes());
    key[13..].copy_from_slice(&piece.to_be_bytes());
    key
}

fn place_of(key: &IVec) -> Result<(Place, u16), Fault> {
    let key = <[u8; 15]>::try_from(&key[..]).map_err(|_| Fault::Damaged("key of a change"))?;
    let revision = i64::from_be_bytes([key[1], key[2], key[3], key[4], key[5], key[6], key[7], key[8]]);
    let sub = u32::from_be_bytes([key[9], key[10], key[11], key[12]]);
    Ok(((revision, sub), u16::from_be_bytes([key[13], key[14]])))
}

/// What an entry adds to the sum.
fn weight(key: &[u8], value: &[u8]) -> u64 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(key);
    crc.update(value);
    u64::from(crc.finalize()).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1
}

#[cfg(test)]
mod tests;
