//! A node: its disk, its kubelet and guard, and its operations, as `volumes/transfer`, `storage` and `fence` have them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use volume_api::standby::{CopyStatus, Report};

use super::{Bug, NODES, SECOND, World, name, number};
use crate::Health;
use crate::lease::{self, DURATION, Grantor, Lease, State};

/// A volume's files. They are the first `writes` of the confirmed writes, unless they are former data.
#[derive(Clone, Debug, Default)]
pub struct Directory {
    pub writes: usize,
    /// Whether a failover has left it behind.
    pub is_former: bool,
}

pub struct Aside {
    pub path: String,
    pub volume: usize,
    pub directory: Directory,
}

#[derive(Clone, Debug, Default)]
pub struct Copy {
    /// The time of its last commit, and the writes that it has.
    pub instant: Option<(u64, usize)>,
    /// The lease that it renews, and its holder.
    lease: Option<(String, usize)>,
    promoted: Option<String>,
    /// The rest is in memory.
    holder: Option<usize>,
    assigned_lease: Option<String>,
    assigned_transfer: Option<String>,
    renewed: Option<u64>,
    /// Since when the present connection has worked.
    connected: Option<u64>,
    is_caught_up: bool,
    finished: Option<String>,
    error: Option<(&'static str, bool)>,
}

pub struct Source {
    pub set: String,
    pub reader: usize,
    pub transfer: Option<String>,
    pub time: u64,
}

#[derive(Clone, PartialEq, Eq)]
pub struct Fence {
    pub lease: String,
    pub set: String,
    pub standby: usize,
}

/// The Pod as the kubelet knows it.
#[derive(Clone, Copy)]
pub struct Local {
    pub uid: u64,
    pub is_running: bool,
    /// When it will have stopped.
    pub stops: Option<u64>,
}

#[derive(Default)]
pub struct Host {
    pub is_on: bool,
    pub has_cox: bool,
    /// Counts the starts of `cox`. No message from before one arrives.
    pub starts: u64,
    started: u64,
    pub shutdown: Option<u64>,
    /// Whether the servers reach it, it reaches them, and it reaches each node.
    pub inbound: bool,
    pub outbound: bool,
    pub links: [bool; NODES],
    /// Its clock's speed, in thousandths.
    speed: u64,
    pub is_full: bool,
    pub directories: [Option<Directory>; 2],
    pub marks: [Option<String>; 2],
    pub aside: Vec<Aside>,
    pub copies: BTreeMap<String, Copy>,
    pub sources: Vec<Source>,
    /// IDs of leases, and IDs of transfers followed by a volume's number.
    pub ended: BTreeSet<String>,
    pub fence: Option<Fence>,
    lease: Lease,
    pub pod: Option<Local>,
}

impl Host {
    pub fn new(speed: u64) -> Self {
        Self {
            is_on: true,
            has_cox: true,
            inbound: true,
            outbound: true,
            links: [true; NODES],
            speed,
            ..Self::default()
        }
    }

    fn clock(&self, now: u64) -> Duration {
        Duration::from_millis(100 * SECOND + now * self.speed / 1000)
    }

    pub fn is_writing(&self) -> bool {
        self.pod.is_some_and(|pod| pod.is_running) && self.directories[0].is_some()
    }

    pub fn stop_cox(&mut self) {
        (self.has_cox, self.starts, self.shutdown) = (false, self.starts + 1, None);
        self.sources.clear();
        self.ended.clear();
        for copy in self.copies.values_mut() {
            *copy = Copy {
                instant: copy.instant,
                lease: copy.lease.take(),
                promoted: copy.promoted.take(),
                ..Copy::default()
            };
        }
    }

    pub fn switch_off(&mut self) {
        self.stop_cox();
        (self.is_on, self.lease, self.pod) = (false, Lease::default(), None);
    }

    pub fn start(&mut self, now: u64) {
        if !self.has_cox {
            (self.is_on, self.has_cox, self.started) = (true, true, now);
        }
    }

    pub fn has_ended(&self, id: &str, volume: Option<usize>) -> bool {
        (0..2)
            .filter(|it| volume.is_none_or(|volume| volume == *it))
            .any(|it| self.ended.contains(&format!("{id}/{it}")))
    }

    /// The operation `send`, or `hand-over` if the source has a transfer.
    pub fn send(&mut self, source: Source, fence: Option<Fence>, now: u64) {
        let is_standby = source.transfer.is_none();
        if is_standby && fence != self.fence {
            let earlier = std::mem::take(&mut self.lease).end().saturating_sub(DURATION);
            self.lease.grant(Grantor::Standby, if self.fence.is_some() { earlier } else { self.clock(now) });
            self.fence = fence;
        }
        let is_late =
            |it: &Source| is_standby && it.set == source.set && it.transfer.is_some() && now - it.time < 30 * SECOND;
        if !self.sources.iter().any(is_late) {
            self.sources.retain(|it| it.set != source.set && (!is_standby || it.transfer.is_some()));
            self.sources.push(source);
        }
    }

    pub fn receive(&mut self, set: &str, holder: usize, lease: Option<&str>, transfer: Option<&str>, now: u64) {
        let copy = self.copies.entry(set.to_owned()).or_default();
        if transfer.is_none() {
            copy.lease = lease.filter(|lease| !self.ended.contains(*lease)).map(|lease| (lease.to_owned(), holder));
            if copy.holder.is_none() || copy.assigned_lease.as_deref() != lease {
                copy.renewed = Some(now);
            }
            copy.assigned_lease = lease.map(str::to_owned);
        }
        copy.finished.take_if(|id| Some(&**id) != transfer);
        (copy.holder, copy.assigned_transfer) = (Some(holder), transfer.map(str::to_owned));
    }

    pub fn revoke(&mut self, set: &str, lease: &str) {
        self.ended.insert(lease.to_owned());
        self.copies.get_mut(set).map(|copy| copy.lease.take());
    }

    pub fn remove(&mut self, set: &str) {
        self.fence.take_if(|fence| fence.set == set);
        self.sources.retain(|source| source.set != set);
        self.copies.remove(set);
    }

    pub fn mark(&mut self, volume: usize, id: &str) -> Result<(), String> {
        if self.has_ended(id, Some(volume)) {
            return Err("the transfer has ended".into());
        }
        self.marks[volume] = Some(id.to_owned());
        Ok(())
    }

    /// Puts a new copy in place.
    pub fn install(&mut self, volume: usize, id: &str, writes: usize) -> Result<(), String> {
        if self.pod.is_some() {
            return Err("a Pod still has the volume mounted".into());
        }
        self.mark(volume, id)?;
        self.set_aside(volume, id);
        self.directories[volume] = Some(Directory { writes, is_former: false });
        Ok(())
    }

    /// `finished` is the transfer whose last changes the copy must have.
    pub fn promote(&mut self, set: &str, volumes: &[usize], id: &str, finished: Option<&str>) -> Result<(), String> {
        let copy = self.copies.get_mut(set).filter(|copy| finished.is_none() || copy.finished.as_deref() == finished);
        let Some(Copy { instant: Some((_, writes)), promoted, .. }) = copy else { return Err("no such copy".into()) };
        let writes = *writes;
        *promoted = Some(id.to_owned());
        for &volume in volumes {
            if self.marks[volume].as_deref() != Some(id) || self.directories[volume].is_none() {
                self.install(volume, id, writes)?;
            }
        }
        Ok(())
    }

    fn set_aside(&mut self, volume: usize, id: &str) {
        let path = format!("replaced-{id}/{volume}");
        self.aside.extend(self.directories[volume].take().map(|directory| Aside { path, volume, directory }));
    }

    /// The operation `keep` without `sets_aside`, and `discard` with it.
    pub fn end(&mut self, volume: usize, id: &str, sets_aside: Option<bool>) -> Result<(), String> {
        self.ended.insert(format!("{id}/{volume}"));
        if self.marks[volume].as_deref() == Some(id) {
            match sets_aside {
                Some(_) if self.pod.is_some() => return Err("a Pod still has the volume mounted".into()),
                Some(true) => self.set_aside(volume, id),
                Some(false) => self.directories[volume] = None,
                None => {}
            }
            self.marks[volume] = None;
        }
        self.sources.retain(|source| source.transfer.as_deref() != Some(id));
        let is_used =
            |copy: &Copy| [&copy.promoted, &copy.assigned_transfer].iter().any(|it| it.as_deref() == Some(id));
        self.copies.retain(|set, copy| set != id && (sets_aside.is_some() || !is_used(copy)));
        self.copies.values_mut().for_each(|copy| _ = copy.finished.take_if(|it| it == id));
        Ok(())
    }

    pub fn report(&self, volumes: usize, now: u64) -> Report {
        let seconds = |since: u64| (now - since) * self.speed / 1000 / SECOND;
        let status = |(set, copy): (&String, &Copy)| CopyStatus {
            set: set.clone(),
            volumes: copy.instant.iter().flat_map(|_| 0..volumes).map(|volume| format!("v{volume}")).collect(),
            age_seconds: copy.instant.map_or(0, |(time, _)| seconds(time)),
            error: copy.error.map(|(why, _)| why.to_owned()),
            is_cut_off: copy.error.is_some_and(|(_, is_cut_off)| is_cut_off),
            renewed_seconds_ago: Some(seconds(copy.renewed.unwrap_or(self.started))),
            is_caught_up: copy.is_caught_up,
            finished: copy.finished.clone(),
            ..CopyStatus::default()
        };
        Report { copies: self.copies.iter().map(status).collect(), ..Report::default() }
    }
}

impl World {
    /// Whether a request of a server gets a response.
    pub fn responds(&self, node: usize) -> bool {
        self.hosts[node].has_cox && self.hosts[node].inbound
    }

    /// Whether a connection from one node gets a response from the other's `cox`.
    pub fn reaches(&self, from: usize, to: usize) -> bool {
        self.hosts[from].is_on && self.hosts[from].links[to] && self.hosts[to].has_cox
    }

    pub fn run_node(&mut self, node: usize) {
        if !self.hosts[node].is_on {
            return;
        }
        self.run_guard(node);
        if self.hosts[node].has_cox {
            self.run_copies(node);
            self.run_kubelet(node);
        }
        if self.hosts[node].is_writing() {
            self.confirm_write(node);
        }
    }

    fn run_guard(&mut self, node: usize) {
        let (now, clock) = (self.now, self.hosts[node].clock(self.now));
        let Some(Fence { lease: id, set, standby }) = self.hosts[node].fence.clone() else { return };
        if now % (2 * SECOND) == 0
            && self.reaches(node, standby)
            && let Some(copy) = self.hosts[standby].copies.get_mut(&set)
            && copy.lease.as_ref().is_some_and(|(lease, holder)| *lease == id && *holder == node)
        {
            copy.renewed = Some(now);
            let (since, last) = self.record.renewing;
            self.record.renewing = (if now - last > 2 * SECOND { now } else { since }, now);
            self.hosts[node].lease.grant(Grantor::Standby, clock);
        }
        let (state, host) = (self.hosts[node].lease.state(clock), &self.hosts[node]);
        if host.has_cox && host.outbound && now % SECOND == 0 {
            let is_listed = state != State::Shared && !self.has(Bug::HidesRenewalsWithServers);
            self.nodes[node].leases = Vec::from_iter(is_listed.then_some(id));
            let is_renewed =
                |it: &crate::Volume| lease::is_renewed_by(number(&it.node) == node, &Ok(it.transfer.clone()));
            let may_hold = self.volumes.iter().all(is_renewed);
            if matches!(state, State::Low | State::Ended) && self.hosts[node].pod.is_some() && may_hold {
                match self.volumes.iter().any(|volume| volume.standby.lease.is_some()) {
                    true => self.hosts[node].lease.grant(Grantor::Server, clock),
                    false => self.hosts[node].fence = None,
                }
            }
        }
        let host = &mut self.hosts[node];
        if host.fence.is_some() && host.lease.state(clock) == State::Ended {
            host.pod.iter_mut().for_each(|pod| pod.is_running = false);
        }
        if host.has_cox && host.pod.is_none() && host.directories.iter().all(Option::is_none) {
            host.fence = None;
        }
    }

    fn run_copies(&mut self, node: usize) {
        let (now, count, mut copies) = (self.now, self.volumes.len(), std::mem::take(&mut self.hosts[node].copies));
        for (set, copy) in copies.iter_mut().filter(|(_, copy)| copy.finished.is_none()) {
            let Some(holder) = copy.holder else { continue };
            let (host, connected) = (&self.hosts[holder], copy.connected.take());
            let source = host.sources.iter().find(|source| source.set == *set && source.reader == node);
            let writes = host.directories[..count].iter().map(|it| Some(it.as_ref()?.writes)).min().flatten();
            // The files of an installed volume are the copy's.
            let is_linked = copy.promoted.is_some() && self.hosts[node].marks.contains(&copy.promoted);
            copy.is_caught_up = false;
            copy.error = match (source, writes) {
                _ if !self.reaches(node, holder) => Some(("cannot connect", true)),
                _ if self.hosts[node].is_full || is_linked => Some(("cannot write the copy", false)),
                (None, _) | (_, None) => Some(("the source has nothing to send", false)),
                (Some(source), Some(writes)) => {
                    let since = *copy.connected.insert(connected.unwrap_or(now));
                    let is_due = match &source.transfer {
                        None => copy.instant.is_none_or(|(time, _)| {
                            time < since || now - time >= self.volumes[0].interval_seconds * SECOND
                        }),
                        Some(_) => host.marks[..count].iter().all(|mark| *mark == source.transfer),
                    };
                    copy.is_caught_up = source.transfer.is_some() && now - since > SECOND;
                    if is_due && now - since > SECOND {
                        let is_skipped = source.transfer.is_some() && self.has(Bug::SkipsLastChanges);
                        copy.instant = copy.instant.filter(|_| is_skipped).or(Some((now, writes)));
                        copy.finished.clone_from(&source.transfer);
                    }
                    None
                }
            };
        }
        self.hosts[node].copies = copies;
    }

    fn run_kubelet(&mut self, node: usize) {
        let (now, shutdown) = (self.now, self.hosts[node].shutdown);
        let own = self.pod.filter(|pod| pod.node == Some(node));
        if self.hosts[node].outbound {
            self.set_health(node, if shutdown.is_some() { Health::NotReady } else { Health::Ready });
            (self.nodes[node].heartbeat, self.nodes[node].is_shutting_down) = (now, shutdown.is_some());
            let (stops, may_mount) = (now + self.random.u64(..3 * SECOND), self.may_mount(node));
            match (&mut self.hosts[node].pod, own) {
                (Some(local), _) if own.is_none_or(|pod| pod.uid != local.uid || pod.is_terminating) => {
                    if now >= *local.stops.get_or_insert(stops) {
                        self.hosts[node].pod = None;
                    }
                }
                (None, Some(pod)) if pod.is_terminating => self.set_pod(None),
                (local @ None, Some(pod)) if may_mount => {
                    *local = Some(Local { uid: pod.uid, is_running: false, stops: None })
                }
                _ => {}
            }
        }
        let host = &mut self.hosts[node];
        let may_start = host.fence.is_none() || host.lease.allows_start(host.clock(now));
        if let Some(local) = &mut host.pod {
            local.is_running = (local.is_running || may_start && local.stops.is_none()) && shutdown.is_none();
        }
        let is_awaited = |since: u64| {
            now - since < if host.sources.iter().any(|it| it.transfer.is_some()) { 30 } else { 5 } * SECOND
        };
        if shutdown.is_some_and(|since| !is_awaited(since)) {
            host.switch_off();
        }
    }

    /// As `storage/src/hold.rs`.
    fn may_mount(&self, node: usize) -> bool {
        let is_mountable = |(volume, directory): (&crate::Volume, &Option<Directory>)| {
            let is_left = volume.standby.former.iter().any(|it| number(&it.node) == node && it.path.is_empty());
            let is_target =
                volume.transfer.as_ref().is_some_and(|it| !it.plan.members.is_empty() && number(&it.to) == node);
            directory.is_some() && !is_left && !is_target && !volume.outcome.discards(&name(node))
        };
        self.hosts[node].pod.is_none()
            && self.pod.is_some_and(|pod| pod.node == Some(node))
            && !self.is_held()
            && self.volumes.iter().zip(&self.hosts[node].directories).all(is_mountable)
    }
}
