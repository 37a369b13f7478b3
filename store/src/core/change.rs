//! One retained change of one key. Its value may move: from the log's file to that of a snapshot, and the log can go.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::kv::KeyValue;

/// One allocation for all versions of a key and all maps that name it. Half as wide as `Bytes`, and without its second
/// allocation: a fifth of what a key takes.
pub type Key = Arc<[u8]>;

/// What one operation did to one key. Immutable but for where the value's bytes are.
pub struct Change {
    pub key: Key,
    value: Mutex<Bytes>,
    pub create_revision: i64,
    /// The revision of the change, of a deletion too.
    pub mod_revision: i64,
    pub version: i64,
    pub lease: i64,
    pub deleted: bool,
}

impl Change {
    pub fn put(kv: KeyValue) -> Self {
        Change::of(Key::from(&kv.key[..]), kv)
    }

    /// With this key in the place of `kv`'s.
    pub fn of(key: Key, kv: KeyValue) -> Self {
        let KeyValue { key: _, value, create_revision, mod_revision, version, lease } = kv;
        Change { key, value: Mutex::new(value), create_revision, mod_revision, version, lease, deleted: false }
    }

    pub fn deletion(key: Key, mod_revision: i64) -> Self {
        let value = Mutex::default();
        Change { key, value, create_revision: 0, mod_revision, version: 0, lease: 0, deleted: true }
    }

    /// For a deletion: the key, and the deletion's revision as `mod_revision`.
    pub fn kv(&self) -> KeyValue {
        KeyValue { value: self.value(), ..self.without_value() }
    }

    pub fn without_value(&self) -> KeyValue {
        KeyValue {
            key: Bytes::copy_from_slice(&self.key),
            value: Bytes::new(),
            create_revision: self.create_revision,
            mod_revision: self.mod_revision,
            version: self.version,
            lease: self.lease,
        }
    }

    pub fn value(&self) -> Bytes {
        self.value.lock().clone()
    }

    /// Length of key and value.
    pub fn length(&self) -> usize {
        self.key.len() + self.value.lock().len()
    }

    /// The same value lies elsewhere now.
    pub fn moved(&self, value: Bytes) {
        debug_assert_eq!(*self.value.lock(), value, "a value that moves stays what it was");
        // What was there before may be the last of a whole file: its end is not for those who wait for the lock.
        let before = std::mem::replace(&mut *self.value.lock(), value);
        drop(before);
    }
}

impl PartialEq for Change {
    fn eq(&self, other: &Self) -> bool {
        (self.kv(), self.deleted) == (other.kv(), other.deleted)
    }
}

impl fmt::Debug for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Change").field("kv", &self.kv()).field("deleted", &self.deleted).finish()
    }
}
