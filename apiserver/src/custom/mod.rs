//! CustomResourceDefinitions, served: their rows come into the resource table and leave it while the server runs.
//!
//! One task follows the definitions. It decides who gets which names, makes the caches ready, exchanges the table, and
//! then says in each definition's status what it did: whoever reads that a resource is established can use it. Requests
//! keep the row with which they began. Several servers may do all this at once: they decide alike, and writes that
//! another was faster with are left.

mod cleanup;
mod follow;
mod known;
mod serving;
mod start;

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use api::{Gvr, Object, Resource, Status};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::cache::Observer;
use crate::rows::Row;
use crate::server::Shared;

pub use follow::follow;
pub use start::{Found, find};

const GROUP: &str = "apiextensions.k8s.io";
const PLURAL: &str = "customresourcedefinitions";

/// How long a request for an unknown resource waits for definitions that another server just established.
const PATIENCE: Duration = Duration::from_secs(3);

fn gvr() -> Gvr {
    Gvr::new(GROUP, "v1", PLURAL)
}

/// What the follower is told: definitions that changed, and instances that went.
#[derive(Default)]
pub struct Definitions {
    changed: Mutex<Changed>,
    wake: Notify,
    /// Told of each deletion of a custom resource, while somebody waits for some.
    gone: Notify,
    /// Definitions whose instances are being deleted, by UID.
    cleaning: Mutex<HashSet<String>>,
    /// Up to which change the table is right.
    done: watch::Sender<u64>,
}

#[derive(Default)]
struct Changed {
    names: BTreeSet<String>,
    count: u64,
}

impl Observer for Definitions {
    fn wants(&self, _: &Resource) -> bool {
        false
    }

    fn changed(&self, _: &Resource, _: &str, _: &str, _: Option<&Object>) {}

    fn noticed(&self, resource: &Resource, _: &str, name: &str, deleted: bool) {
        if resource.plural == PLURAL && resource.group == GROUP {
            self.tell(name);
        } else if deleted && resource.custom.is_some() {
            self.gone.notify_waiters();
        }
    }
}

impl Definitions {
    /// Has only these definitions looked at, whatever was told before.
    pub fn begin(&self, names: Vec<String>) {
        self.changed.lock().names.clear();
        names.iter().for_each(|name| self.tell(name));
    }

    /// Has a definition looked at.
    fn tell(&self, name: &str) {
        let mut changed = self.changed.lock();
        changed.names.insert(name.to_owned());
        changed.count += 1;
        self.wake.notify_one();
    }

    /// Names of changed definitions, and the count of changes up to now.
    fn take(&self) -> (BTreeSet<String>, u64) {
        let mut changed = self.changed.lock();
        (std::mem::take(&mut changed.names), changed.count)
    }

    /// Returns when everything that was told before is served, or takes too long.
    async fn settled(&self) {
        let count = self.changed.lock().count;
        let mut done = self.done.subscribe();
        let reached = done.wait_for(|done| *done >= count);
        // Who waited in vain gets the table as it is.
        drop(tokio::time::timeout(PATIENCE, reached).await);
    }
}

/// The row of a resource that the table does not have: it may have been established by another server a moment ago.
///
/// # Errors
/// The store cannot say which definitions there are.
pub async fn late(server: &Shared, group: &str, version: &str, plural: &str) -> Result<Option<Arc<Row>>, Status> {
    server.fresh().await?;
    server.definitions.settled().await;
    Ok(server.rows.load().find(group, version, plural).cloned())
}

/// Waits briefly until the table has the resources that other servers have established, for discovery. Upstream instead
/// delays `Established` by 5 s. Without the store, the table is served as it is.
pub async fn catch_up(server: &Shared) {
    if !server.settings.has_others || *server.is_cut.borrow() {
        return;
    }
    let current = async {
        if server.fresh().await.is_ok() {
            server.definitions.settled().await;
        }
    };
    drop(tokio::time::timeout(PATIENCE, current).await);
}
