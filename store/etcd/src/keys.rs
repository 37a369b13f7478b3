//! Keys with their values between the store's types and the wire's.

use bytes::Bytes;
use store::core::change::Change;
use store::core::mvcc::Place;

use crate::proto;

impl From<store::KeyValue> for proto::KeyValue {
    fn from(kv: store::KeyValue) -> Self {
        let store::KeyValue { key, value, create_revision, mod_revision, version, lease } = kv;
        proto::KeyValue { key, value, create_revision, mod_revision, version, lease }
    }
}

impl From<proto::KeyValue> for store::KeyValue {
    fn from(kv: proto::KeyValue) -> Self {
        let proto::KeyValue { key, value, create_revision, mod_revision, version, lease } = kv;
        store::KeyValue { key, value, create_revision, mod_revision, version, lease }
    }
}

/// A deletion has only its key and revision.
pub fn deleted(key: Bytes, mod_revision: i64) -> proto::KeyValue {
    proto::KeyValue { key, mod_revision, ..Default::default() }
}

/// A change as etcd's file has it, where a deletion has nothing but its key.
pub fn stored(change: &Change) -> proto::KeyValue {
    if change.deleted { deleted(Bytes::copy_from_slice(&change.key), 0) } else { change.kv().into() }
}

/// A change's place in history as etcd's file has it, and marks deletions in it.
pub fn place((revision, sub): Place, is_deletion: bool) -> Vec<u8> {
    let mut key = Vec::with_capacity(18);
    key.extend_from_slice(&revision.to_be_bytes());
    key.push(b'_');
    key.extend_from_slice(&i64::from(sub).to_be_bytes());
    key.extend(is_deletion.then_some(b't'));
    key
}

/// The place that stands in these bytes, and whether it is a deletion's.
pub fn read_place(key: &[u8]) -> Option<(Place, bool)> {
    let (revision, rest) = key.split_first_chunk()?;
    let (sub, mark) = rest.strip_prefix(b"_")?.split_first_chunk()?;
    let sub = u32::try_from(i64::from_be_bytes(*sub)).ok()?;
    matches!(mark, b"" | b"t").then_some(((i64::from_be_bytes(*revision), sub), !mark.is_empty()))
}

/// A header that says nothing.
pub const NO_HEADER: proto::ResponseHeader =
    proto::ResponseHeader { cluster_id: 0, member_id: 0, revision: 0, raft_term: 0 };
