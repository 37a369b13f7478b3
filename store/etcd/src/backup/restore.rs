//! The state that a file of etcd's has.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use sha2::{Digest as _, Sha256};
use store::core::change::Change;
use store::core::mvcc::Mvcc;
use store::core::state::{Lease, State};

use super::auth;
use super::read::{Malformed, Reader, malformed};
use crate::keys::read_place;
use crate::proto::{KeyValue, StoredLease};

/// Length of the checksum with which a saved snapshot ends, and what the length of a file without one is a multiple of.
pub const HASH: usize = 32;
const SECTOR: usize = 512;

/// Revisions and versions beyond this are nobody's: there must be room for those to come.
const LARGEST: i64 = i64::MAX / 2;

/// The state in a saved snapshot, or, with `without_hash`, in a copy of a member's own file.
pub fn state(file: Bytes, without_hash: bool) -> Result<State, Malformed> {
    let reader = Reader::open(if without_hash { file } else { checked(file)? })?;
    let mut compacted = 0;
    reader.each("meta", |key, value| {
        if key == "finishedCompactRev" || key == "scheduledCompactRev" {
            compacted = compacted.max(revision(&value)?);
        }
        Ok(())
    })?;
    let auth = Arc::new(auth::read(&reader)?);
    let mut state = State { mvcc: history(&reader, compacted)?, auth, ..State::default() };
    reader.each("lease", |_, value| {
        let StoredLease { id, ttl, remaining_ttl } = StoredLease::decode(value).map_err(malformed("invalid lease"))?;
        state.leases.insert(id, Lease { ttl, remaining: remaining_ttl });
        Ok(())
    })?;
    state.attach_all();
    Ok(state)
}

/// The file without its checksum, if that is right.
fn checked(file: Bytes) -> Result<Bytes, Malformed> {
    if file.len() % SECTOR != HASH {
        return Err(Malformed("the checksum is missing"));
    }
    let (content, hash) = (file.slice(..file.len() - HASH), file.slice(file.len() - HASH..));
    if Sha256::digest(&content)[..] == hash { Ok(content) } else { Err(Malformed("checksum mismatch")) }
}

fn revision(key: &[u8]) -> Result<i64, Malformed> {
    let place = read_place(key).filter(|((revision, _), _)| (0..LARGEST).contains(revision));
    place.map(|((revision, _), _)| revision).ok_or(Malformed("invalid revision"))
}

fn history(reader: &Reader, compacted: i64) -> Result<Mvcc, Malformed> {
    let mut newest = compacted.max(1);
    reader.each("key", |key, _| {
        newest = newest.max(revision(&key)?);
        Ok(())
    })?;
    let (mut mvcc, mut before) = (Mvcc::restoring(newest, compacted), (0, 0));
    reader.each("key", |key, value| {
        let (place, is_deletion) = read_place(&key).ok_or(Malformed("invalid revision"))?;
        if place <= before || place.0 > newest {
            return Err(Malformed("changes are not in order"));
        }
        before = place;
        let kv = KeyValue::decode(value).map_err(malformed("invalid change record"))?;
        if !(0..LARGEST).contains(&kv.version) {
            return Err(Malformed("invalid version"));
        }
        match kv.key.is_empty() {
            // It only makes the revision larger: `etcdutl snapshot restore --bump-revision`.
            true => {}
            false if is_deletion => mvcc.restore(place, Change::deletion(kv.key[..].into(), place.0)),
            false => mvcc.restore(place, Change::put(KeyValue { mod_revision: place.0, ..kv }.into())),
        }
        Ok(())
    })?;
    Ok(mvcc)
}
