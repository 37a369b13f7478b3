//! Sends updates of this node's volumes to the node of their standby copy, or to the target of their move.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use json::Value;
use volume_copy::{Feed, Host as _, writers};

use super::{MAX_SETS, checked, user_of};
use crate::channel::Channel;
use crate::node::instant::Node;
use crate::node::{Host, mirror};

const POLL: Duration = Duration::from_millis(500);
const LATE: Duration = Duration::from_secs(30);
/// A failed update has paused the app in vain, so the wait doubles up to this.
const MAX_BACKOFF: Duration = Duration::from_secs(600);

/// What a node is to send of a set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    pub volumes: Vec<String>,
    /// The node that may fetch them.
    pub reader: String,
    pub pace: Pace,
}

/// When a set is sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pace {
    /// As a standby copy, with this time between two updates.
    Every(Duration),
    /// All the time, and for the last time when the volumes bear the mark of the transfer with this ID.
    UntilMarked(String),
}

/// A source, and the connection on which it is sent.
pub(in crate::node) struct Assigned {
    source: Source,
    time: Instant,
    session: Weak<Channel>,
}

impl Assigned {
    fn transfer(&self) -> Option<&str> {
        if let Pace::UntilMarked(id) = &self.source.pace { Some(id) } else { None }
    }
}

impl Drop for Assigned {
    fn drop(&mut self) {
        self.session.upgrade().inspect(|session| session.abort());
    }
}

/// Lets a node fetch a set. A standby replaces any other standby with one of its volumes. A transfer takes over the
/// connection of the standby with its set, and so need not compare the copies again.
pub fn assign_source(host: &Host, set: &str, source: Source) -> Result<()> {
    let may_exist = |volume: &String| !matches!(util::fs::exists(host.storage.join(volume)), Ok(false));
    let mut sources = host.memory.sources.lock();
    let is_standby = match &source.pace {
        Pace::Every(_) => true,
        Pace::UntilMarked(id) => host.memory.check("", checked(id)?).map(|()| false)?,
    };
    sources.retain(|other, known| match other == set {
        true => (&known.source.volumes, &known.source.reader) == (&source.volumes, &source.reader),
        false if !is_standby || known.transfer().is_some() => true,
        false => known.source.volumes.iter().all(|it| !source.volumes.contains(it) && may_exist(it)),
    });
    if let Some(assigned) = sources.get_mut(set) {
        // The controller's last assignment may arrive after the transfer's. One much later means that it has ended.
        if is_standby && assigned.transfer().is_some() && assigned.time.elapsed() > LATE {
            assigned.session.upgrade().inspect(|session| session.abort());
        } else if is_standby && assigned.transfer().is_some() {
            return Ok(());
        }
        (assigned.source, assigned.time) = (source, Instant::now());
        host.memory.assigned.notify_all();
        return Ok(());
    }
    ensure!(sources.len() < MAX_SETS, "the node already sends {MAX_SETS} standby copies");
    sources.insert(checked(set)?.to_owned(), Assigned { source, time: Instant::now(), session: Weak::new() });
    Ok(())
}

pub(super) fn remove(host: &Host, set: &str) {
    host.memory.sources.lock().remove(set);
}

/// Stops sending a volume for anything but the transfer with this ID. Its standby would otherwise pass for a recent one
/// while the app writes on another node.
pub(in crate::node) fn send_only(host: &Host, volume: &str, id: &str) {
    host.memory
        .sources
        .lock()
        .retain(|_, it| it.transfer() == Some(id) || !it.source.volumes.iter().any(|it| it == volume));
}

pub(super) fn end(host: &Host, id: &str) {
    host.memory.sources.lock().retain(|_, it| it.transfer() != Some(id));
}

/// How many sets the node sends as standbys, and how many for transfers.
pub fn count_sources(host: &Host) -> [usize; 2] {
    let sources = host.memory.sources.lock();
    let transfers = sources.values().filter_map(Assigned::transfer).count();
    [sources.len() - transfers, transfers]
}

/// Sends updates until the connection or the assignment ends.
pub(super) async fn serve(host: Host, set: &str, client: &str, channel: &Arc<Channel>) -> Result<Value> {
    let volumes = {
        let mut sources = host.memory.sources.lock();
        let assigned = sources.get_mut(set).filter(|assigned| user_of(&assigned.source.reader) == client);
        let assigned = assigned.context("the volume's node has not been told of the standby yet")?;
        std::mem::replace(&mut assigned.session, Arc::downgrade(channel)).upgrade().inspect(|earlier| earlier.abort());
        assigned.source.volumes.clone()
    };
    let set = set.to_owned();
    mirror::feed(host, volumes, channel, Box::new(move |feed, node| send(feed, node, &set))).await
}

fn send(feed: &mut Feed<'_>, node: &Node<'_>, set: &str) -> Result<Value> {
    let (memory, mut failures, mut last) = (&node.host.memory, 0, None);
    loop {
        node.check()?;
        let mut sources = memory.sources.lock();
        if last.is_some() && sources.get(set).is_some_and(|it| it.transfer().is_none()) {
            memory.assigned.wait_for(&mut sources, POLL);
        }
        let pace = sources.get(set).context("the standby was removed")?.source.pace.clone();
        drop(sources);
        let interval = match pace {
            Pace::Every(interval) => interval,
            Pace::UntilMarked(id) => return mirror::send_until_marked(feed, node, &id),
        };
        let (wait, now) = (interval.saturating_mul(1 << failures).min(MAX_BACKOFF.max(interval)), Instant::now());
        let present = writers(&node.host.pods, node.volumes)?;
        // What a Pod wrote last is sent at once, because its node may be about to stop.
        if last.as_ref().is_none_or(|(started, before)| now - *started >= wait || !present.is_superset(before)) {
            failures = if feed.update(node)? { 0 } else { (failures + 1).min(u32::BITS - 1) };
            tracing::debug!(set, failures, ms = now.elapsed().as_millis(), "updated a standby copy");
            last = Some((now, present));
        }
    }
}
