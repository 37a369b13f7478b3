//! Stored objects that cannot be decrypted or decoded. They are not served, but their names are taken, so requests for
//! them must report the cause instead of NotFound.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;

/// One stored object that cannot be read.
#[derive(Clone, Debug)]
pub struct Unreadable {
    /// `namespace/name`, or `name` for a cluster-scoped resource.
    pub key: Arc<str>,
    /// The store's revision of its last write.
    pub revision: i64,
    /// Why it cannot be read. Contains nothing of the object's content.
    pub cause: String,
}

impl Unreadable {
    /// Empty for a cluster-scoped resource.
    pub fn namespace(&self) -> &str {
        self.key.split_once('/').map_or("", |(namespace, _)| namespace)
    }

    pub fn name(&self) -> &str {
        self.key.split_once('/').map_or(&self.key, |(_, name)| name)
    }
}

/// The unreadable objects of one resource. Normally empty.
#[derive(Default)]
pub struct UnreadableSet(RwLock<BTreeMap<Arc<str>, Unreadable>>);

impl UnreadableSet {
    pub fn get(&self, key: &str) -> Option<Unreadable> {
        self.0.read().get(key).cloned()
    }

    /// Those in a namespace, or all of them if `namespace` is empty.
    pub fn in_namespace(&self, namespace: &str) -> Vec<Unreadable> {
        let all = self.0.read();
        all.values().filter(|object| namespace.is_empty() || object.namespace() == namespace).cloned().collect()
    }

    pub(super) fn insert(&self, object: Unreadable) {
        self.0.write().insert(object.key.clone(), object);
    }

    pub(super) fn remove(&self, key: &str) {
        // Every write to the resource comes through here, so the usual case takes no write lock.
        if self.0.read().contains_key(key) {
            self.0.write().remove(key);
        }
    }

    pub(super) fn replace(&self, objects: Vec<Unreadable>) {
        *self.0.write() = objects.into_iter().map(|object| (object.key.clone(), object)).collect();
    }
}
