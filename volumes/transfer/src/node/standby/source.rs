//! Sends updates of this node's volumes to the node of their standby copy.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use json::Value;
use parking_lot::Mutex;
use volume_copy::{Feed, Host as _, writers};

use super::{MAX_SETS, checked, user_of};
use crate::channel::Channel;
use crate::node::instant::Node;
use crate::node::{Host, mirror};

const POLL: Duration = Duration::from_millis(500);
/// A failed update has paused the app in vain, so the wait doubles up to this.
const MAX_BACKOFF: Duration = Duration::from_secs(600);

/// What a node is to send of a set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    pub volumes: Vec<String>,
    /// The node that may fetch them.
    pub reader: String,
    pub interval: Duration,
}

struct Assigned {
    source: Source,
    session: Weak<Channel>,
}

impl Drop for Assigned {
    fn drop(&mut self) {
        self.session.upgrade().inspect(|session| session.abort());
    }
}

static SOURCES: Mutex<BTreeMap<String, Assigned>> = Mutex::new(BTreeMap::new());

/// Lets a node fetch a set. Any other set with one of its volumes is no longer sent.
pub fn assign_source(host: &Host, set: &str, source: Source) -> Result<()> {
    let may_exist = |volume: &String| !matches!(util::fs::exists(host.storage.join(volume)), Ok(false));
    let mut sources = SOURCES.lock();
    sources.retain(|other, Assigned { source: known, .. }| match other == set {
        true => (&known.volumes, &known.reader) == (&source.volumes, &source.reader),
        false => known.volumes.iter().all(|it| !source.volumes.contains(it) && may_exist(it)),
    });
    if let Some(assigned) = sources.get_mut(set) {
        assigned.source = source;
        return Ok(());
    }
    ensure!(sources.len() < MAX_SETS, "the node already sends {MAX_SETS} standby copies");
    sources.insert(checked(set)?.to_owned(), Assigned { source, session: Weak::new() });
    Ok(())
}

pub(super) fn remove(set: &str) {
    SOURCES.lock().remove(set);
}

/// Sends updates until the connection or the assignment ends.
pub(super) async fn serve(host: Host, set: &str, client: &str, channel: &Arc<Channel>) -> Result<Value> {
    let volumes = {
        let mut sources = SOURCES.lock();
        let assigned = sources.get_mut(set).filter(|assigned| user_of(&assigned.source.reader) == client);
        let assigned = assigned.context("the volume's node has not been told of the standby yet")?;
        std::mem::replace(&mut assigned.session, Arc::downgrade(channel)).upgrade().inspect(|earlier| earlier.abort());
        assigned.source.volumes.clone()
    };
    let set = set.to_owned();
    mirror::feed(host, volumes, channel, Box::new(move |feed, node| update_forever(feed, node, &set))).await
}

fn update_forever(feed: &mut Feed<'_>, node: &Node<'_>, set: &str) -> Result<Value> {
    let mut failures = 0;
    loop {
        let (started, before) = (Instant::now(), writers(&node.host.pods, node.volumes)?);
        failures = if feed.update(node)? { 0 } else { (failures + 1).min(u32::BITS - 1) };
        tracing::debug!(set, failures, ms = started.elapsed().as_millis(), "updated a standby copy");
        loop {
            std::thread::sleep(POLL);
            node.check()?;
            let interval = SOURCES.lock().get(set).context("the standby was removed")?.source.interval;
            let wait = interval.saturating_mul(1 << failures).min(MAX_BACKOFF.max(interval));
            // What a Pod wrote last is sent at once, because its node may be shutting down.
            if started.elapsed() >= wait || !before.is_subset(&writers(&node.host.pods, node.volumes)?) {
                break;
            }
        }
    }
}
