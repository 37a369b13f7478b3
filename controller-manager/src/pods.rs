//! Pods as the controllers see them: is one active, ready, available; and which of several should go first.

use std::cmp::Ordering;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::IpAddr;
use std::sync::Arc;

use api::NamespacedName;
use client::sparse::{self, Claim, Status};
use client::{Commons, Labels};
use compact_str::CompactString;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ContainerPort, ObjectReference, PodCondition, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use semantics::moves::{self, Storage};

/// What the controllers keep of each Pod in the cluster.
#[derive(Clone, Debug)]
#[cfg_attr(test, derive(serde::Deserialize), serde(from = "sparse::Pod"))]
pub struct Pod {
    pub namespace: CompactString,
    pub name: CompactString,
    pub uid: Box<str>,
    pub version: CompactString,
    pub generation: i64,
    pub labels: Labels,
    pub created: Option<Timestamp>,
    /// When it is to be gone at the latest, once it is being deleted.
    pub deletion: Option<Timestamp>,
    /// Deleted with a grace period of 0, by force or by its kubelet once it has stopped. Only finalizers keep it.
    pub is_shut_down: bool,
    /// Empty while it has none.
    pub node: CompactString,
    /// The node that its affinity names, while it is not bound.
    pinned: Option<Box<CompactString>>,
    pub hostname: Box<str>,
    /// The claims that it uses.
    pub claims: Box<[Claim]>,
    pub phase: Phase,
    /// Failed, because its node had to do without it.
    pub evicted: bool,
    pub addresses: Box<[CompactString]>,
    pub ready: bool,
    /// When it became ready, or ceased to be.
    pub turned: Option<Timestamp>,
    /// Since when it is marked as about to be disrupted, if by somebody else than its kubelet.
    pub marked: Option<Box<Timestamp>>,
    /// Of the container that was restarted most often.
    pub restarts: u16,
    /// Of the sidecar that was restarted most often.
    pub sidecar_restarts: u16,
    /// Whether its kubelet last reported a container as running.
    pub has_running_container: bool,
    /// Whether its kubelet has reported it at all.
    pub is_acknowledged: bool,
    /// Whether it is working on a long request. Only [`crate::busy::mark`] sets it.
    pub is_busy: bool,
    /// Changes with what its node gives to its containers.
    pub given: u64,
    /// Set only for Pods of Jobs.
    pub job: Option<Box<crate::job::PodDetails>>,
    pub template: Arc<Template>,
}

/// What the Pods of one template have in common.
#[derive(Debug, PartialEq)]
pub struct Template {
    pub owners: Vec<OwnerReference>,
    pub tolerations: Vec<Toleration>,
    pub ports: Vec<NamedPort>,
    pub host_ports: Vec<HostPort>,
    pub subdomain: String,
    /// The cloud disks in the Pod's spec, as CSI volumes.
    pub disks: Vec<k8s_openapi::api::core::v1::PersistentVolume>,
    pub storage: Storage,
    /// This and the next are here so that they take no memory in the many Pods that lack them.
    pub moving: Option<Box<Moving>>,
    /// Whether the scheduler has found no node.
    pub is_unschedulable: bool,
    deletion_cost: i32,
}

/// The request for a Pod's move, and its condition.
#[derive(Debug, PartialEq, Eq)]
pub struct Moving {
    pub is_requested: bool,
    pub state: Option<moves::State>,
    pub since: Timestamp,
    pub message: String,
}

impl Moving {
    fn of(request: Option<&str>, conditions: &[PodCondition]) -> Option<Box<Self>> {
        let is_requested = request == Some("true");
        let condition = conditions.iter().find(|condition| condition.type_ == moves::CONDITION);
        (is_requested || condition.is_some()).then(|| {
            Box::new(Self {
                is_requested,
                state: condition.and_then(|it| moves::State::parse(it.reason.as_deref()?)),
                since: condition.and_then(|it| it.last_transition_time.as_ref()).map_or(Timestamp::MIN, |time| time.0),
                message: condition.and_then(|it| it.message.clone()).unwrap_or_default(),
            })
        })
    }
}

/// A port that a Service may mean by its name.
#[derive(Debug, PartialEq, Eq)]
pub struct NamedPort {
    pub name: String,
    pub protocol: String,
    pub number: i32,
}

/// A port that a Pod takes on its node.
#[derive(Debug, PartialEq, Eq)]
pub struct HostPort {
    /// `None` for all of the node's addresses.
    pub address: Option<IpAddr>,
    pub protocol: String,
    pub number: i32,
}

impl HostPort {
    fn of(port: &ContainerPort) -> Option<Self> {
        Some(Self {
            number: port.host_port.filter(|number| *number > 0)?,
            address: port.host_ip.as_ref().and_then(|ip| ip.parse().ok()).filter(|ip: &IpAddr| !ip.is_unspecified()),
            protocol: port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
        })
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    #[default]
    Pending,
    Running,
    Succeeded,
    Failed,
    Unknown,
}

static TEMPLATES: Commons<Template> = Commons::new();

impl From<sparse::Pod> for Pod {
    fn from(pod: sparse::Pod) -> Self {
        let claims = pod.claims();
        let job = crate::job::PodDetails::of(&pod);
        let sparse::Pod { metadata: meta, spec, status } = pod;
        let ports = spec.ports().filter_map(|port| {
            let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
            Some(NamedPort { name: port.name.clone()?, protocol, number: port.container_port })
        });
        let cost = meta.annotations.deletion_cost.and_then(|text| text.parse().ok());
        let pinned = pinned_node(&spec);
        let is_sidecar =
            |name: &str| spec.init_containers.iter().flatten().any(|it| it.name == name && it.is_sidecar());
        let sidecars = status.init_container_statuses.iter().flatten().filter(|one| is_sidecar(&one.name));
        let sidecar_restarts = most_restarts(sidecars);
        let conditions = status.conditions.as_deref().unwrap_or_default();
        let volumes = || spec.volumes.iter().flatten();
        let is_unschedulable =
            |it: &PodCondition| it.type_ == "PodScheduled" && it.reason.as_deref() == Some("Unschedulable");
        let template = Template {
            storage: Storage {
                has_claim: !claims.is_empty(),
                has_host_path: volumes().any(|volume| volume.host_path.is_some()),
                has_empty_dir: volumes().any(|volume| volume.empty_dir.is_some()),
            },
            moving: Moving::of(meta.annotations.move_request.as_deref(), conditions),
            is_unschedulable: conditions.iter().any(|it| it.status == "False" && is_unschedulable(it)),
            ports: ports.collect(),
            host_ports: spec.ports().filter_map(HostPort::of).collect(),
            disks: spec.inline_disks(),
            owners: meta.owner_references.unwrap_or_default(),
            tolerations: spec.tolerations.unwrap_or_default(),
            subdomain: spec.subdomain.unwrap_or_default(),
            deletion_cost: cost.unwrap_or(0),
        };
        let owner = template.owners.first().map(|owner| owner.uid.clone());
        let ready = conditions.iter().find(|condition| condition.type_ == "Ready");
        let phase = Phase::of(status.phase.as_deref().unwrap_or_default());
        let statuses = [&status.init_container_statuses, &status.container_statuses];
        let has_running_container = statuses.into_iter().flatten().flatten().any(|one| one.state.running.is_some());
        Self {
            namespace: meta.namespace.unwrap_or_default().into(),
            name: meta.name.unwrap_or_default().into(),
            uid: meta.uid.unwrap_or_default().into(),
            version: meta.resource_version.unwrap_or_default().into(),
            generation: meta.generation.unwrap_or(0),
            labels: meta.labels.unwrap_or_default().into(),
            created: meta.creation_timestamp.map(|time| time.0),
            is_shut_down: meta.deletion_timestamp.is_some() && meta.deletion_grace_period_seconds == Some(0),
            deletion: meta.deletion_timestamp.map(|time| time.0),
            node: spec.node_name.unwrap_or_default().into(),
            pinned,
            hostname: spec.hostname.unwrap_or_default().into(),
            claims,
            phase,
            evicted: phase == Phase::Failed && status.reason.as_deref() == Some("Evicted"),
            ready: ready.is_some_and(|condition| condition.status == "True"),
            turned: ready.and_then(|condition| condition.last_transition_time.as_ref()).map(|time| time.0),
            marked: marked(conditions),
            restarts: most_restarts(status.container_statuses.iter().flatten()),
            sidecar_restarts,
            has_running_container,
            is_acknowledged: status.start_time.is_some(),
            is_busy: false,
            given: given(&status),
            job,
            addresses: addresses(status),
            template: TEMPLATES.share((owner, template.deletion_cost, template.ports.len()), template),
        }
    }
}

fn most_restarts<'a>(statuses: impl Iterator<Item = &'a sparse::ContainerStatus>) -> u16 {
    statuses.map(|one| u16::try_from(one.restart_count.max(0)).unwrap_or(u16::MAX)).max().unwrap_or(0)
}

/// The one node that an unbound Pod requires by name, as the DaemonSet controller writes it.
fn pinned_node(spec: &sparse::Spec) -> Option<Box<CompactString>> {
    if spec.node_name.as_ref().is_some_and(|name| !name.is_empty()) {
        return None;
    }
    let affinity = spec.affinity.as_ref()?.node_affinity.as_ref()?;
    let terms = &affinity.required_during_scheduling_ignored_during_execution.as_ref()?.node_selector_terms;
    let mut fields = terms.iter().flat_map(|term| term.match_fields.iter().flatten());
    match fields.find(|field| field.key == "metadata.name" && field.operator == "In")?.values.as_deref()? {
        [name] => Some(Box::new(name.into())),
        _ => None,
    }
}

/// The addresses in the order of `podIPs`.
fn addresses(status: Status) -> Box<[CompactString]> {
    let all = status.pod_ips.into_iter().flatten().map(|address| address.ip);
    let mut all: Vec<CompactString> = all.chain(status.pod_ip).filter(|ip| !ip.is_empty()).map(Into::into).collect();
    if all.len() > 1 && all.first() == all.last() {
        all.pop();
    }
    all.into()
}

fn marked(conditions: &[PodCondition]) -> Option<Box<Timestamp>> {
    let mark = conditions.iter().find(|condition| condition.type_ == "DisruptionTarget")?;
    let by_others = mark.status == "True" && mark.reason.as_deref() != Some("TerminationByKubelet");
    by_others.then(|| Box::new(mark.last_transition_time.as_ref().map_or(Timestamp::UNIX_EPOCH, |time| time.0)))
}

fn given(status: &Status) -> u64 {
    let all = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
    let mut hasher = DefaultHasher::new();
    all.for_each(|container| container.resources.as_ref().map(|text| text.get()).hash(&mut hasher));
    hasher.finish()
}

impl Phase {
    fn of(text: &str) -> Self {
        match text {
            "" | "Pending" => Self::Pending,
            "Running" => Self::Running,
            "Succeeded" => Self::Succeeded,
            "Failed" => Self::Failed,
            _ => Self::Unknown,
        }
    }
}

impl Pod {
    /// Where it is in the copy, and what queues know it by.
    pub fn key(&self) -> NamespacedName {
        NamespacedName::new(&self.namespace, &self.name)
    }

    /// How events name it.
    pub fn reference(&self) -> ObjectReference {
        ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Pod".to_owned()),
            name: Some(self.name.to_string()),
            namespace: Some(self.namespace.to_string()),
            uid: Some(self.uid.to_string()),
            resource_version: Some(self.version.to_string()),
            ..ObjectReference::default()
        }
    }

    /// How the endpoints of Services name it.
    pub fn target(&self) -> ObjectReference {
        ObjectReference { api_version: None, resource_version: None, ..self.reference() }
    }

    /// The node that the Pod is bound to, or else the one that its affinity requires by name.
    pub fn target_node(&self) -> Option<&str> {
        if self.node.is_empty() { self.pinned.as_deref().map(CompactString::as_str) } else { Some(&self.node) }
    }

    /// Whether it has ended.
    pub fn is_terminal(&self) -> bool {
        matches!(self.phase, Phase::Succeeded | Phase::Failed)
    }

    /// Neither ended nor being deleted.
    pub fn is_active(&self) -> bool {
        !self.is_terminal() && self.deletion.is_none()
    }

    /// Whether its ReplicaSet runs an extra Pod that will take its place.
    pub fn is_being_replaced(&self) -> bool {
        self.template.moving.as_ref().is_some_and(|moving| moving.state == Some(moves::State::Replacing))
    }

    /// Whether the Pod has been ready for `min_ready_seconds`; otherwise, for a ready one, how long it still takes.
    pub fn availability(&self, min_ready_seconds: i32, now: Timestamp) -> Result<(), Option<SignedDuration>> {
        if !self.ready {
            return Err(None);
        }
        if min_ready_seconds == 0 {
            return Ok(());
        }
        let Some(since) = self.turned else { return Err(None) };
        let left = since.duration_until(now);
        let wanted = SignedDuration::from_secs(min_ready_seconds.into());
        if left >= wanted { Ok(()) } else { Err(Some(wanted - left)) }
    }
}

/// What Pods are found by in the informer: their controller's UID, or [`ORPHANS`].
pub fn index(pod: &Pod) -> Option<&str> {
    Some(crate::owner::controller_of(pod).map_or(ORPHANS, |owner| &owner.uid))
}

/// The index value of a namespace's Pods that nobody controls.
pub const ORPHANS: &str = "";

fn phase_rank(phase: Phase) -> u8 {
    match phase {
        Phase::Pending => 0,
        Phase::Unknown => 1,
        _ => 2,
    }
}

/// Orders Pods so that those to delete first come first (upstream's `ActivePodsWithRanks`).
///
/// `crowding` is `Less` if `a` has more related Pods beside it: of two alike, that one goes.
pub fn deletion_order(a: &Pod, b: &Pod, crowding: Ordering) -> Ordering {
    let ready_since = |pod: &Pod| pod.turned.filter(|_| pod.ready);
    (b.node.is_empty().cmp(&a.node.is_empty()))
        .then_with(|| phase_rank(a.phase).cmp(&phase_rank(b.phase)))
        .then_with(|| a.ready.cmp(&b.ready))
        .then_with(|| a.template.deletion_cost.cmp(&b.template.deletion_cost))
        .then_with(|| a.is_busy.cmp(&b.is_busy))
        .then(crowding)
        .then_with(|| newer_first(ready_since(a), ready_since(b)))
        .then_with(|| (b.restarts, b.sidecar_restarts).cmp(&(a.restarts, a.sidecar_restarts)))
        .then_with(|| newer_first(a.created, b.created))
}

fn newer_first(a: Option<Timestamp>, b: Option<Timestamp>) -> Ordering {
    match (a, b) {
        (Some(a), Some(b)) => b.cmp(&a),
        (None, Some(_)) => Ordering::Less,
        (Some(_), None) => Ordering::Greater,
        (None, None) => Ordering::Equal,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use sparse::DELETION_COST;

    use super::*;

    fn to_delete(pods: Vec<Arc<Pod>>, related: &[Arc<Pod>], count: usize) -> Vec<Arc<Pod>> {
        crate::spread::to_delete(pods, related, count, &crate::spread::Topology::default())
    }

    fn pod(name: &str, node: &str, phase: &str, ready: bool, cost: &str, created: &str) -> Arc<Pod> {
        let status = if ready { "True" } else { "False" };
        Arc::new(
            serde_json::from_value(serde_json::json!({
                "metadata": {"name": name, "creationTimestamp": created, "annotations": {DELETION_COST: cost}},
                "spec": {"nodeName": node, "containers": []},
                "status": {"phase": phase, "conditions": [
                    {"type": "Ready", "status": status, "lastTransitionTime": created}]},
            }))
            .unwrap(),
        )
    }

    /// There is one for each Pod of the cluster. What siblings have in common belongs into [`Template`].
    #[test]
    fn a_pod_stays_small() {
        assert!(size_of::<Pod>() <= 304, "{}", size_of::<Pod>());
    }

    #[test]
    fn the_restarts_of_sidecars_decide_between_equal_pods() {
        let restarted = |name: &str, policy: Option<&str>, count: i32| {
            let spec = serde_json::json!({"initContainers": [{"name": "i", "restartPolicy": policy}]});
            let status = serde_json::json!({"initContainerStatuses": [{"name": "i", "restartCount": count}]});
            let pod = serde_json::json!({"metadata": {"name": name}, "spec": spec, "status": status});
            Arc::new(serde_json::from_value::<Pod>(pod).unwrap())
        };
        let all = vec![restarted("init", None, 9), restarted("sidecar", Some("Always"), 1)];
        assert_eq!(to_delete(all, &[], 1)[0].name, "sidecar");
    }

    #[test]
    fn the_least_useful_pods_go_first() {
        let early = "2026-01-01T00:00:00Z";
        let late = "2026-01-02T00:00:00Z";
        let all = vec![
            pod("old-ready", "n1", "Running", true, "0", early),
            pod("new-ready", "n1", "Running", true, "0", late),
            pod("alone-on-node", "n2", "Running", true, "0", late),
            pod("dear", "n1", "Running", true, "10", late),
            pod("unready", "n1", "Running", false, "0", early),
            pod("pending", "n1", "Pending", false, "0", early),
            pod("unassigned", "", "Pending", false, "0", early),
        ];
        let order: Vec<_> = (1..=all.len())
            .map(|count| {
                let picked = to_delete(all.clone(), &all, count);
                picked.last().unwrap().name.clone()
            })
            .take(all.len() - 1)
            .collect();
        assert_eq!(order, ["unassigned", "pending", "unready", "new-ready", "old-ready", "alone-on-node"]);
    }
}
