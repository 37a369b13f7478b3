//! Reads what a step needs from the API and the nodes, and stores a volume that a step has changed.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use client::EventType;
use extension::Query;
use futures::future::{join, join_all};
use json::{Value, json};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt as _;
use views::VolumePhase;
use views::core::v1::{PersistentVolume, Pod};
use volume_api::operation::STATUS;
use volume_api::standby::STATE_ANNOTATION;
use volume_api::transfer::{
    ANNOTATION, Goal, LEASES_ANNOTATION, Location, Note, OUTCOME_ANNOTATION, Outcome, SHUTDOWN_ANNOTATION, Transfer,
};
use volume_machine::{Data, Health, View, Volume};
use volume_transfer::{objects, standby};

use super::{Shared, VOLUMES, Worker};

const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// A node that has just lost power is still Ready.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);

/// A view, and the objects that it was made of.
pub(super) struct Seen {
    pub view: View,
    /// In the order of [`View::members`].
    pub stored: Vec<Value>,
    /// The volumes that share its standby copy, including itself.
    pub mates: Vec<Value>,
    pub pods: Vec<Value>,
    /// Of the claim. It is empty unless both are valid names, which the API does not check in a volume.
    pub namespace: String,
}

impl Seen {
    /// The path of a core resource in the claim's namespace.
    pub fn path_of(&self, resource: &str) -> String {
        format!("/api/v1/namespaces/{}/{resource}", if self.namespace.is_empty() { "-" } else { &self.namespace })
    }

    pub fn claim(&self) -> &str {
        PersistentVolume::of(&self.stored[0]).spec().claim_ref().name()
    }

    pub fn transfer(&self) -> Result<&Transfer> {
        self.view.volume.transfer.as_ref().context("the volume has no transfer")
    }
}

/// What the machine needs to know of a Node. `time` is the wall clock's.
pub(crate) fn node(node: &Node, time: i64) -> volume_machine::Node {
    let ready = node.status.iter().flat_map(|it| it.conditions.iter().flatten()).find(|it| it.type_ == "Ready");
    let health = match ready.map(|it| &*it.status) {
        Some("True") => Health::Ready,
        Some("False") => Health::NotReady,
        _ if client::reachability::is_down(node) => Health::Down,
        _ => Health::Silent,
    };
    let since = ready.and_then(|it| it.last_transition_time.as_ref()).filter(|_| !health.may_respond());
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let leases = node.annotations().get(LEASES_ANNOTATION).into_iter().flat_map(|list| list.split(','));
    volume_machine::Node {
        health,
        is_cordoned: node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true)),
        is_out_of_service: health != Health::Ready && taints.any(|taint| taint.key == OUT_OF_SERVICE),
        is_shutting_down: health != Health::Ready && node.annotations().contains_key(SHUTDOWN_ANNOTATION),
        silent_seconds: since.map_or(0, |since| time.saturating_sub(since.0.as_second()).max(0).unsigned_abs()),
        leases: leases.map(str::to_owned).collect(),
    }
}

fn has_valid_claim(volume: PersistentVolume<'_>) -> bool {
    let claim = volume.spec().claim_ref();
    [claim.namespace(), claim.name()].iter().all(|name| api::names::dns1123_subdomain(name).is_empty())
}

/// Whether both are bound on one node and in one namespace.
pub(super) fn are_neighbours(one: PersistentVolume<'_>, other: PersistentVolume<'_>) -> bool {
    let key =
        |it: PersistentVolume<'_>| [objects::hostname_of(it), it.spec().claim_ref().namespace()].map(str::to_owned);
    key(one) == key(other) && [one, other].iter().all(|it| it.status().phase() == Some(VolumePhase::Bound))
}

impl Shared {
    pub(super) fn home_of(&self, volume: PersistentVolume<'_>) -> Option<Arc<Node>> {
        let hostname = objects::hostname_of(volume);
        let is_home = |node: &Node| crate::routes::hostname(node) == hostname;
        self.nodes.get("", hostname).filter(|node| is_home(node)).or_else(|| self.nodes.filter(is_home).pop())
    }

    /// Fails if its transfer is damaged.
    pub(super) fn volume(&self, stored: &Value) -> Result<Volume> {
        let volume = PersistentVolume::of(stored);
        let (metadata, hostname) = (volume.metadata(), objects::hostname_of(volume).to_owned());
        Ok(Volume {
            name: metadata.name().to_owned(),
            namespace: volume.spec().claim_ref().namespace().to_owned(),
            claim: volume.spec().claim_ref().name().to_owned(),
            version: metadata.resource_version().to_owned(),
            node: self.home_of(volume).map_or_else(|| hostname.clone(), |node| node.name_any()),
            hostname,
            path: volume.spec().local().path().to_owned(),
            is_bound: volume.status().phase() == Some(VolumePhase::Bound) && has_valid_claim(volume),
            transfer: Transfer::of(volume).map_err(|why| anyhow!(why))?,
            outcome: Outcome::of(volume),
            standby: standby::state_of(volume).unwrap_or_default(),
            mode: standby::mode_of(volume),
            interval_seconds: standby::interval_of(volume),
        })
    }

    /// Writes what differs, unless the volume has changed since it was read.
    pub(super) async fn store(&self, before: &Volume, after: &Volume) -> Result<()> {
        let is_held = after.transfer.as_ref().is_some_and(|it| it.location.is_held());
        let mut patch = json!({
            "metadata": {"resourceVersion": before.version.as_str(),
                "annotations": {ANNOTATION: after.transfer.as_ref().map(|it| json!(it).to_string())}},
            "spec": {"nodeAffinity": objects::affinity(&after.hostname, is_held), "local": {"path": after.path.as_str()}},
        });
        if after.outcome != before.outcome {
            patch["metadata"]["annotations"][OUTCOME_ANNOTATION] = json!(after.outcome).to_string().into();
        }
        if after.standby != before.standby {
            patch["metadata"]["annotations"][STATE_ANNOTATION] = json!(after.standby).to_string().into();
        }
        let written = self.api.merge_patch(&format!("{VOLUMES}/{}", before.name), &patch).await;
        written.map(drop).with_context(|| format!("update PersistentVolume {}", before.name))
    }
}

impl Worker {
    /// The volume is read first, so a transfer that it has is no newer than the rest.
    pub(super) async fn read(&self) -> Result<Seen> {
        let (shared, time) = (&*self.shared, jiff::Timestamp::now().as_second());
        let get = async |name: &str| {
            let found = shared.api.get_opt(&format!("{VOLUMES}/{}", util::percent::encode(name))).await;
            found.with_context(|| format!("read PersistentVolume {name}"))
        };
        let mut stored = vec![get(&self.name).await?.context("the volume was deleted")?];
        let mut view = View { volume: shared.volume(&stored[0])?, time, ..View::default() };
        let members = view.volume.transfer.as_ref().map(|it| it.plan.members.clone()).unwrap_or_default();
        for member in members.iter().filter(|member| member.volume != self.name) {
            stored.extend(get(&member.volume).await?.filter(|it| objects::is_local_path(PersistentVolume::of(it))));
        }
        view.others = stored[1..].iter().map(|it| shared.volume(it)).collect::<Result<_>>()?;
        let own = PersistentVolume::of(&stored[0]);
        let namespace =
            if has_valid_claim(own) { own.spec().claim_ref().namespace().to_owned() } else { String::new() };
        let set = |it: PersistentVolume<'_>| Some(standby::state_of(it)?.place?.set);
        let shares_set =
            |it: PersistentVolume<'_>| set(own).is_some() && set(it) == set(own) && are_neighbours(own, it);
        let mates: Vec<Value> =
            shared.volumes.lock().values().filter(|it| shares_set(PersistentVolume::of(it))).cloned().collect();
        view.is_first = mates.iter().all(|it| PersistentVolume::of(it).metadata().name() >= self.name.as_str());
        view.new_id = uuid::Uuid::new_v4().to_string();
        let names = view.members().flat_map(|it| {
            let places = it.standby.place.iter().chain(&it.standby.earlier).map(|place| &place.node);
            let others = it.outcome.chores.iter().map(|it| &it.node).chain(it.standby.former.iter().map(|it| &it.node));
            places.chain(others).chain([&it.node]).chain(it.transfer.as_ref().map(|it| &it.to))
        });
        view.nodes = names.filter_map(|name| Some((name.clone(), node(&*shared.nodes.get("", name)?, time)))).collect();
        // Before a transfer has its members, the claims that share the standby stand for them.
        let users =
            stored.iter().chain(mates.iter().filter(|_| view.volume.transfer.is_none())).map(PersistentVolume::of);
        let users = users.filter(|it| {
            it.status().phase() == Some(VolumePhase::Bound) && it.spec().claim_ref().namespace() == namespace
        });
        let claims: Vec<String> = users.map(|it| it.spec().claim_ref().name().to_owned()).collect();
        let mut seen = Seen { view, stored, mates, pods: Vec::new(), namespace };
        self.ask_nodes(&mut seen.view).await;
        seen.pods = shared.api.list(&seen.path_of("pods")).await.context("list the Pods")?;
        seen.pods.retain(|pod| claims.iter().any(|claim| objects::uses(Pod::of(pod), claim)));
        let describe = |pod: Pod<'_>| volume_machine::Pod {
            name: pod.metadata().name().to_owned(),
            node: pod.spec().node_name().to_owned(),
            is_terminating: pod.metadata().is_terminating(),
            grace_seconds: pod.spec().termination_grace_period_seconds().map_or(30, i64::unsigned_abs),
        };
        seen.view.pods = seen.pods.iter().map(Pod::of).map(describe).collect();
        Ok(seen)
    }

    async fn ask_nodes(&self, view: &mut View) {
        let (api, query) = (self.shared.api.with_timeout(NODE_TIMEOUT), Query::default());
        let holders: Vec<String> = view.copy_holders().into_iter().map(str::to_owned).collect();
        let reports = join_all(holders.iter().map(|node| standby::ask(&api, node, STATUS, &query)).collect::<Vec<_>>());
        let data = async {
            let probe = tokio::time::timeout(NODE_TIMEOUT, self.inspect(&self.name, &view.volume.node, false));
            match if view.needs_data() { probe.await.ok().and_then(Result::ok) } else { None } {
                Some(found) if found.exists => Data::Present,
                Some(_) => Data::Lost,
                None => Data::Unknown,
            }
        };
        let (reports, data) = join(reports, data).await;
        view.reports = holders.into_iter().zip(reports).filter_map(|(node, it)| Some((node, it.ok()?))).collect();
        view.data = data;
        let copy = view.volume.transfer.as_ref().and_then(|it| view.reports.get(&it.to)?.copy(it.set()?));
        self.received.store(copy.map_or(0, |copy| copy.received), Relaxed);
    }

    /// Stores a member, and tells the user what has become of it.
    pub(super) async fn write(&self, seen: &Seen, after: &Volume) -> Result<()> {
        let _writing = self.writing.lock().await;
        let found = seen.view.members().zip(&seen.stored).find(|(it, _)| it.name == after.name);
        let (before, stored) = found.context("the volume was not read")?;
        if let Err(error) = self.shared.store(before, after).await {
            // A view can take as long as the time between two of this server's own beats.
            let now = self.own_transfer().await?.filter(|_| client::error::has_code(&*error, 409));
            let beaten = |it: &Volume, now: &Volume| {
                let (mut it, beat) = (Volume { version: now.version.clone(), ..it.clone() }, now.transfer.as_ref()?);
                it.transfer.iter_mut().for_each(|it| (it.beat, it.received) = (beat.beat, beat.received));
                Some(it)
            };
            let Some(now) = now.filter(|now| beaten(before, now).as_ref() == Some(now)) else { return Err(error) };
            self.shared.store(&now, &beaten(after, &now).ok_or(error)?).await?;
        }
        for former in
            after.standby.former.iter().filter(|it| !it.path.is_empty() && !before.standby.former.contains(it))
        {
            let text =
                format!("Node {} has returned. Its newer data is in {}, until you delete it", former.node, former.path);
            self.record(stored, EventType::Warning, "FormerDataKept", text);
        }
        let was = before.transfer.as_ref();
        let point = match (&after.transfer, was) {
            (Some(now), _) if was.is_some_and(|was| was.location == now.location) => return Ok(()),
            (Some(now), _) if now.location.is_held() && !was.is_some_and(|was| was.location.is_held()) => {
                // It only explains to the claim's user why the Pod waits.
                drop(self.annotate_claim(stored, json!({ANNOTATION: command(stored, now)})).await);
                "volume held"
            }
            (Some(now), _) if now.location == Location::Copied => "volume copied",
            (None, Some(was)) if was.location != Location::Requested => {
                self.report_end(stored, was.goal, &after.outcome)
            }
            _ => return Ok(()),
        };
        self.reach(point).await;
        Ok(())
    }

    /// Returns the fault point.
    fn report_end(&self, stored: &Value, goal: Goal, outcome: &Outcome) -> &'static str {
        let (kind, reason, text) = match (&outcome.error, outcome.notes.last()) {
            (Some(why), _) => (EventType::Warning, "TransferUndone", why.replace("\nhint: ", "; ")),
            (None, Some(Note::Info(text))) if goal.is_failover() => (EventType::Warning, "FailedOver", text.clone()),
            (None, Some(Note::Info(text))) => (EventType::Normal, "Transferred", text.clone()),
            (None, _) => return "volume committed",
        };
        tracing::info!(volume = self.name, ?goal, reason, "{text}");
        self.record(stored, kind, reason, text);
        if outcome.error.is_some() { "volume undone" } else { "volume committed" }
    }

    pub(super) async fn reach(&self, point: &'static str) {
        let hold = self.shared.server.fault_point;
        drop(task::spawn_blocking(move || hold(point)).await);
    }

    /// Does nothing unless the claim is bound to the volume. A released volume still names its former claim.
    pub(super) async fn annotate_claim(&self, volume: &Value, annotations: Value) -> Result<()> {
        let volume = PersistentVolume::of(volume);
        let (namespace, claim) = (volume.spec().claim_ref().namespace(), volume.spec().claim_ref().name());
        let path = format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{claim}");
        let found = if has_valid_claim(volume) { self.shared.api.get_opt(&path).await? } else { None };
        if found.is_some_and(|it| it["spec"]["volumeName"] == volume.metadata().name()) {
            let patch = json!({"metadata": {"annotations": annotations}});
            self.shared.api.merge_patch(&path, &patch).await.with_context(|| format!("annotate claim {claim}"))?;
        }
        Ok(())
    }
}

/// The command that a transfer stands for.
fn command(volume: &Value, transfer: &Transfer) -> String {
    let claim = PersistentVolume::of(volume).spec().claim_ref();
    let (namespace, claim) = (claim.namespace(), claim.name());
    match transfer.goal {
        Goal::Failover | Goal::AutomaticFailover => format!("cox volume failover {claim} -n {namespace}"),
        Goal::Restore { .. } => format!("cox volume restore {claim} BACKUP -n {namespace}"),
        Goal::Move | Goal::Drain | Goal::Handover => format!("cox volume move {claim} {} -n {namespace}", transfer.to),
    }
}
