//! What is written along with an object, in one transaction: other keys that it takes or gives up.

use bytes::Bytes;
use store::{Compare, CompareResult, CompareTarget, Op, OpResponse, PutRequest, RangeRequest, TxnRequest, TxnResponse};

use super::commit::{Prepared, compare};
use crate::server::Shared;

/// So many other keys a write can have: etcd takes 128 operations in a transaction, and some are for quotas.
const MOST: usize = 100;

/// The other keys of a write. Almost all writes have none, and then it costs nothing.
#[derive(Default)]
pub struct Along {
    /// The revisions of these keys' last writes, without which nothing is written; 0 for a key that is not there.
    expected: Vec<(Bytes, i64)>,
    unchanged: Option<Unchanged>,
    objects: Vec<Prepared>,
    writes: Vec<Op>,
    /// Those that were written otherwise when the transaction failed.
    overtaken: Vec<(Bytes, i64)>,
}

/// A range of keys, as in [`RangeRequest`], none of which may have been written after `revision`.
pub struct Unchanged {
    pub start: Bytes,
    pub end: Bytes,
    pub revision: i64,
}

impl Along {
    /// Makes the write depend on one range. If it has changed, [`Self::overtaken`] has the range's start.
    pub fn expect_unchanged(&mut self, range: Unchanged) {
        self.unchanged = Some(range);
    }

    /// Writes an empty value to a key, whatever its revision is.
    pub fn touch(&mut self, key: Bytes) {
        self.writes.push(Op::Put(PutRequest { key, ..PutRequest::default() }));
    }

    /// The whole is written only if a key's last write was at `revision`; 0 expects no key.
    pub fn expect(&mut self, key: Bytes, revision: i64) {
        self.expected.push((key, revision));
    }

    /// Writes an object over what was written at `revision`.
    pub fn put_object(&mut self, object: Prepared, revision: i64) {
        self.expect(object.key.clone(), revision);
        self.objects.push(object);
    }

    /// Writes a key that is no object's over what was written at `revision`.
    pub fn put(&mut self, key: Bytes, value: Bytes, revision: i64) {
        self.expect(key.clone(), revision);
        self.writes.push(Op::Put(PutRequest { key, value, ..PutRequest::default() }));
    }

    /// Deletes a key, if it is there.
    pub fn delete(&mut self, key: Bytes) {
        self.writes.push(Op::Delete { start: key, end: Bytes::new(), prev_kv: false });
    }

    /// Whether one more key can be written.
    pub fn has_room(&self) -> bool {
        self.objects.len() + self.writes.len() < MOST
    }

    /// The keys because of which nothing was written, with the revisions of their last writes.
    pub fn overtaken(&self) -> &[(Bytes, i64)] {
        &self.overtaken
    }

    pub(super) fn is_empty(&self) -> bool {
        self.expected.is_empty() && self.unchanged.is_none() && self.writes.is_empty()
    }

    /// Adds all to the transaction that writes the object. When that fails, it tells of these keys behind what it tells
    /// already.
    pub(super) fn join(&self, txn: &mut TxnRequest) {
        txn.compare.extend(self.expected.iter().map(|(key, revision)| compare(key, *revision)));
        txn.success.extend(self.objects.iter().map(|object| object.put(0)));
        txn.success.extend(self.writes.iter().cloned());
        txn.failure.extend(self.expected.iter().map(|(key, _)| look(key)));
        if let Some(Unchanged { start, end, revision }) = &self.unchanged {
            let (result, target) = (CompareResult::Less, CompareTarget::ModRevision(revision + 1));
            txn.compare.push(Compare { key: start.clone(), end: end.clone(), result, target });
            let (start, end) = (start.clone(), end.clone());
            txn.failure.push(Op::Range(RangeRequest { start, end, keys_only: true, ..RangeRequest::default() }));
        }
    }

    /// Whether the transaction failed because of one of these keys: `told` is what it told of them.
    pub(super) fn is_overtaken(&mut self, told: &[OpResponse]) -> bool {
        let found = self.expected.iter().zip(told).map(|((key, expected), told)| (key, *expected, revision(told)));
        let others = found.filter(|(_, expected, found)| expected != found);
        self.overtaken = others.map(|(key, _, found)| (key.clone(), found)).collect();
        if let Some((range, told)) = self.unchanged.as_ref().zip(told.get(self.expected.len()))
            && revision(told) > range.revision
        {
            self.overtaken.push((range.start.clone(), revision(told)));
        }
        !self.overtaken.is_empty()
    }

    /// Forgets what was left for the feed: nothing of it is written after all.
    pub(super) fn give_up(&self, server: &Shared) {
        self.objects.iter().for_each(|object| object.give_up(server));
    }
}

/// Tells when a key was written last.
pub(super) fn look(key: &Bytes) -> Op {
    Op::Range(RangeRequest { start: key.clone(), keys_only: true, ..RangeRequest::default() })
}

/// What [`look`] told: the revision of the last write, 0 when there is no key.
fn revision(told: &OpResponse) -> i64 {
    match told {
        OpResponse::Range(found) => found.kvs.iter().map(|kv| kv.mod_revision).max().unwrap_or(0),
        _ => 0,
    }
}

/// The object's own revision when its transaction failed, and what was told of the keys along with it.
pub(super) fn failed(done: &TxnResponse) -> (i64, &[OpResponse]) {
    done.responses.split_first().map_or((0, &[]), |(own, others)| (revision(own), others))
}
