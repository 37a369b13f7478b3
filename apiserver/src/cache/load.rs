//! Reads the store in pages: to fill the caches, and to list a resource at a past revision.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use store::{RangeRequest, RangeResponse};

use super::feed::{Caches, FeedError, ROOT, failed, find};
use super::{Objects, ResourceCache, Snapshot, Unreadable};

/// How many revisions of history a starting server replays, so that watchers of its predecessor resume.
const HISTORY: i64 = 4000;

/// And this many more for each node. Its watches resume from a bookmark of up to a minute before the outage, and this
/// covers the Lease renewals of more than two minutes. Otherwise each watch would read the store's history by itself.
const HISTORY_PER_NODE: i64 = 15;
const NODES: &str = "/registry/minions/";

/// The number of keys in a page.
const PAGE: i64 = 2000;

/// The maximum number of reloads during startup, after a compaction removed the revision that was being read.
pub const MAX_RELOADS: u32 = 4;

/// What the store holds of one resource.
struct Loaded<'a> {
    cache: &'a ResourceCache,
    objects: Objects,
    unreadable: Vec<Unreadable>,
}

impl<'a> Loaded<'a> {
    fn empty(cache: &'a ResourceCache) -> Self {
        Self { cache, objects: Objects::new(), unreadable: Vec::new() }
    }
}

impl Caches {
    /// The revision from which history is replayed: a little before `now`, as far as the store still has it.
    pub(super) async fn base_revision(&self, now: i64) -> Result<i64, FeedError> {
        let (start, end) = (Bytes::from_static(NODES.as_bytes()), prefix_end(NODES).into());
        let nodes = self.kv.range(RangeRequest { start, end, count_only: true, ..RangeRequest::default() }).await;
        let revision = (now - HISTORY - HISTORY_PER_NODE * nodes.map_err(failed("count the nodes"))?.count).max(1);
        let start = Bytes::from_static(ROOT.as_bytes());
        let request = RangeRequest { start, limit: 1, count_only: true, revision, ..RangeRequest::default() };
        match self.kv.range(request).await {
            Ok(_) => Ok(revision),
            Err(store::Error::Compacted { compact_revision }) if compact_revision > 0 => Ok(compact_revision),
            Err(store::Error::Compacted { .. } | store::Error::FutureRevision) => Ok(now),
            Err(source) => Err(failed("find the oldest revision")(source)),
        }
    }

    /// Fills all caches at `revision`, or at a newer one after a compaction. Returns the revision that they hold.
    pub(super) async fn load_at_start(&self, mut revision: i64) -> Result<i64, FeedError> {
        let mut reloads = 0;
        while let Err(error) = self.load_all(revision).await {
            if !error.is_compacted() || reloads == MAX_RELOADS {
                return Err(error);
            }
            tracing::info!(revision, "the store was compacted while the caches were loading; reloading");
            reloads += 1;
            // The newest revision is kept longest.
            revision = self.store_revision().await.map_err(failed("read the store's revision"))?;
        }
        Ok(revision)
    }

    /// Replaces the content of all caches by the store's at `revision`. A failed read changes nothing.
    ///
    /// Observers are notified only after the last page. Otherwise a failed read would leave them with objects that are
    /// in no cache, and the next read could not report their deletion.
    pub(super) async fn load_all(&self, revision: i64) -> Result<(), FeedError> {
        let by_prefix = self.all();
        let mut loaded: BTreeMap<&str, Loaded<'_>> = BTreeMap::new();
        self.for_each_page(ROOT, revision, |page| {
            for kv in &page.kvs {
                let Some((cache, _)) = find(&by_prefix, &kv.key) else { continue };
                let entry = loaded.entry(&cache.key_prefix).or_insert_with(|| Loaded::empty(cache));
                match self.cached(cache, kv) {
                    Some(cached) => {
                        entry.objects.insert(cached.key.clone(), cache.for_map(&*self.kv, kv, Arc::new(cached)));
                    }
                    None => entry.unreadable.extend(self.unreadable(cache, kv)),
                }
            }
        })
        .await?;
        for Loaded { cache, objects, .. } in loaded.values() {
            for cached in objects.values() {
                self.observe(cache, cached, false);
                tokio::task::consume_budget().await;
            }
        }
        for cache in by_prefix.values() {
            let Loaded { objects, unreadable, .. } =
                loaded.remove(&*cache.key_prefix).unwrap_or_else(|| Loaded::empty(cache));
            // No event has reported what was deleted while the store could not be watched.
            let before = cache.snapshot(revision).objects;
            let deleted = before.iter().filter(|(key, _)| !objects.contains_key(*key));
            deleted.for_each(|(_, cached)| self.observe(cache, cached, true));
            cache.unreadable.replace(unreadable);
            cache.reset(objects, revision);
        }
        Ok(())
    }

    /// The state of a resource at a past revision, read from the store's history.
    pub async fn read_at(&self, cache: &ResourceCache, revision: i64) -> Result<Snapshot, FeedError> {
        let mut objects = Objects::new();
        self.for_each_page(&cache.key_prefix, revision, |page| {
            for cached in page.kvs.iter().filter_map(|kv| self.cached(cache, kv)) {
                objects.insert(cached.key.clone(), Arc::new(cached));
            }
        })
        .await?;
        Ok(Snapshot { revision, changed: revision, objects })
    }

    /// At most `limit` stored pairs from `start` on whose keys begin with `prefix`, as they were at a revision.
    pub async fn within(
        &self,
        start: Bytes,
        prefix: &str,
        revision: i64,
        limit: usize,
    ) -> Result<RangeResponse, FeedError> {
        let limit = i64::try_from(limit).unwrap_or(PAGE).min(PAGE);
        let end = prefix_end(prefix).into();
        let request = RangeRequest { start, end, limit, revision, ..RangeRequest::default() };
        self.kv.range(request).await.map_err(failed("read the registry"))
    }

    /// Passes the pairs whose keys begin with `prefix` to `visit`, so that only one page is in memory at a time.
    async fn for_each_page(
        &self,
        prefix: &str,
        revision: i64,
        mut visit: impl FnMut(&RangeResponse),
    ) -> Result<(), FeedError> {
        let (start, end) = (prefix.to_owned().into(), prefix_end(prefix).into());
        let mut request = RangeRequest { start, end, limit: PAGE, revision, ..RangeRequest::default() };
        loop {
            let page = self.kv.page(request.clone()).await.map_err(failed("read the registry"))?;
            visit(&page);
            match page.kvs.last() {
                Some(last) if page.more => request.start = successor(&last.key),
                _ => return Ok(()),
            }
        }
    }
}

/// The first key after `key`.
pub fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// The key after all keys that begin with `prefix`, which ends with a slash.
fn prefix_end(prefix: &str) -> String {
    format!("{}0", prefix.trim_end_matches('/'))
}
