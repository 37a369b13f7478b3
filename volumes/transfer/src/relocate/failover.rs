//! Gives a claim its standby copy when its node is lost, and sets that node's data aside when it returns.
//!
//! A failover is a transfer whose copy is already on the target. Its hold also tells the old node, if that asks a
//! server, that its lease is not renewed.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use extension::Query;
use json::{Value, json};
use views::core::v1::{Node, PersistentVolume, Pod};
use volume_api::standby::{CopyStatus, Former, MAX_AUTOMATIC_DELAY_SECONDS, Place, STATE_ANNOTATION, State};

use super::state::{self, Commit};
use super::{Event, Session, find, plan, pods};
use crate::messages::{Changed, Mirrored};
use crate::objects;
use crate::standby::{self, FENCING_TIME, LEASE_DURATION, ask, state_of};

/// How long the command waits for the servers to declare the node down, and for a failover that is under way.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(20);
const OTHER_FAILOVER_TIMEOUT: Duration = Duration::from_secs(90);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(250);
/// How long a node's step is retried. If it fails after that, the next failover waits for the lease all over again.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// The oldest entry is dropped from [`State::former`]. Its data stays, and `cox volume list` shows it.
const MAX_FORMER: usize = 8;

/// Why a volume is known to have no copy that a failover could use.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct NoCopy(String);

/// Who has decided that the volume's node is lost.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    User,
    Automatic,
}

/// The volumes of one set, and the copy that would replace them.
struct Candidate {
    volumes: Vec<Value>,
    place: Place,
    copy: CopyStatus,
    /// The time of the copy.
    copied: i64,
}

impl Candidate {
    fn volumes(&self) -> Vec<PersistentVolume<'_>> {
        self.volumes.iter().map(PersistentVolume::of).collect()
    }

    fn claims(&self) -> Vec<String> {
        self.volumes().iter().map(|volume| volume.spec().claim_ref().name().to_owned()).collect()
    }

    fn age(&self) -> String {
        util::duration::display(Duration::from_secs(self.copy.age_seconds))
    }
}

/// Whether the machine of a volume's node counts as off. `None` stands for a node that was deleted.
fn is_lost(node: Option<Node<'_>>) -> bool {
    node.is_none_or(|node| standby::is_down(node) || standby::is_out_of_service(node))
}

/// How old the copy was when its volumes' node was lost. The time since then adds nothing to what a failover loses.
fn age_at_loss(copy: &CopyStatus, node: Option<Node<'_>>, now: jiff::Timestamp) -> u64 {
    let ready = node.filter(|node| standby::is_down(*node)).and_then(|node| node.status().conditions().find("Ready"));
    let since = ready.and_then(|ready| ready.last_transition_time().parse::<jiff::Timestamp>().ok());
    let down = since.map_or(0, |since| now.duration_since(since).as_secs().max(0).unsigned_abs());
    // A node that is cut off only from the servers goes on renewing its lease, and writing. The standby's node
    // forgets the last renewal when it restarts.
    copy.age_seconds.saturating_sub(down.min(copy.renewed_seconds_ago.unwrap_or(0)))
}

/// Repeats a step that is safe to repeat, until it succeeds or [`STEP_TIMEOUT`] has passed.
async fn retry<T, F: Future<Output = Result<T>>>(step: impl Fn() -> F) -> Result<T> {
    let started = Instant::now();
    loop {
        match step().await {
            Err(_) if started.elapsed() < STEP_TIMEOUT => tokio::time::sleep(POLL).await,
            outcome => return outcome,
        }
    }
}

impl Session<'_> {
    /// Switches `claim` to its standby copy, together with the claims that share the copy. Fails while their node may
    /// still run their Pods.
    pub async fn fail_over(&self, claim: &str) -> Result<()> {
        let first = self.volume_of(claim).await?;
        let has_standby = state_of(PersistentVolume::of(&first)).is_some_and(|state| state.place.is_some());
        ensure!(has_standby, "it has no standby copy\nhint: `cox volume restore` brings it back from a backup");
        let (started, mut cause) = (Instant::now(), String::new());
        let (stored, nodes) = loop {
            let (stored, nodes) = (self.volume_of(claim).await?, self.nodes().await?);
            let volume = PersistentVolume::of(&stored);
            let home = objects::node_of(volume, &nodes);
            if objects::hostname_of(volume) != objects::hostname_of(PersistentVolume::of(&first)) {
                self.say(format!("claim {claim} is now on {home}, after a failover or move that was under way"));
                return Ok(());
            } else if state::is_under_way(volume) {
                ensure!(started.elapsed() < OTHER_FAILOVER_TIMEOUT, "another command is transferring the volume");
            } else if is_lost(find(&nodes, home).ok()) {
                break (stored, nodes);
            } else if let Ok(probed) = tokio::time::timeout(PROBE_TIMEOUT, self.inspect(volume, home, false)).await
                && let Ok(found) = probed.map_err(|error| cause = format!(" ({})", client::error::message(&*error)))
            {
                // A node without the directory has no writer either, as after its disk was replaced.
                if !found.exists {
                    break (stored, nodes);
                }
                let to = state_of(volume).and_then(|state| state.place).unwrap_or_default().node;
                bail!(
                    "its node {home} is up\nhint: `cox volume move {claim} {to} -n {}` loses nothing",
                    self.namespace
                );
            } else if started.elapsed() > DETECTION_TIMEOUT {
                bail!(
                    "node {home} does not respond, but its machine does, and may still run the Pod{cause}\nhint: turn \
                     the machine off, or run `kubectl taint node {home} node.kubernetes.io/out-of-service=:NoExecute` \
                     if you are sure that its Pods have stopped"
                );
            }
            tokio::time::sleep(POLL).await;
        };
        let candidate = self.candidate(PersistentVolume::of(&stored), &nodes).await?;
        let (node, claims, pods) = (&candidate.place.node, candidate.claims(), self.pods().await?);
        let (target, users) = (find(&nodes, node)?, pods::users(&pods, &claims));
        self.say(format!("the standby copy on {node} is {} old", candidate.age()));
        self.require_replaceable(&users, target).await?;
        let mut obstacle = plan::obstacle(target, &users).map(|why| format!("node {node} cannot run the Pod: {why}"));
        for other in self.companions(claim, &pods).await?.iter().filter(|other| !claims.contains(other)) {
            obstacle = Some(format!("its Pod also needs claim {other}: restore that on {node}"));
        }
        self.switch(&candidate, &nodes, Cause::User).await?;
        match obstacle {
            Some(obstacle) => self.warn(obstacle),
            None if !users.is_empty() => self.await_start(&claims, node).await,
            None => {}
        }
        Ok(())
    }

    /// Fails over if the claim's node is out of service, or if the claim asks for that and its node does not serve it.
    pub async fn fail_over_if_due(&self, claim: &str) -> Result<()> {
        let (stored, nodes) = (self.volume_of(claim).await?, self.nodes().await?);
        let volume = PersistentVolume::of(&stored);
        let node = find(&nodes, objects::node_of(volume, &nodes)).ok();
        if node.is_some_and(Node::is_ready) || state::is_under_way(volume) {
            return Ok(());
        }
        let (candidate, pods) = (self.candidate(volume, &nodes).await?, self.pods().await?);
        let claims = candidate.claims();
        let cause = if node.is_some_and(standby::is_out_of_service) { Cause::User } else { Cause::Automatic };
        if cause == Cause::Automatic {
            let is_fenced = |volume: &PersistentVolume<'_>| is_automatic(*volume, &nodes);
            let users = pods::users(&pods, &claims);
            let serves = |pod: &Pod<'_>| pod.is_ready() && !pod.metadata().is_terminating();
            let has_lapsed = candidate.copy.renewed_seconds_ago.is_some_and(|ago| ago > LEASE_DURATION.as_secs());
            // While only `cox` is stopped there, the app runs on, and a failover would lose its latest writes.
            let is_due = is_lost(node) || has_lapsed || !users.is_empty() && !users.iter().any(serves);
            if !is_due || !candidate.volumes().iter().all(is_fenced) {
                return Ok(());
            }
            let limit = standby::interval_of(volume) + MAX_AUTOMATIC_DELAY_SECONDS;
            let hint = format!("`cox volume failover {claim} -n {}` uses it all the same", self.namespace);
            let age = age_at_loss(&candidate.copy, node, jiff::Timestamp::now());
            ensure!(age <= limit, "the standby copy is too old\nhint: {hint}");
        }
        if let Some(other) = self.companions(claim, &pods).await?.iter().find(|other| !claims.contains(other)) {
            bail!("its Pod also needs claim {other}, which has no standby copy on node {}", candidate.place.node);
        }
        match self.switch(&candidate, &nodes, cause).await {
            Err(error) if error.is::<state::Contended>() => Ok(()),
            switched => switched,
        }
    }

    /// The newest whole copy of the volume on a node that responds.
    async fn candidate(&self, volume: PersistentVolume<'_>, nodes: &[Value]) -> Result<Candidate> {
        let (state, home) = (state_of(volume).unwrap_or_default(), objects::hostname_of(volume));
        let mut problem = None;
        for place in state.place.iter().chain(&state.earlier) {
            if !find(nodes, &place.node).is_ok_and(|node| node.is_ready() && objects::hostname(node) != home) {
                problem.get_or_insert(format!("its standby copy is on node {}, which is not Ready", place.node));
                continue;
            }
            let report = ask(&self.api.with_timeout(STATUS_TIMEOUT), &place.node, "status", &Query::default()).await?;
            let copy = report.copy(&place.set);
            let why = copy.and_then(|copy| copy.error.as_ref()).map(|why| format!(": {why}")).unwrap_or_default();
            // It may be whole, and newer than the next one.
            let is_unreadable = copy.is_some_and(|copy| copy.is_unreadable);
            ensure!(!is_unreadable, "node {} cannot read its standby copy{why}", place.node);
            let Some(copy) = copy.filter(|copy| copy.has(volume.metadata().name())) else {
                problem.get_or_insert(format!("its first standby copy on node {} is not complete{why}", place.node));
                continue;
            };
            let mut volumes = self.volumes().await?;
            volumes.retain(|other| {
                let other = PersistentVolume::of(other);
                let is_bound = other.status().phase() == Some(views::VolumePhase::Bound);
                let is_beside = objects::hostname_of(other) == home && is_bound;
                is_beside && other.spec().claim_ref().namespace() == self.namespace && copy.has(other.metadata().name())
            });
            ensure!(!volumes.is_empty(), state::Contended("another command has just moved the volume"));
            let copied = jiff::Timestamp::now().as_second().saturating_sub_unsigned(copy.age_seconds);
            return Ok(Candidate { volumes, place: place.clone(), copy: copy.clone(), copied });
        }
        bail!(NoCopy(problem.unwrap_or_else(|| "it has no standby copy".to_owned())))
    }

    /// The age of the claim's standby copy, and its node, if a failover could use it. Fails if that is unknown.
    pub(super) async fn usable_standby(&self, claim: &str) -> Result<Option<String>> {
        let (stored, nodes) = (self.volume_of(claim).await?, self.nodes().await?);
        match self.candidate(PersistentVolume::of(&stored), &nodes).await {
            Ok(it) => Ok(Some(format!("node {} has a standby copy that is {} old", it.place.node, it.age()))),
            Err(error) if error.is::<NoCopy>() => Ok(None),
            Err(error) => Err(error.context("check whether this would overwrite the standby copy")),
        }
    }

    async fn switch(&self, candidate: &Candidate, nodes: &[Value], cause: Cause) -> Result<()> {
        let (volumes, claims, to) = (candidate.volumes(), candidate.claims(), &candidate.place.node);
        let (target, home) = (find(nodes, to)?, objects::node_of(volumes[0], nodes));
        let was_ready = find(nodes, home).is_ok_and(Node::is_ready);
        let work = async {
            for &volume in &volumes {
                self.hold_for_failover(volume, to).await?;
            }
            (self.observer)(Event::Reached("volume held"));
            let deadline = Instant::now() + self.revoke_leases(&volumes, nodes, cause).await?;
            loop {
                let is_back = !was_ready && find(&self.nodes().await?, home).is_ok_and(Node::is_ready);
                ensure!(!is_back, "node {home} is back, and keeps the volume");
                let Some(left) = deadline.checked_duration_since(Instant::now()) else { break };
                tokio::time::sleep(left.min(POLL * 4)).await;
            }
            let mut commits = Vec::new();
            for &volume in &volumes {
                self.renew(volume).await?;
                let (hostname, path) =
                    (objects::hostname(target).to_owned(), retry(|| self.inspect(volume, to, false)).await?.path);
                let standby = Some(json!(after_failover(volume, home, candidate)).to_string());
                commits.push((volume.metadata().name(), Commit { hostname, path, other: None, aside: true, standby }));
            }
            let query = self.query_of_all(&volumes).with("set", &candidate.place.set);
            let promoted: Mirrored = retry(|| self.kubelets.call(to, "promote", &query)).await?;
            promoted.volumes.iter().for_each(|changed| self.report_aside(to, changed));
            self.renew(volumes[0]).await?;
            self.stop(&claims, Some(home)).await?;
            self.commit_all(&commits).await
        };
        self.transact(&volumes, Box::pin(work)).await?;
        let time = jiff::Timestamp::from_second(candidate.copied).unwrap_or_default();
        let summary = format!(
            "claim {} failed over from {home} to the copy of {time} on {to}; if {home} returns, it keeps what was \
             written after that",
            claims.join(" and ")
        );
        for &volume in &volumes {
            if let Err(error) = self.record_event(volume, &summary).await {
                self.warn(client::error::message(&*error));
            }
        }
        self.say(summary);
        Ok(())
    }

    async fn record_event(&self, volume: PersistentVolume<'_>, message: &str) -> Result<()> {
        let (claim, now) = (volume.spec().claim_ref(), jiff::Timestamp::now().strftime("%FT%TZ").to_string());
        let event = json!({
            "metadata": {"name": format!("{}.{}", volume.metadata().name(), self.id)},
            "involvedObject": {"apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "namespace": self.namespace, "name": claim.name(), "uid": claim.uid()},
            "type": "Warning", "reason": "FailedOver", "message": message, "source": {"component": "cox-volume"},
            "count": 1, "firstTimestamp": now.as_str(), "lastTimestamp": now.as_str(),
        });
        let created = self.api.create(&format!("/api/v1/namespaces/{}/events", self.namespace), &event).await;
        created.map(drop).context("record the failover as an event")
    }

    /// Returns how long the volumes' node may still run their Pods, once they are held.
    async fn revoke_leases(&self, volumes: &[PersistentVolume<'_>], nodes: &[Value], cause: Cause) -> Result<Duration> {
        let mut wait = Duration::ZERO;
        for state in volumes.iter().filter_map(|volume| state_of(*volume)) {
            let (Some(place), Some(lease)) = (state.place, state.lease) else { continue };
            wait = FENCING_TIME;
            // An earlier copy takes over then. The two nodes may only be cut off together, which a user can rule out.
            if cause == Cause::User && is_lost(find(nodes, &place.node).ok()) {
                continue;
            }
            let query = Query::default().with("set", &place.set).with("lease", &lease.id);
            let revoked = retry(|| ask(&self.api, &place.node, "revoke", &query)).await;
            revoked.context("revoke the lease of the volume's node")?;
        }
        if !wait.is_zero() {
            self.say(format!("waiting {} s for the lease of the volume's node to end", wait.as_secs()));
        }
        Ok(wait)
    }

    /// Sets aside the data that `node` has had since the claim failed over from it. Returns its path, or `None` if
    /// there is none, or if a Pod still has it.
    pub async fn set_former_data_aside(&self, claim: &str, node: &str) -> Result<Option<String>> {
        let (stored, nodes) = (self.volume_of(claim).await?, self.nodes().await?);
        let volume = PersistentVolume::of(&stored);
        let (home, name) = (objects::node_of(volume, &nodes), volume.metadata().name());
        let is_waiting = |former: &Former| former.node == node && former.path.is_empty();
        let is_due = state::of(volume).is_none() && state_of(volume).is_some_and(|it| it.former.iter().any(is_waiting));
        if !is_due || home != node && !self.inspect(volume, node, false).await?.pods.is_empty() {
            return Ok(None);
        }
        let aside = std::sync::OnceLock::new();
        let work = async {
            // A move back to the node has set the data aside itself.
            if home != node {
                // As in any transfer, only a marked copy is touched, and only while the volume's node has its own.
                let query = self.query(volume).with("aside", &true);
                self.announce(volume, node, true).await?;
                retry(|| self.kubelets.call::<Changed>(node, "mark", &query)).await?;
                retry(|| self.kubelets.call::<Changed>(home, "keep", &query)).await?;
                // After a failed attempt, the transfer's clean-up has set the data aside without recording where.
                let query = query.with("earlier", &true);
                let discarded: Changed = retry(|| self.kubelets.call(node, "discard", &query)).await?;
                let known = state_of(volume).unwrap_or_default().former;
                discarded.aside.filter(|path| known.iter().all(|it| it.path != *path)).map(|path| aside.set(path));
            }
            let record = |now: PersistentVolume<'_>| {
                let mut state = state_of(now).unwrap_or_default();
                for former in state.former.iter_mut().filter(|former| is_waiting(former)) {
                    former.path = aside.get().cloned().unwrap_or_default();
                }
                state.former.retain(|former| !is_waiting(former));
                Ok(Some(json!({"metadata": {"annotations": {STATE_ANNOTATION: json!(state).to_string()}}})))
            };
            self.update(name, &record).await.map(drop)
        };
        match self.transact(&[volume], Box::pin(work)).await {
            Err(error) if error.is::<state::Contended>() => Ok(None),
            outcome => outcome.map(|()| aside.into_inner()),
        }
    }
}

/// Whether the volume asks for automatic failover, and its node enforces a lease.
fn is_automatic(volume: PersistentVolume<'_>, nodes: &[Value]) -> bool {
    let lease = state_of(volume).filter(|state| state.obstacle.is_none()).and_then(|state| state.lease);
    standby::mode_of(volume) == Some(volume_api::standby::Mode::Automatic)
        && lease.is_some_and(|lease| lease.is_enforced && lease.holder == objects::node_of(volume, nodes))
}

/// The volume's state once it is on the candidate's node. The controller then places a new copy.
fn after_failover(volume: PersistentVolume<'_>, home: &str, candidate: &Candidate) -> State {
    let State { place, earlier, mut former, .. } = state_of(volume).unwrap_or_default();
    let ended = jiff::Timestamp::now().as_second();
    former.push(Former { node: home.to_owned(), copied: candidate.copied, ended, path: String::new() });
    former.drain(..former.len().saturating_sub(MAX_FORMER));
    // The other copies are of another history than the volume from now on, so they must not replace it.
    let obsolete = place.into_iter().chain(earlier).filter(|place| *place != candidate.place).collect();
    State { obsolete, former, ..State::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_since_the_loss_of_a_node_does_not_make_its_copy_too_old() {
        let now = jiff::Timestamp::constant(1000, 0);
        for (reason, renewed_seconds_ago, expected) in [
            (client::reachability::DOWN_REASON, None, 930),
            (client::reachability::DOWN_REASON, Some(905), 30),
            (client::reachability::DOWN_REASON, Some(100), 830),
            ("NodeStatusUnknown", Some(905), 930),
        ] {
            let node = json!({"status": {"conditions": [{"type": "Ready", "status": "Unknown", "reason": reason,
                "lastTransitionTime": "1970-01-01T00:01:40Z"}]}});
            let copy = CopyStatus { age_seconds: 930, renewed_seconds_ago, ..CopyStatus::default() };
            assert_eq!(age_at_loss(&copy, Some(Node::of(&node)), now), expected, "{reason} {renewed_seconds_ago:?}");
        }
    }
}
