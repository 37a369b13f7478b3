//! Pods and nodes as the scheduler sees them: parsed once, compared often.

use std::collections::{BTreeMap, HashMap};
use std::num::NonZeroU32;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use api::NamespacedName;
use api::quantity::Quantity;
use client::Commons;
use client::sparse::{Claim, Pod, Spec};
use client::taints::{forbids_scheduling, tolerates};
use compact_str::CompactString;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    Affinity, Node, ObjectReference, PodAffinityTerm, PodCondition, Taint, Toleration, WeightedPodAffinityTerm,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use label_index::Required;

use client::selectors::{Labels, NodeTerm, Selector, fits_node, node_term, node_terms};

use crate::requests::{Requests, Scored};
use crate::signature::Signature;

/// What Pods ask for and nodes have: CPU in thousandths, memory and ephemeral storage in bytes, others by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    pub cpu: i64,
    pub memory: i64,
    pub storage: i64,
    pub others: BTreeMap<String, i64>,
}

impl Resources {
    /// Whether there is more of anything here than in the other.
    pub fn exceeds(&self, other: &Self) -> bool {
        let more = |(name, amount): (&String, &i64)| *amount > other.others.get(name).copied().unwrap_or(0);
        self.cpu > other.cpu
            || self.memory > other.memory
            || self.storage > other.storage
            || self.others.iter().any(more)
    }

    pub fn of(list: Option<&BTreeMap<String, Text>>) -> Self {
        let mut resources = Self::default();
        for (name, text) in list.into_iter().flatten() {
            // The API refuses what is no quantity.
            let Ok(quantity) = Quantity::parse(&text.0) else { continue };
            match name.as_str() {
                "cpu" => resources.cpu = quantity.milli_value(),
                "memory" => resources.memory = quantity.value(),
                "ephemeral-storage" => resources.storage = quantity.value(),
                "pods" => {}
                other => {
                    resources.others.insert(other.to_owned(), quantity.value());
                }
            }
        }
        resources
    }

    pub fn add(&mut self, other: &Self) {
        self.cpu = self.cpu.saturating_add(other.cpu);
        self.memory = self.memory.saturating_add(other.memory);
        self.storage = self.storage.saturating_add(other.storage);
        for (name, amount) in &other.others {
            let slot = self.others.entry(name.clone()).or_default();
            *slot = slot.saturating_add(*amount);
        }
    }

    fn sub(&mut self, other: &Self) {
        self.cpu -= other.cpu;
        self.memory -= other.memory;
        self.storage -= other.storage;
        for (name, amount) in &other.others {
            *self.others.entry(name.clone()).or_default() -= amount;
        }
    }

    /// The larger of both in each resource.
    pub fn max(&mut self, other: &Self) {
        self.cpu = self.cpu.max(other.cpu);
        self.memory = self.memory.max(other.memory);
        self.storage = self.storage.max(other.storage);
        for (name, amount) in &other.others {
            let slot = self.others.entry(name.clone()).or_default();
            *slot = (*slot).max(*amount);
        }
    }
}

/// One term of Pod affinity or anti-affinity, with its weight when it is only preferred.
#[derive(Clone, Debug, PartialEq)]
pub struct AffinityTerm {
    pub topology_key: String,
    pub selector: Selector,
    namespaces: Vec<String>,
    namespace_selector: Selector,
    pub weight: i64,
}

impl AffinityTerm {
    /// `namespace` is that of the Pod that has the term. The API server merged `matchLabelKeys` and
    /// `mismatchLabelKeys` into the selector when the Pod was created, and later labels do not count.
    fn of(namespace: &str, term: &PodAffinityTerm, weight: i64) -> Self {
        let mut namespaces = term.namespaces.clone().unwrap_or_default();
        if namespaces.is_empty() && term.namespace_selector.is_none() {
            namespaces.push(namespace.to_owned());
        }
        namespaces.sort_unstable();
        let selector = Selector::of(term.label_selector.as_ref());
        let namespace_selector = Selector::of(term.namespace_selector.as_ref());
        Self { topology_key: term.topology_key.clone(), selector, namespaces, namespace_selector, weight }
    }

    /// What a Pod needs to count for the term. A namespace selector stands for all namespaces here.
    pub fn required(&self) -> Required {
        let is_listed = self.namespace_selector.requirements().is_none();
        let scope = if is_listed { Required::in_namespaces(&self.namespaces) } else { Required::everything() };
        crate::placed::required(scope, &self.selector)
    }

    /// Whether a Pod counts for the term. `namespaces` gives a namespace's labels.
    pub fn matches(&self, pod: &PodInfo, namespaces: &HashMap<String, Labels>) -> bool {
        let in_namespace = self.namespaces.binary_search_by(|it| it.as_str().cmp(&pod.namespace)).is_ok()
            || self.namespace_selector.is_everything()
            || namespaces.get(&*pod.namespace).is_some_and(|labels| self.namespace_selector.matches(labels));
        in_namespace && self.selector.matches(&pod.labels)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct SpreadConstraint {
    pub max_skew: i64,
    pub topology_key: String,
    pub hard: bool,
    pub selector: Selector,
    pub min_domains: i64,
    pub honor_affinity: bool,
    pub honor_taints: bool,
    /// Not written in the Pod but upstream's default: nodes without the label are not set back for it.
    pub implied: bool,
}

impl SpreadConstraint {
    /// Upstream's default constraints: Pods of one Service or controller apart over hosts and zones, softly.
    fn implied(selector: &Selector) -> Vec<Self> {
        let soft = |topology_key: &str, max_skew| Self {
            max_skew,
            topology_key: topology_key.to_owned(),
            hard: false,
            selector: selector.clone(),
            min_domains: 1,
            honor_affinity: true,
            honor_taints: false,
            implied: true,
        };
        vec![soft("kubernetes.io/hostname", 3), soft("topology.kubernetes.io/zone", 5)]
    }
}

/// A port of the node that a Pod takes: address (empty for all), protocol, number.
pub type HostPort = (String, String, i32);

/// A Pod with everything that scheduling asks of it, and nothing else: it is what the informer keeps of each Pod in the
/// cluster. What it demands is that of its siblings, too, and there once for all of them.
#[derive(Clone, Debug)]
pub struct PodInfo {
    pub uid: Box<str>,
    pub namespace: CompactString,
    pub name: CompactString,
    pub resource_version: CompactString,
    generation: Option<NonZeroU32>,
    pub labels: client::Labels,
    /// Empty while the Pod has no node.
    pub node: CompactString,
    pub deleting: bool,
    /// It is terminating because a scheduler preempted it.
    pub preempted: bool,
    /// Whether the controller that moves Pods asks where a replacement of this one would run.
    pub is_move_proposed: bool,
    pub claims: Box<[Claim]>,
    pub started: Option<Timestamp>,
    /// The condition that says why it waits.
    pub unscheduled: Option<Box<PodCondition>>,
    demands: Arc<Demands>,
    unbound: Option<Box<Unbound>>,
}

/// What only a Pod without a node needs.
#[derive(Clone, Debug, Default)]
struct Unbound {
    /// The only node that its affinity allows. Not in [`Demands`], so that a DaemonSet's Pods share those.
    pinned_node: Option<String>,
    /// `status.nominatedNodeName`.
    nominated_node: Option<String>,
    /// Upstream's default spread, if it has none of its own.
    implied: Box<[SpreadConstraint]>,
    /// The only architectures for which its images exist.
    architectures: Option<std::collections::BTreeSet<String>>,
}

/// What the Pods of one template ask for.
#[derive(Debug, PartialEq)]
pub struct Demands {
    pub owner: Option<Owner>,
    pub ours: bool,
    pub gated: bool,
    pub priority: i32,
    pub may_preempt: bool,
    pub requests: Resources,
    pub scored: Scored,
    /// It has `spec.resourceClaims`.
    pub claims_devices: bool,
    /// A restart rule needs a node that declares [`RESTART_ALL_FEATURE`].
    pub restarts_all_containers: bool,
    pub node_selector: Labels,
    /// Without the requirement that is in [`PodInfo::pinned_node`].
    pub node_terms: Option<Vec<NodeTerm>>,
    pub preferred_nodes: Vec<(i64, NodeTerm)>,
    pub tolerations: Vec<Toleration>,
    pub affinity: Vec<AffinityTerm>,
    pub anti_affinity: Vec<AffinityTerm>,
    pub preferred_affinity: Vec<AffinityTerm>,
    pub preferred_anti_affinity: Vec<AffinityTerm>,
    own_spread: Vec<SpreadConstraint>,
    pub host_ports: Vec<HostPort>,
    pub images: Vec<String>,
    pub init_images: Vec<String>,
    pub volume_images: Vec<String>,
    /// The cloud disks in the Pod's spec, as CSI volumes.
    pub disks: Vec<k8s_openapi::api::core::v1::PersistentVolume>,
}

/// Who controls a Pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    pub kind: String,
    pub name: String,
}

/// Pods whose `spec.schedulerName` is this are ours.
const SCHEDULER: &str = "default-scheduler";

/// The only entry of a node's `status.declaredFeatures` that scheduling depends on.
const RESTART_ALL_FEATURE: &str = "RestartAllContainersOnContainerExits";

static DEMANDS: Commons<Demands> = Commons::new();

impl Demands {
    fn of(namespace: &str, labels: &Labels, owner: Option<Owner>, spec: Spec, requests: Requests) -> Self {
        let restarts_all_containers = spec
            .containers_by_role()
            .flat_map(|(_, container)| container.restart_policy_rules.iter().flatten())
            .any(|rule| rule.action == "RestartAllContainers");
        let (own_spread, host_ports, disks) = (spread(labels, &spec), host_ports(&spec), spec.inline_disks());
        let Affinity { node_affinity, pod_affinity, pod_anti_affinity } = spec.affinity.unwrap_or_default();
        let (node, near) = (node_affinity.unwrap_or_default(), pod_affinity.unwrap_or_default());
        let far = pod_anti_affinity.unwrap_or_default();
        let hard = |list: Option<Vec<PodAffinityTerm>>| {
            list.iter().flatten().map(|term| AffinityTerm::of(namespace, term, 0)).collect::<Vec<_>>()
        };
        let soft = |list: Option<Vec<WeightedPodAffinityTerm>>| {
            let each = list.iter().flatten();
            let term = |w: &WeightedPodAffinityTerm| AffinityTerm::of(namespace, &w.pod_affinity_term, w.weight.into());
            each.map(term).collect::<Vec<_>>()
        };
        let preferred = node.preferred_during_scheduling_ignored_during_execution.iter().flatten();
        Self {
            owner,
            ours: spec.scheduler_name.as_deref().unwrap_or(SCHEDULER) == SCHEDULER,
            gated: spec.scheduling_gates.is_some_and(|gates| !gates.is_empty()),
            priority: spec.priority.unwrap_or(0),
            may_preempt: spec.preemption_policy.as_deref() != Some("Never"),
            requests: requests.exact,
            scored: requests.scored,
            claims_devices: spec.resource_claims.is_some_and(|claims| !claims.is_empty()),
            restarts_all_containers,
            node_selector: spec.node_selector.unwrap_or_default(),
            node_terms: node_terms(node.required_during_scheduling_ignored_during_execution.as_ref()),
            preferred_nodes: preferred.map(|term| (term.weight.into(), node_term(&term.preference))).collect(),
            tolerations: spec.tolerations.unwrap_or_default(),
            affinity: hard(near.required_during_scheduling_ignored_during_execution),
            anti_affinity: hard(far.required_during_scheduling_ignored_during_execution),
            preferred_affinity: soft(near.preferred_during_scheduling_ignored_during_execution),
            preferred_anti_affinity: soft(far.preferred_during_scheduling_ignored_during_execution),
            own_spread,
            host_ports,
            disks,
            images: spec.containers.into_iter().filter_map(|container| container.image).collect(),
            init_images: spec.init_containers.into_iter().flatten().filter_map(|container| container.image).collect(),
            volume_images: spec.volumes.into_iter().flatten().filter_map(|volume| volume.image?.reference).collect(),
        }
    }

    /// The same, if Pods had it before.
    fn shared(self) -> Arc<Self> {
        let owner = self.owner.as_ref().map(|owner| owner.name.clone());
        DEMANDS.share((owner, self.images.first().cloned(), self.requests.cpu, self.requests.memory), self)
    }
}

/// If the only term of the required node affinity names one node, removes that requirement and returns the name.
fn take_pinned_node(spec: &mut Spec) -> Option<String> {
    let affinity = spec.affinity.as_mut()?.node_affinity.as_mut()?;
    let required = &mut affinity.required_during_scheduling_ignored_during_execution;
    let [term] = required.as_mut()?.node_selector_terms.as_mut_slice() else { return None };
    let fields = term.match_fields.as_mut()?;
    let position = fields.iter().position(|field| {
        field.key == "metadata.name" && field.operator == "In" && field.values.as_ref().is_some_and(|v| v.len() == 1)
    })?;
    let name = fields.remove(position).values?.pop();
    // An empty term would match no node.
    if fields.is_empty() && term.match_expressions.as_ref().is_none_or(Vec::is_empty) {
        *required = None;
    }
    name
}

fn is_preemption(condition: &PodCondition) -> bool {
    condition.type_ == "DisruptionTarget"
        && condition.status == "True"
        && condition.reason.as_deref() == Some("PreemptionByScheduler")
}

fn is_proposed_move(condition: &PodCondition) -> bool {
    use semantics::moves::{CONDITION, State};
    condition.type_ == CONDITION && condition.reason.as_deref() == Some(State::Proposed.reason())
}

impl Deref for PodInfo {
    type Target = Demands;

    fn deref(&self) -> &Demands {
        &self.demands
    }
}

impl PodInfo {
    /// How often its spec was written, as far as this is kept: a count beyond four thousand million is not.
    pub fn generation(&self) -> Option<i64> {
        self.generation.map(|count| count.get().into())
    }

    pub fn of(pod: Pod) -> Self {
        let claims = pod.claims();
        let Pod { metadata: meta, mut spec, status } = pod;
        let requests = Requests::of(&spec, &status);
        let namespace = meta.namespace.unwrap_or_default();
        let labels = meta.labels.unwrap_or_default();
        let owner = meta.owner_references.into_iter().flatten().find(|owner| owner.controller == Some(true));
        let owner = owner.map(|owner| Owner { kind: owner.kind, name: owner.name });
        let deleting = meta.deletion_timestamp.is_some();
        let preempted = deleting && status.conditions.iter().flatten().any(is_preemption);
        let is_move_proposed = status.conditions.iter().flatten().any(is_proposed_move);
        let mut conditions = status.conditions.into_iter().flatten();
        let unscheduled = conditions.find(|condition| condition.type_ == "PodScheduled" && condition.status == "False");
        let node: CompactString = spec.node_name.take().unwrap_or_default().into();
        let pinned_node = take_pinned_node(&mut spec).filter(|_| node.is_empty() || is_move_proposed);
        let nominated_node = status.nominated_node_name.filter(|name| node.is_empty() && !name.is_empty());
        let unbound = (pinned_node.is_some() || nominated_node.is_some())
            .then(|| Box::new(Unbound { pinned_node, nominated_node, ..Unbound::default() }));
        Self {
            uid: meta.uid.unwrap_or_default().into(),
            name: meta.name.unwrap_or_default().into(),
            resource_version: meta.resource_version.unwrap_or_default().into(),
            generation: meta.generation.and_then(|count| NonZeroU32::new(count.try_into().ok()?)),
            node,
            deleting,
            preempted,
            is_move_proposed,
            claims,
            started: status.start_time.map(|time| time.0),
            unscheduled: unscheduled.map(Box::new),
            demands: Demands::of(&namespace, &labels, owner, spec, requests).shared(),
            unbound,
            namespace: namespace.into(),
            labels: labels.into(),
        }
    }

    /// The Pod with upstream's default spread over its siblings, unless it says itself how it is to be spread.
    ///
    /// `siblings` selects the Pods of the same Services and controller, when there are such.
    pub fn beside(mut self, siblings: Option<Selector>) -> Self {
        if let Some(siblings) = siblings
            && self.own_spread.is_empty()
        {
            self.unbound.get_or_insert_default().implied = SpreadConstraint::implied(&siblings).into();
        }
        self
    }

    /// Makes it also prefer the domains with the fewest Pods of its own revision, which `revision` selects. Its
    /// constraints count the old Pods too, so the spread could otherwise be lost when those are gone.
    pub fn among(mut self, revision: &Selector) -> Self {
        let soft = |own: &SpreadConstraint| SpreadConstraint {
            max_skew: 1,
            hard: false,
            selector: revision.clone(),
            min_domains: 1,
            ..own.clone()
        };
        let all = self.own_spread.iter().cloned().chain(self.own_spread.iter().map(soft)).collect();
        self.unbound.get_or_insert_default().implied = all;
        self
    }

    /// A further Pod like this one, which has no node yet.
    pub fn replacement(&self) -> Self {
        Self { uid: Box::default(), name: CompactString::default(), node: CompactString::default(), ..self.clone() }
    }

    /// Whether its spec has spread constraints.
    pub fn has_own_spread(&self) -> bool {
        !self.own_spread.is_empty()
    }

    /// Restricts it to nodes of these architectures.
    pub fn on(mut self, architectures: std::collections::BTreeSet<String>) -> Self {
        self.unbound.get_or_insert_default().architectures = Some(architectures);
        self
    }

    /// What [`Self::on`] set.
    pub fn architectures(&self) -> Option<&std::collections::BTreeSet<String>> {
        self.unbound.as_ref()?.architectures.as_ref()
    }

    /// How it is to be spread.
    pub fn spread(&self) -> &[SpreadConstraint] {
        match &self.unbound {
            Some(unbound) if !unbound.implied.is_empty() => &unbound.implied,
            _ => &self.own_spread,
        }
    }

    /// The only node that an unbound Pod may run on, if its affinity names one, as that of a DaemonSet's Pods does.
    pub fn pinned_node(&self) -> Option<&str> {
        self.unbound.as_ref()?.pinned_node.as_deref()
    }

    /// The nominated node in an unbound Pod's status, which may lag behind the scheduler's own nominations.
    pub fn nominated_node(&self) -> Option<&str> {
        self.unbound.as_ref()?.nominated_node.as_deref()
    }

    /// Its namespace and name.
    pub fn key(&self) -> NamespacedName {
        NamespacedName::new(&self.namespace, &self.name)
    }

    /// Whether one of its spread constraints is `DoNotSchedule`.
    pub fn has_hard_spread(&self) -> bool {
        self.own_spread.iter().any(|constraint| constraint.hard)
    }

    /// Whether it is pinned to another node than this.
    pub fn is_pinned_elsewhere(&self, node: &NodeInfo) -> bool {
        self.pinned_node().is_some_and(|name| name != node.name)
    }

    /// Whether it is to be scheduled by us, or takes room on a node.
    pub fn concerns_us(&self) -> bool {
        self.ours || !self.node.is_empty()
    }

    /// Whether both ask the same of nodes.
    pub fn demands_as(&self, other: &Self) -> bool {
        self.labels == other.labels && (Arc::ptr_eq(&self.demands, &other.demands) || self.demands == other.demands)
    }

    /// Whether what is found out about a node for one holds for the other (claims and the pinned node apart).
    pub fn is_like(&self, other: &Self) -> bool {
        self.namespace == other.namespace && self.spread() == other.spread() && self.demands_as(other)
    }

    /// How events name the Pod.
    pub fn reference(&self) -> ObjectReference {
        ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Pod".to_owned()),
            name: Some(self.name.to_string()),
            namespace: Some(self.namespace.to_string()),
            uid: Some(self.uid.to_string()),
            resource_version: Some(self.resource_version.to_string()),
            ..ObjectReference::default()
        }
    }

    /// Whether other Pods' places matter to this one, or this one's to others.
    pub fn has_terms(&self) -> bool {
        !self.affinity.is_empty()
            || !self.anti_affinity.is_empty()
            || !self.preferred_affinity.is_empty()
            || !self.preferred_anti_affinity.is_empty()
    }

    /// Whether the labels and terms that the Pod demands of a node hold.
    pub fn wants_node(&self, node: &NodeInfo) -> bool {
        !self.is_pinned_elsewhere(node)
            && fits_node(&self.node_selector, self.node_terms.as_deref(), &node.name, &node.labels)
    }

    pub fn tolerates(&self, taint: &Taint) -> bool {
        self.tolerations.iter().any(|toleration| tolerates(toleration, taint))
    }

    /// The first taint of a node that keeps the Pod away.
    pub fn untolerated<'a>(&self, node: &'a NodeInfo) -> Option<&'a Taint> {
        node.taints.iter().find(|taint| forbids_scheduling(&taint.effect) && !self.tolerates(taint))
    }
}

fn spread(labels: &Labels, spec: &Spec) -> Vec<SpreadConstraint> {
    let each = spec.topology_spread_constraints.iter().flatten().map(|constraint| {
        let mut selector = Selector::of(constraint.label_selector.as_ref());
        for key in constraint.match_label_keys.iter().flatten() {
            if let Some(value) = labels.get(key) {
                selector = selector.and(key, value);
            }
        }
        SpreadConstraint {
            max_skew: constraint.max_skew.into(),
            topology_key: constraint.topology_key.clone(),
            hard: constraint.when_unsatisfiable == "DoNotSchedule",
            selector,
            min_domains: constraint.min_domains.unwrap_or(1).into(),
            honor_affinity: constraint.node_affinity_policy.as_deref() != Some("Ignore"),
            honor_taints: constraint.node_taints_policy.as_deref() == Some("Honor"),
            implied: false,
        }
    });
    each.collect()
}

fn host_ports(spec: &Spec) -> Vec<HostPort> {
    spec.ports()
        .filter_map(|port| {
            let number = port.host_port.filter(|number| *number > 0)?;
            let address = port.host_ip.clone().filter(|ip| ip != "0.0.0.0").unwrap_or_default();
            Some((address, port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()), number))
        })
        .collect()
}

/// A node with the Pods that run, or are about to run, on it.
#[derive(Clone, Debug)]
pub struct NodeInfo {
    /// Changes with everything that scheduling looks at: what was found out about one version holds while it stays.
    pub version: Version,
    /// Changes with the Node object, but not with the Pods on it.
    pub object_version: Version,
    pub name: String,
    pub labels: Labels,
    pub taints: Vec<Taint>,
    pub unschedulable: bool,
    pub allocatable: Resources,
    pub max_pods: i64,
    /// It declares [`RESTART_ALL_FEATURE`].
    pub restarts_all_containers: bool,
    /// Size in bytes of each image on the node, by each of its names.
    pub images: HashMap<String, i64>,
    pub pods: Vec<Arc<PodInfo>>,
    /// One for each of `pods`, in the same order.
    signatures: Vec<Signature>,
    /// The lowest priority among `pods`, or the highest possible if there is none.
    pub lowest_priority: i32,
    pub requested: Resources,
    pub scored: Scored,
}

/// Tells the states of all nodes apart: no two that differ bear the same. A later one is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(u64);

impl Version {
    /// One that is greater than all so far.
    pub fn next() -> Self {
        static LAST: AtomicU64 = AtomicU64::new(0);
        Self(LAST.fetch_add(1, Ordering::Relaxed))
    }
}

impl NodeInfo {
    pub fn of(node: Node) -> Self {
        let Node { metadata: meta, spec, status } = node;
        let (spec, status) = (spec.unwrap_or_default(), status.unwrap_or_default());
        let max_pods = status.allocatable.as_ref().and_then(|all| all.get("pods"));
        let max_pods = max_pods.and_then(|text| Quantity::parse(&text.0).ok()).map_or(0, |quantity| quantity.value());
        let mut images = HashMap::new();
        for image in status.images.into_iter().flatten() {
            for name in image.names.into_iter().flatten() {
                images.insert(name, image.size_bytes.unwrap_or(0));
            }
        }
        Self {
            version: Version::next(),
            object_version: Version::next(),
            name: meta.name.unwrap_or_default(),
            labels: meta.labels.unwrap_or_default(),
            taints: spec.taints.unwrap_or_default(),
            unschedulable: spec.unschedulable == Some(true),
            allocatable: Resources::of(status.allocatable.as_ref()),
            max_pods,
            restarts_all_containers: status.declared_features.iter().flatten().any(|name| name == RESTART_ALL_FEATURE),
            images,
            pods: Vec::new(),
            signatures: Vec::new(),
            lowest_priority: i32::MAX,
            requested: Resources::default(),
            scored: Scored::default(),
        }
    }

    pub fn add(&mut self, pod: Arc<PodInfo>) {
        self.version = Version::next();
        self.scored.add(pod.scored);
        self.requested.add(&pod.requests);
        self.lowest_priority = self.lowest_priority.min(pod.priority);
        self.signatures.push(Signature::of(&pod.namespace, pod.labels.iter()));
        self.pods.push(pod);
    }

    /// The Pods that may have the required namespace and labels: all that do, and few others.
    pub fn candidates(&self, required: Signature) -> impl Iterator<Item = &Arc<PodInfo>> {
        let pods = self.signatures.iter().zip(&self.pods);
        pods.filter(move |(signature, _)| signature.may_match(required)).map(|(_, pod)| pod)
    }

    pub fn remove(&mut self, uid: &str) -> Option<Arc<PodInfo>> {
        let index = self.pods.iter().position(|pod| *pod.uid == *uid)?;
        let pod = self.pods.swap_remove(index);
        self.signatures.swap_remove(index);
        self.version = Version::next();
        self.scored.subtract(pod.scored);
        self.requested.sub(&pod.requests);
        self.lowest_priority = self.pods.iter().map(|other| other.priority).min().unwrap_or(i32::MAX);
        Some(pod)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use client::sparse::Status;
    use serde_json::json;

    use super::*;

    /// There is one for each Pod of the cluster. What siblings have in common belongs into [`Demands`].
    #[test]
    fn a_pod_stays_small() {
        assert!(size_of::<PodInfo>() <= 208, "{}", size_of::<PodInfo>());
    }

    #[test]
    fn a_pod_asks_for_its_peak() {
        let cpu = |n: u32| json!({"requests": {"cpu": format!("{n}m")}});
        let cases = [
            (json!([{"resources": cpu(100)}, {"resources": cpu(200)}]), json!([]), 300),
            (json!([{"resources": cpu(100)}]), json!([{"resources": cpu(500)}]), 500),
            (json!([{"resources": cpu(100)}]), json!([{"resources": cpu(50), "restartPolicy": "Always"}]), 150),
            (
                json!([{"resources": cpu(100)}]),
                json!([{"resources": cpu(50), "restartPolicy": "Always"}, {"resources": cpu(200)}]),
                250,
            ),
        ];
        for (containers, init, expected) in cases {
            let mut spec = json!({"containers": containers, "initContainers": init});
            for list in ["containers", "initContainers"] {
                for container in spec[list].as_array_mut().unwrap() {
                    container["name"] = json!("c");
                }
            }
            let typed: Spec = serde_json::from_value(spec.clone()).unwrap();
            assert_eq!(Requests::of(&typed, &Status::default()).exact.cpu, expected, "{spec}");
        }
    }

    #[test]
    fn a_pod_that_is_resized_takes_the_most_of_what_it_asks_for_and_has() {
        let cpu = |amount: &str| json!({"requests": {"cpu": amount}});
        for (asked, had, given, reason, expected) in [
            ("1", "500m", "500m", "Deferred", 1000),
            ("100", "500m", "500m", "Infeasible", 500),
            ("200m", "500m", "500m", "", 500),
            ("200m", "500m", "700m", "", 700),
            ("200m", "200m", "200m", "", 200),
        ] {
            let conditions = json!([{"type": "PodResizePending", "status": "True", "reason": reason}]);
            let one = json!({"name": "c", "resources": cpu(had), "allocatedResources": {"cpu": given}});
            let status = json!({"conditions": conditions, "containerStatuses": [one]});
            let status: Status = serde_json::from_str(&status.to_string()).unwrap();
            let spec: Spec =
                serde_json::from_value(json!({"containers": [{"name": "c", "resources": cpu(asked)}]})).unwrap();
            assert_eq!(Requests::of(&spec, &status).exact.cpu, expected, "{asked} {had} {given} {reason}");
            let status = json!({"conditions": conditions, "resources": cpu(had), "allocatedResources": {"cpu": given}});
            let status: Status = serde_json::from_str(&status.to_string()).unwrap();
            let spec = Spec { resources: serde_json::from_value(cpu(asked)).unwrap(), ..Spec::default() };
            assert_eq!(
                Requests::of(&spec, &status).exact.cpu,
                expected,
                "the Pod itself: {asked} {had} {given} {reason}"
            );
        }
    }
}
