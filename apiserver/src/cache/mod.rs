//! The watch cache: per resource an ordered map of encoded objects and a ring of recent events, fed by one store watch.

pub mod audiences;
pub mod backlog;
mod by_label;
mod by_node;
pub mod content;
mod delta;
pub mod entry;
mod facts;
pub mod feed;
pub mod forms;
pub mod gap;
pub mod hints;
pub mod history;
mod lag;
pub mod load;
mod pinning;
pub mod progress;
pub mod reread;
pub mod ring;
pub mod snapshot;
pub mod topics;
pub mod unreadable;
pub mod view;
pub mod waiting;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use api::Resource;
use apiserver_auth::UserInfo;
use arc_swap::ArcSwap;
use bytes::Bytes;
use imbl::OrdMap;
use parking_lot::{Mutex, RwLock};

use by_label::ByLabel;
use by_node::ByNode;
use content::{Bases, Content};
pub use entry::Cached;
pub use facts::Facts;
pub use feed::{Caches, FeedError, Observer};
pub use forms::Forms;
pub use hints::Hint;
pub use load::successor;
pub use ring::{Change, FellOut, Joined, Ring, RingEvent};
pub use snapshot::Snapshot;
pub use unreadable::{Unreadable, UnreadableSet};
pub use view::View;
pub use waiting::Waiting;

/// Objects by `namespace/name`.
pub type Objects = OrdMap<Arc<str>, Arc<Cached>>;

/// How many bytes of events a resource remembers for watchers that resume or lag.
const RING_BYTES: usize = 4 << 20;

/// A resource with many objects changes faster and has more watchers, so its ring grows by this much per object, up
/// to [`LARGEST_RING_BYTES`]. Events are many but have few watchers, so theirs does not.
const RING_BYTES_PER_OBJECT: usize = 256;
const LARGEST_RING_BYTES: usize = 32 << 20;

/// The cache of one resource in its stored form, shared by all its served versions.
pub struct ResourceCache {
    /// The resource's part of the storage key, `/registry/{prefix}/`.
    pub key_prefix: String,
    pub namespaced: bool,
    /// Objects that are in the store but cannot be served.
    pub unreadable: UnreadableSet,
    pub audiences: audiences::Audiences,
    /// Delta bases for JSON.
    json_bases: Bases,
    /// Delta bases for protobuf messages.
    message_bases: Bases,
    /// The index of `spec.nodeName` among the selectable fields.
    node_field: Option<usize>,
    forms: ArcSwap<Forms>,
    /// Counts changes of what is served of the resource: watches of earlier rows end.
    era: AtomicU64,
    /// Whether nothing is served of it any more: watches end when they have sent all.
    closed: AtomicBool,
    current: RwLock<Current>,
    ring: Mutex<Ring>,
    waiting: Arc<Waiting>,
    /// Apart from the others, because thousands of nodes are woken seldom, which must not delay the controllers.
    waiting_nodes: Arc<Waiting>,
    snapshots: Mutex<snapshot::Kept>,
    joined: Mutex<JoinedList>,
    /// Changes that the store told of.
    received: AtomicU64,
}

/// The items of the last whole list, joined, while nothing changes: many clients that list the same share them.
#[derive(Default)]
struct JoinedList {
    namespace: String,
    changed: i64,
    /// Made when the list is asked for a second time.
    items: Option<Bytes>,
    /// Asked for since [`ResourceCache::rest`] looked.
    used: bool,
    /// The `changed` of lists that are not joined: objects were read anew without a change in the store.
    barred: i64,
}

struct Current {
    objects: Objects,
    by_node: ByNode,
    /// Lists extend it, under the read lock of the whole.
    by_label: Mutex<ByLabel>,
    /// Revision of the newest change of this resource.
    changed: i64,
}

impl Current {
    fn new(objects: Objects, node_field: Option<usize>, changed: i64) -> Self {
        Self { by_node: ByNode::new(node_field, &objects), by_label: Mutex::default(), objects, changed }
    }
}

impl ResourceCache {
    /// A cache holding `objects` as of `revision`.
    pub fn new(forms: Forms, objects: Objects, revision: i64) -> Self {
        let node_field = by_node::node_field(&forms.storage);
        Self {
            node_field,
            key_prefix: format!("/registry/{}/", forms.storage.storage_prefix),
            namespaced: forms.storage.namespaced,
            unreadable: UnreadableSet::default(),
            audiences: audiences::Audiences::default(),
            json_bases: Bases::default(),
            message_bases: Bases::default(),
            forms: ArcSwap::from_pointee(forms),
            era: AtomicU64::new(0),
            closed: AtomicBool::new(false),
            current: RwLock::new(Current::new(objects, node_field, revision)),
            ring: Mutex::new(Ring::new(revision, RING_BYTES)),
            waiting: Arc::default(),
            waiting_nodes: Waiting::of_nodes(),
            snapshots: Mutex::default(),
            joined: Mutex::default(),
            received: AtomicU64::new(0),
        }
    }

    /// The row in whose form objects are written.
    pub fn resource(&self) -> Arc<Resource> {
        self.forms.load().storage.clone()
    }

    /// The rows in whose form objects are stored.
    pub fn forms(&self) -> Arc<Forms> {
        self.forms.load_full()
    }

    /// Takes changed rows: what is written from now on is read by them.
    pub fn set_forms(&self, forms: Forms) {
        self.forms.store(Arc::new(forms));
    }

    /// Which rows of the resource are served; a row knows its own.
    pub fn era(&self) -> u64 {
        self.era.load(Ordering::Acquire)
    }

    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Ends the watches of a resource that is no longer served, each when it has sent all there was.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.wake_watchers();
    }

    /// Wakes every watcher, also those that wait only for their topic.
    pub fn wake_watchers(&self) {
        self.waiting.wake();
        self.waiting_nodes.wake();
        self.ring.lock().topics.wake_all();
    }

    /// The newest known state of one object; `key` is `namespace/name` or `name`.
    pub fn get(&self, key: &str) -> Option<Arc<Cached>> {
        self.current.read().objects.get(key).cloned()
    }

    /// Number of objects.
    pub fn len(&self) -> usize {
        self.current.read().objects.len()
    }

    /// How many changes the store has told of.
    pub fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Revision of the newest change.
    pub fn changed(&self) -> i64 {
        self.current.read().changed
    }

    /// All objects now. `applied` is the revision up to which the feed had been applied before the call.
    pub fn snapshot(&self, applied: i64) -> Snapshot {
        let current = self.current.read();
        let revision = applied.max(current.changed);
        Snapshot { revision, changed: current.changed, objects: current.objects.clone() }
    }

    /// Keeps a snapshot for the later pages of a list.
    pub fn keep(&self, snapshot: &Snapshot) {
        self.snapshots.lock().keep(snapshot);
    }

    /// Lets go of snapshots that nobody may ask for any more.
    pub fn forget_before(&self, revision: i64) {
        self.snapshots.lock().forget_before(revision);
    }

    /// A snapshot as of exactly `revision`, if it is the current one or was kept.
    pub fn snapshot_at(&self, revision: i64, applied: i64) -> Option<Snapshot> {
        let now = self.snapshot(applied);
        if now.changed <= revision && revision <= now.revision {
            return Some(Snapshot { revision, ..now });
        }
        self.snapshots.lock().at(revision)
    }

    /// The items of a whole list joined by commas, if the same list was asked for before; `make` joins them.
    pub fn joined(&self, namespace: &str, changed: i64, make: impl FnOnce() -> Bytes) -> Option<Bytes> {
        let mut joined = self.joined.lock();
        if joined.barred == changed {
            return None;
        }
        if joined.changed != changed || joined.namespace != namespace {
            *joined = JoinedList { namespace: namespace.to_owned(), changed, used: true, ..JoinedList::default() };
            return None;
        }
        Some(joined.items.get_or_insert_with(make).clone())
    }

    /// The items that [`Self::joined`] made, if they are those of this list.
    pub fn joined_items(&self, namespace: &str, changed: i64) -> Option<Bytes> {
        let mut joined = self.joined.lock();
        if joined.changed != changed || joined.namespace != namespace {
            return None;
        }
        joined.used = true;
        joined.items.clone()
    }

    /// Gives back what is kept for readers who have not come for some time; to be called now and then.
    pub fn rest(&self) {
        self.expire_events();
        self.current.read().by_label.lock().drop_unused();
        self.json_bases.clear();
        self.message_bases.clear();
        let mut joined = self.joined.lock();
        if !std::mem::take(&mut joined.used) {
            *joined = JoinedList { barred: joined.barred, ..JoinedList::default() };
        }
    }

    /// Drops old events, and moves the last ones to the backlog if no other has followed them.
    fn expire_events(&self) {
        let Some(quiet) = self.ring.lock().expire() else { return };
        // Compressing takes too long to hold the ring's lock.
        match backlog::Backlog::new(quiet.backlog.as_deref(), quiet.since, &quiet.events) {
            Ok(backlog) => self.ring.lock().replace_with_backlog(&quiet, backlog),
            Err(error) => tracing::warn!(resource = %self.key_prefix, %error, "failed to compress old watch events"),
        }
    }

    /// An object's protobuf message as the cache keeps it.
    pub fn share_message(&self, message: Bytes) -> Content {
        self.share(&self.message_bases, message)
    }

    fn share(&self, bases: &Bases, bytes: Bytes) -> Content {
        // A base can outlive its object, so Secrets are never used as bases.
        let is_encrypted = crate::quirks::SEALED.contains(&self.forms.load().storage.storage_prefix.as_str());
        if is_encrypted { Content::Whole(bytes) } else { bases.share(bytes) }
    }

    /// Whether these are Events, which can be most of a cluster's objects, and are seldom read.
    fn holds_events(&self) -> bool {
        self.key_prefix == "/registry/events/"
    }

    /// Runs `f` on the ring.
    pub fn with_ring<T>(&self, f: impl FnOnce(&mut Ring) -> T) -> T {
        f(&mut self.ring.lock())
    }

    /// Takes events of one revision in: first the ring, then the map, so that whoever sees an object in the map finds
    /// its event in the ring. `entry` gives what the map holds of an event's object.
    pub(crate) fn apply(&self, events: Vec<RingEvent>, entry: impl Fn(&RingEvent) -> Arc<Cached>) {
        self.received.fetch_add(events.len() as u64, Ordering::Relaxed);
        let outdated = events.iter().filter_map(|event| event.previous.as_ref()).map(|previous| previous.wire.len());
        self.snapshots.lock().outdate(outdated.sum());
        let changes: Vec<_> = events.iter().map(|e| (e.change, e.revision, entry(e))).collect();
        let growth = if self.holds_events() { 0 } else { self.len() * RING_BYTES_PER_OBJECT };
        let capacity = (RING_BYTES + growth).min(LARGEST_RING_BYTES);
        let mut subscribers = Vec::new();
        {
            let mut ring = self.ring.lock();
            ring.set_capacity(capacity);
            for event in events {
                let position = ring.end();
                ring.topics.publish(position, &event, self.node_field, &mut subscribers);
                ring.push(event);
            }
        }
        self.joined.lock().items = None;
        let mut current = self.current.write();
        for (change, revision, object) in changes {
            current.changed = revision;
            match change {
                Change::Deleted => {
                    let old = current.objects.remove(&*object.key);
                    current.by_node.update(old.as_deref(), None);
                    current.by_label.get_mut().update(old.as_deref(), None);
                }
                Change::Added | Change::Modified => {
                    let old = current.objects.insert(object.key.clone(), object.clone());
                    current.by_node.update(old.as_deref(), Some(&object));
                    current.by_label.get_mut().update(old.as_deref(), Some(&*object));
                }
            }
        }
        drop(current);
        subscribers.into_iter().for_each(std::task::Waker::wake);
    }

    /// Starts over from a full read of the store; watchers fall out of the ring.
    pub(crate) fn reset(&self, objects: Objects, revision: i64) {
        {
            let mut ring = self.ring.lock();
            let next = ring.end() + 1;
            *ring = Ring::starting_at(next, revision, RING_BYTES);
        }
        let current = Current::new(objects, self.node_field, revision);
        *self.current.write() = current;
        self.waiting.wake();
        self.waiting_nodes.wake();
    }

    /// The watchers that wait for the resource's next change, among which this user's belong.
    pub fn waiting(&self, user: &UserInfo) -> Arc<Waiting> {
        let is_node = user.node_name().is_some() || user.name == "system:kube-proxy";
        Arc::clone(if is_node { &self.waiting_nodes } else { &self.waiting })
    }
}
