//! A live change of a custom resource's schema: what a cache holds is read from the store anew, by the forms of today.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::entry::Cached;
use super::feed::{Caches, FeedError};
use super::{JoinedList, ResourceCache};

/// How many objects are put in place at a time; readers and the feed get their turn between.
const TOGETHER: usize = 256;

impl Caches {
    /// Reads all objects of a resource anew. Takes time in proportion to their number, and holds up nobody.
    ///
    /// # Errors
    /// The store cannot be read; some objects may have the new form already.
    pub async fn reread(&self, cache: &ResourceCache) -> Result<(), FeedError> {
        let read = self.read_at(cache, self.progress.applied()).await?;
        let objects: Vec<Arc<Cached>> = read.objects.values().cloned().collect();
        objects.chunks(TOGETHER).for_each(|some| cache.replace(some));
        Ok(())
    }
}

impl ResourceCache {
    /// Puts objects in place that were written neither meanwhile nor since they were read.
    fn replace(&self, read: &[Arc<Cached>]) {
        let mut current = self.current.write();
        for new in read {
            let held = current.objects.get(&new.key).filter(|held| held.revision == new.revision);
            if held.is_some_and(|held| held.wire.to_bytes() != new.wire.to_bytes() || held.facts != new.facts) {
                current.objects.insert(new.key.clone(), new.clone());
            }
        }
        *self.joined.lock() = JoinedList { barred: current.changed, ..JoinedList::default() };
    }

    /// Begins a new era: watches of earlier rows end, and who comes back gets what happened before by the forms of
    /// today.
    pub fn turn(&self) {
        self.era.fetch_add(1, Ordering::AcqRel);
        self.ring.lock().forget();
    }
}
