//! The API's Nodes and Pod, and the controllers beside the machines: node monitor, StatefulSet, scheduler and standbys.

use volume_api::standby::{Lease, Mode, Phase, Place};

use super::nodes::{Fence, Source};
use super::{NODES, SECOND, World, name, number};
use crate::{Health, Volume};

/// How long a Pod tolerates a node that has gone silent.
const TOLERATION: u64 = 30 * SECOND;

pub struct ApiNode {
    pub health: Health,
    pub since: u64,
    pub heartbeat: u64,
    /// When a probe last reached its machine.
    pub reached: u64,
    pub is_cordoned: bool,
    pub is_out_of_service: bool,
    pub is_shutting_down: bool,
    pub leases: Vec<String>,
    /// Whether the scheduler refuses the Pod there, as for an anti-affinity.
    pub is_forbidden: bool,
}

impl Default for ApiNode {
    fn default() -> Self {
        Self {
            health: Health::Ready,
            since: 0,
            heartbeat: 0,
            reached: 0,
            is_cordoned: false,
            is_out_of_service: false,
            is_shutting_down: false,
            leases: Vec::new(),
            is_forbidden: false,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct ApiPod {
    pub uid: u64,
    pub node: Option<usize>,
    pub is_terminating: bool,
}

impl World {
    pub fn home(&self) -> usize {
        number(&self.volumes[0].node)
    }

    pub fn is_held(&self) -> bool {
        self.volumes.iter().any(|volume| volume.transfer.as_ref().is_some_and(|it| it.location.is_held()))
    }

    /// Stores a volume, whatever its version.
    pub fn store(&mut self, mut volume: Volume) {
        let index = number(&volume.name);
        volume.version.clone_from(&self.volumes[index].version);
        if volume != self.volumes[index] {
            self.revision += 1;
            volume.version = self.revision.to_string();
            self.next_sync = self.next_sync.min(self.now + SECOND);
            let before = std::mem::replace(&mut self.volumes[index], volume);
            self.note_write(&before);
        }
    }

    pub fn edit(&mut self, index: usize, change: impl FnOnce(&mut Volume)) {
        let mut volume = self.volumes[index].clone();
        change(&mut volume);
        self.store(volume);
    }

    pub fn set_pod(&mut self, pod: Option<ApiPod>) {
        self.trace(format_args!("pod {pod:?}"));
        (self.pod, self.revision) = (pod, self.revision + 1);
    }

    pub fn set_health(&mut self, node: usize, health: Health) {
        let known = &mut self.nodes[node];
        if known.health != health {
            // Both are the status `Unknown`.
            if known.health.may_respond() || health.may_respond() {
                known.since = self.now;
            }
            (known.health, self.revision) = (health, self.revision + 1);
            self.trace(format_args!("n{node} is {health:?}"));
        }
    }

    pub fn run_cluster(&mut self) {
        for node in 0..NODES {
            let (host, now) = (&self.hosts[node], self.now);
            if host.is_on && (host.inbound || host.links.iter().enumerate().any(|(peer, it)| *it && peer != node)) {
                self.nodes[node].reached = now;
            }
            let ApiNode { heartbeat, reached, .. } = self.nodes[node];
            if now - heartbeat.max(reached) > 6 * SECOND + node as u64 * SECOND {
                self.set_health(node, Health::Down);
            } else if now - heartbeat > 50 * SECOND && self.nodes[node].health != Health::Down {
                self.set_health(node, Health::Silent);
            }
        }
        let home = self.home();
        let can_bind = !self.is_held() && self.volumes.iter().all(|it| it.is_bound && number(&it.node) == home);
        let is_open = |it: &ApiNode| it.health == Health::Ready && !it.is_cordoned && !it.is_forbidden;
        let is_lost = |it: &ApiNode| !it.health.may_respond() && self.now - it.since > TOLERATION;
        match self.pod {
            None if can_bind || self.is_held() => {
                self.set_pod(Some(ApiPod { uid: self.revision, node: None, is_terminating: false }));
            }
            Some(pod @ ApiPod { node: None, .. }) if can_bind && is_open(&self.nodes[home]) => {
                self.set_pod(Some(ApiPod { node: Some(home), ..pod }));
            }
            Some(pod @ ApiPod { node: Some(node), is_terminating: false, .. }) if is_lost(&self.nodes[node]) => {
                self.set_pod(Some(ApiPod { is_terminating: true, ..pod }));
            }
            _ => {}
        }
        if self.now >= self.next_sync {
            self.sync_standby();
            self.next_sync = self.now + 10 * SECOND;
        }
    }

    /// As `provisioner/src/standby/set.rs`.
    fn sync_standby(&mut self) {
        let (home, mode) = (self.home(), self.volumes[0].mode);
        let uses_standby =
            |it: &Volume| it.transfer.as_ref().is_some_and(|it| it.set().is_some_and(|set| set != it.id));
        if mode.is_none()
            || self.is_held()
            || self.volumes.iter().any(|it| uses_standby(it) || number(&it.node) != home)
        {
            return;
        }
        let (mut state, is_ready) = (self.volumes[0].standby.clone(), self.nodes[home].health == Health::Ready);
        if is_ready && state.disk_failed.is_none() {
            let can_keep = |node: usize| {
                let it = &self.nodes[node];
                node != home && !it.is_cordoned && (it.health == Health::Ready || self.now - it.since < 60 * SECOND)
            };
            let can_take = |node: &usize| {
                can_keep(*node) && self.responds(*node) && !self.nodes[*node].is_forbidden && !self.hosts[*node].is_full
            };
            let (present, other) = (state.place.as_ref().map(|place| number(&place.node)), (0..NODES).find(can_take));
            if present == Some(home) || !present.is_some_and(can_keep) && other.is_some() {
                let place = other.map(|node| Place { node: name(node), set: self.new_id() });
                let is_usable = state.phase != Phase::Pending && present != Some(home);
                let list = if is_usable { &mut state.earlier } else { &mut state.obsolete };
                list.splice(..0, std::mem::replace(&mut state.place, place));
                (state.phase, state.lease) = (Phase::Pending, None);
            }
            state.lease.take_if(|lease| lease.holder != name(home));
            if mode == Some(Mode::Automatic) && state.place.is_some() && state.lease.is_none() {
                state.lease = Some(Lease { id: self.new_id(), holder: name(home), is_enforced: false });
            }
        }
        if let Some(Place { node, set }) = state.place.clone().filter(|place| number(&place.node) != home) {
            let (node, lease) = (number(&node), state.lease.as_ref().map(|lease| lease.id.clone()));
            let is_asked = is_ready && self.responds(home) && !self.is_lost();
            let is_sent = is_asked && self.hosts[home].directories[..self.volumes.len()].iter().all(Option::is_some);
            if is_asked {
                state.disk_failed = (!is_sent).then(|| state.disk_failed.unwrap_or((self.now / SECOND).cast_signed()));
            }
            if is_sent {
                let source = Source { set: set.clone(), reader: node, transfer: None, time: self.now };
                self.hosts[home].send(
                    source,
                    lease.clone().map(|lease| Fence { lease, set: set.clone(), standby: node }),
                    self.now,
                );
            }
            let is_known = is_sent || state.lease.as_ref().is_some_and(|lease| lease.is_enforced);
            if self.nodes[node].health == Health::Ready && self.responds(node) && !self.is_lost() {
                if is_known {
                    self.hosts[node].receive(&set, home, lease.as_deref(), None, self.now);
                }
                if self.hosts[node].copies.get(&set).is_some_and(|copy| copy.instant.is_some()) {
                    state.phase = Phase::Current;
                    state.obsolete.append(&mut state.earlier);
                }
                if let Some(lease) = state.lease.as_mut().filter(|_| is_sent) {
                    lease.is_enforced = !self.hosts[node].ended.contains(&lease.id);
                    if !lease.is_enforced {
                        lease.id = self.new_id();
                    }
                }
            }
        }
        for place in std::mem::take(&mut state.obsolete) {
            match [home, number(&place.node)]
                .iter()
                .all(|it| self.nodes[*it].health == Health::Ready && self.responds(*it))
            {
                true => [home, number(&place.node)].iter().for_each(|it| self.hosts[*it].remove(&place.set)),
                false => state.obsolete.push(place),
            }
        }
        for index in 0..self.volumes.len() {
            let mut former = self.volumes[index].standby.former.clone();
            let is_deleted = |node: usize, path: &str| {
                !path.is_empty() && self.responds(node) && !self.hosts[node].aside.iter().any(|it| it.path == path)
            };
            former.retain(|it| !is_deleted(number(&it.node), &it.path));
            self.edit(index, |volume| volume.standby = volume_api::standby::State { former, ..state.clone() });
        }
    }
}
