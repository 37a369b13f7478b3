//! The promises:
//!
//! 1. There is at most one writer, and at least one whole copy.
//! 2. Planned work loses no confirmed write. An automatic failover loses at most the interval plus 30 s, and none of a
//!    healthy app.
//! 3. Data that was set aside is reported until it is deleted.
//! 4. When the faults end, the app runs if it would without a standby, and nothing is left behind.

use volume_api::standby::MAX_DELAY_SECONDS;
use volume_api::transfer::{Goal, Location};

use super::{DRIFT, NODES, SECOND, World, number};
use crate::Volume;

/// What has really happened.
#[derive(Default)]
pub struct Record {
    /// The time of each confirmed write that the volume must have.
    writes: Vec<u64>,
    /// Whether the servers know that the app was stopped on purpose after its last write.
    is_parked: bool,
    /// From when until when a standby's node has renewed a lease without a gap.
    pub renewing: (u64, u64),
    pub dead_disk: Option<usize>,
    /// The goals of the transfers that were committed.
    pub commits: Vec<String>,
    broken: Option<String>,
}

impl World {
    fn require(&mut self, holds: bool, otherwise: impl FnOnce() -> String) {
        if !holds && self.record.broken.is_none() {
            self.record.broken = Some(otherwise());
        }
    }

    /// The volume's history is replaced by one of which it has the first `kept` writes. Returns the others.
    pub fn truncate(&mut self, kept: usize) -> Vec<u64> {
        let copies = self.hosts.iter_mut().flat_map(|host| host.copies.values_mut());
        copies.flat_map(|copy| &mut copy.instant).for_each(|(_, writes)| *writes = kept.min(*writes));
        self.record.writes.split_off(kept.min(self.record.writes.len()))
    }

    pub fn confirm_write(&mut self, node: usize) {
        let (is_home, count) =
            (self.volumes.iter().all(|volume| number(&volume.node) == node), self.record.writes.len());
        self.require(is_home, || format!("the app writes on n{node}, which does not have the volume"));
        for index in 0..self.volumes.len() {
            let Some(directory) = &mut self.hosts[node].directories[index] else { continue };
            let writes = std::mem::replace(&mut directory.writes, count + 1);
            self.require(writes == count, || format!("planned work has left {writes} of {count} writes"));
        }
        self.record.writes.push(self.now);
        self.record.is_parked = false;
    }

    /// Checks the write that has just replaced `before`.
    pub fn note_write(&mut self, before: &Volume) {
        let (index, old) = (number(&before.name), number(&before.node));
        let after = self.volumes[index].clone();
        let (home, phase) = (number(&after.node), |it: &Volume| {
            it.transfer.as_ref().map(|it| (it.id.clone(), it.goal, it.location, it.to.clone(), it.driver.clone()))
        });
        if phase(before) != phase(&after) {
            self.trace(format_args!("{} on n{home}: {:?} {:?}", after.name, phase(&after), after.outcome.error));
        }
        if before.transfer.is_none()
            && index == 0
            && after.transfer.as_ref().is_some_and(|it| it.goal == Goal::AutomaticFailover)
        {
            // The write may be late, so the app must have been healthy for longer than that takes.
            let (since, last) = self.record.renewing;
            let is_healthy =
                self.hosts[home].is_writing() && self.now - last < 3 * SECOND && last - since > 45 * SECOND;
            self.require(!is_healthy, || "a healthy app is failed over".to_owned());
        }
        let Some(transfer) = before.transfer.as_ref().filter(|it| it.location == Location::Copied) else { return };
        if after.transfer.is_some() || after.outcome.error.is_some() {
            return;
        }
        if let Some(directory) = self.hosts[old].directories[index].as_mut().filter(|_| transfer.goal.is_failover()) {
            directory.is_former = true;
        }
        if transfer.plan.members[0].volume != after.name {
            return;
        }
        self.record.commits.push(format!("{:?}", transfer.goal).split(' ').next().unwrap().to_owned());
        let Some(kept) = self.hosts[home].directories[index].as_ref().map(|directory| directory.writes) else { return };
        let lost = self.truncate(kept);
        let span = lost.last().zip(lost.first()).map_or(0, |(last, first)| last - first);
        let is_planned = self.record.is_parked && self.record.dead_disk != Some(old);
        match transfer.goal {
            Goal::AutomaticFailover if !is_planned => {
                // The copy's age is by its node's clock, which drifts from the time since the disk died.
                let age = lost.first().filter(|_| self.record.dead_disk == Some(old)).map_or(0, |it| self.now - it);
                let limit = (after.interval_seconds + MAX_DELAY_SECONDS) * SECOND + age * DRIFT / 1000;
                self.require(span <= limit, || format!("an automatic failover has lost {span} ms"));
            }
            Goal::Failover | Goal::Restore { .. } => {}
            _ => self.require(lost.is_empty(), || format!("planned work has lost {} writes", lost.len())),
        }
    }

    pub fn check(&mut self) -> Result<(), String> {
        let (home, node) = (self.home(), &self.nodes[self.home()]);
        let is_drained =
            node.is_cordoned && self.pod.is_some_and(|pod| pod.node.is_none()) && node.health.may_respond();
        let is_fenced = self.volumes[0].transfer.as_ref().is_some_and(|it| it.is_fenced());
        // A user who uncordons a dead node, or starts it again, has given up waiting.
        self.record.is_parked = (self.record.is_parked
            || !is_fenced && node.health.may_respond() && self.hosts[home].has_cox)
            && (is_drained
                || node.is_shutting_down
                || self.record.is_parked && node.is_cordoned && self.pod.is_some_and(|pod| pod.node.is_none()));
        for index in 0..self.volumes.len() {
            let (volume, home) = (&self.volumes[index], number(&self.volumes[index].node));
            let is_whole = self.hosts[home].directories[index].is_some() || self.record.dead_disk == Some(home);
            let is_reported = |node: usize, path: &str| {
                volume
                    .standby
                    .former
                    .iter()
                    .any(|it| number(&it.node) == node && (it.path.is_empty() || it.path == path))
            };
            let hidden = (0..NODES).find(|node| {
                let host = &self.hosts[*node];
                host.directories[index].as_ref().is_some_and(|it| it.is_former && !is_reported(*node, ""))
                    || host
                        .aside
                        .iter()
                        .any(|it| it.volume == index && it.directory.is_former && !is_reported(*node, &it.path))
            });
            self.require(is_whole, || format!("n{home} has lost v{index}"));
            self.require(hidden.is_none(), || format!("the former data of v{index} on {hidden:?} is not reported"));
        }
        self.record.broken.take().map_or(Ok(()), Err)
    }

    /// What has yet to happen after the faults.
    pub fn unsettled(&self) -> Option<String> {
        let (home, count) = (self.home(), self.volumes.len());
        if self.volumes.iter().any(|volume| volume.transfer.is_some()) || !self.messages.is_empty() {
            return Some("a transfer does not end".to_owned());
        } else if self.volumes.iter().any(|it| self.hosts[number(&it.node)].directories[number(&it.name)].is_none()) {
            // Its disk has died, and a user must decide.
            return None;
        } else if !self.hosts[home].is_writing() {
            return Some(format!("the app does not run on n{home}"));
        }
        let state = &self.volumes[0].standby;
        let is_known =
            |set: &String| state.place.iter().chain(&state.earlier).chain(&state.obsolete).any(|it| it.set == *set);
        let has_leftovers = |node: &usize| {
            let host = &self.hosts[*node];
            let is_restored = self.record.commits.iter().any(|goal| goal == "Restore");
            host.marks.iter().any(Option::is_some)
                || !host.copies.keys().all(is_known)
                || *node != home && !is_restored && host.directories[..count].iter().any(Option::is_some)
        };
        let has_chores = self.volumes.iter().any(|volume| !volume.outcome.chores.is_empty());
        (0..NODES)
            .find(has_leftovers)
            .map(|node| {
                format!(
                    "n{node} has leftovers: {:?} {:?} {:?}",
                    self.hosts[node].marks,
                    self.hosts[node].directories,
                    self.hosts[node].copies.keys()
                )
            })
            .or(has_chores.then(|| "chores remain".to_owned()))
    }
}
