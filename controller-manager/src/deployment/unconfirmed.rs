//! Pure: the writes to a Deployment's ReplicaSets that the cache may not show yet.
//!
//! A plan made without them would use the same surge or the same spare Pods twice.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::ReplicaSet;
use kube::ResourceExt;

/// The resource version that the cache must reach, by name. It is `None` while a request's outcome is unknown.
#[derive(Default)]
pub struct Unconfirmed(BTreeMap<String, Option<u64>>);

impl Unconfirmed {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Call this before a request, since one that fails may still have been committed.
    pub fn sending(&mut self, set: &ReplicaSet) {
        self.0.insert(set.name_any(), None);
    }

    /// Takes the API server's response to a write.
    pub fn stored(&mut self, set: &ReplicaSet) {
        self.0.insert(set.name_any(), version(set));
    }

    /// Forgets the writes that the cache shows. Returns the names of the sets to read from the API server.
    pub fn stale(&mut self, cached: impl Fn(&str) -> Option<Arc<ReplicaSet>>) -> Vec<String> {
        self.0.retain(|name, written| written.is_none() || cached(name).and_then(|set| version(&set)) < *written);
        self.0.keys().cloned().collect()
    }

    /// Puts what the API server has under this name in place of the cached set.
    pub fn replace(&mut self, sets: &mut Vec<Arc<ReplicaSet>>, name: &str, live: Option<Arc<ReplicaSet>>) {
        let cached = sets.iter().position(|set| set.metadata.name.as_deref() == Some(name));
        let cached = cached.map(|index| sets.swap_remove(index));
        match &live {
            Some(live) => self.stored(live),
            None if cached.is_none() => drop(self.0.remove(name)),
            None => {}
        }
        sets.extend(live);
    }
}

fn version(set: &ReplicaSet) -> Option<u64> {
    set.metadata.resource_version.as_ref()?.parse().ok()
}
