//! How the applied state is encoded for snapshots and for sled: one description of everything but the keys, and one
//! piece per retained change.

use std::sync::Arc;

use bytes::Bytes;
use raft::eraftpb::ConfState;

use crate::codec::{Malformed, Reader, Writer};
use crate::core::auth::Auth;
use crate::core::change::Change;
use crate::core::cluster::Cluster;
use crate::core::mvcc::{Mvcc, Place};
use crate::core::state::{Lease, State};
use crate::kv::KeyValue;

/// What follows the first fields of a description: the part's tag, its length, its bytes. Format 1 has none.
const CLUSTER: u8 = 1;
const AUTH: u8 = 2;

/// Everything but the changes.
pub fn encode_description(state: &State) -> Vec<u8> {
    let mut writer = Writer::with_capacity(128 + state.leases.len() * 16);
    writer.varint(state.applied_index);
    writer.varint(state.applied_term);
    encode_members(&mut writer, &state.cluster.roles);
    writer.int(state.mvcc.revision());
    writer.int(state.mvcc.compacted());
    writer.varint(state.leases.len() as u64);
    for (id, lease) in &state.leases {
        writer.int(*id);
        writer.int(lease.ttl);
        writer.int(lease.remaining);
    }
    writer.u8(CLUSTER);
    writer.bytes(&state.cluster.encode());
    if *state.auth != Auth::default() {
        writer.u8(AUTH);
        writer.bytes(&state.auth.encode());
    }
    writer.finish()
}

/// A state without changes; they follow through [`Mvcc::restore`], then [`State::attach_all`].
pub fn decode_description(bytes: Bytes) -> Result<State, Malformed> {
    let mut reader = Reader::new(bytes);
    let (applied_index, applied_term) = (reader.varint()?, reader.varint()?);
    let roles = decode_members(&mut reader)?;
    let mvcc = Mvcc::restoring(reader.int()?, reader.int()?);
    let mut state = State { mvcc, applied_index, applied_term, ..Default::default() };
    for _ in 0..reader.count()? {
        let id = reader.int()?;
        state.leases.insert(id, Lease { ttl: reader.int()?, remaining: reader.int()? });
    }
    let mut cluster = Cluster { roles, ..Default::default() };
    while !reader.is_empty() {
        let (tag, part) = (reader.u8()?, reader.bytes()?);
        match tag {
            CLUSTER => cluster = Cluster::decode(part, cluster.roles)?,
            AUTH => state.auth = Arc::new(Auth::decode(part)?),
            _ => return Err(Malformed("description: unknown part")),
        }
    }
    state.cluster = Arc::new(cluster);
    Ok(state)
}

/// The value is what it ends with.
pub fn encode_change((revision, sub): Place, change: &Change) -> Vec<u8> {
    let value = change.value();
    let mut writer = Writer::with_capacity(change.key.len() + value.len() + 40);
    writer.int(revision);
    writer.varint(u64::from(sub));
    writer.u8(u8::from(change.deleted));
    writer.bytes(&change.key);
    if !change.deleted {
        writer.int(change.create_revision);
        writer.int(change.version);
        writer.int(change.lease);
        writer.bytes(&value);
    }
    writer.finish()
}

/// What an encoded change begins with.
pub fn decode_place(reader: &mut Reader) -> Result<Place, Malformed> {
    let revision = reader.int()?;
    Ok((revision, u32::try_from(reader.varint()?).map_err(|_| Malformed("change: number too large"))?))
}

/// The key is a copy, the value a slice of the input.
pub fn decode_change(bytes: Bytes) -> Result<(Place, Change), Malformed> {
    let mut reader = Reader::new(bytes);
    let (revision, sub) = decode_place(&mut reader)?;
    let deleted = reader.u8()? != 0;
    let key = reader.bytes()?;
    let change = if deleted {
        Change::deletion(key[..].into(), revision)
    } else {
        let (create_revision, version, lease) = (reader.int()?, reader.int()?, reader.int()?);
        let value = reader.bytes()?;
        Change::put(KeyValue { key, value, create_revision, mod_revision: revision, version, lease })
    };
    if reader.is_empty() { Ok(((revision, sub), change)) } else { Err(Malformed("change: too long")) }
}

pub fn encode_members(writer: &mut Writer, members: &ConfState) {
    for list in [&members.voters, &members.learners, &members.voters_outgoing, &members.learners_next] {
        writer.varint(list.len() as u64);
        list.iter().for_each(|id| writer.varint(*id));
    }
    writer.u8(u8::from(members.auto_leave));
}

pub fn decode_members(reader: &mut Reader) -> Result<ConfState, Malformed> {
    let mut list = || (0..reader.count()?).map(|_| reader.varint()).collect::<Result<Vec<u64>, Malformed>>();
    let (voters, learners, voters_outgoing, learners_next) = (list()?, list()?, list()?, list()?);
    let auto_leave = reader.u8()? != 0;
    Ok(ConfState { voters, learners, voters_outgoing, learners_next, auto_leave, ..Default::default() })
}
