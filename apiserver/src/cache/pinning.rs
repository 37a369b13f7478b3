//! Leaves the bytes of Events in the embedded store's files, since a copy would be a third of a large cluster's memory.
//!
//! Only the map of current objects has pinned entries. The ring outlives compactions, so its entries would keep the
//! store's old files.

use std::sync::Arc;

use store::{KeyValue, Kv};

use super::{Cached, ResourceCache};
use crate::storage;

impl ResourceCache {
    /// The entry for the map of current objects. `stored` is the pair that `entry` was made from.
    pub(super) fn for_map(&self, store: &dyn Kv, stored: &KeyValue, entry: Arc<Cached>) -> Arc<Cached> {
        // Other values are decrypted or converted on their way into the cache.
        let is_verbatim = || !entry.is_stale && storage::layout(&stored.value) == Some(entry.layout());
        let value = (self.holds_events() && is_verbatim()).then(|| store.pin(&stored.key, stored.mod_revision));
        value.flatten().map_or_else(|| entry.clone(), |value| Arc::new(entry.pinned(value)))
    }

    /// The current object, as an event's previous state.
    pub(super) fn for_ring(&self, key: &str) -> Option<Arc<Cached>> {
        let entry = self.get(key)?;
        Some(if entry.is_pinned() { Arc::new(entry.unpinned(&self.resource())) } else { entry })
    }
}
