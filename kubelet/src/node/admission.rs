//! Whether a Pod that was bound to this node may run on it: upstream's predicates at the kubelet, with their reasons.

use std::sync::Arc;

use client::selectors::{fits_node, node_terms};
use k8s_openapi::api::core::v1::{ContainerPort, Node, Pod};

use crate::agent::Agent;
use crate::counts::Count;
use crate::node::{preemption, requirements, sysctl};
use crate::pod::machine::resize;
use crate::pod::registry::Snapshot;
use crate::{eviction, qos, quantity, spec};

/// Reason and message of a rejection.
pub type Refusal = (String, String);

/// Whether the node takes a Pod; a critical one takes the place of others, which are returned and have to go.
///
/// # Errors
/// It does not, and why.
pub fn check(agent: &Agent, node: Option<&Node>, pod: &Pod) -> Result<Vec<Arc<Pod>>, Refusal> {
    if let Some(message) = eviction::refusal(agent.evictions.known(), pod) {
        return Err((eviction::REASON.to_owned(), message));
    }
    if let Some(refused) = sysctl::check(pod, &agent.config.unsafe_sysctls) {
        return Err(refused);
    }
    if let Some(refused) = requirements::check(pod, kubelet_runtime::has_apparmor) {
        return Err(refused);
    }
    let others = others(agent, pod);
    let lacks = lacks(agent, pod, &others);
    let others = pods(&others);
    if let Some(refused) = node.and_then(|node| mismatch(pod, node)).or_else(|| ports_taken(pod, &others))
        && (lacks.is_empty() || qos::is_critical(pod))
    {
        return Err(refused);
    }
    let Some(first) = lacks.first() else { return Ok(Vec::new()) };
    if !qos::is_critical(pod) {
        return Err(first.refusal());
    }
    agent.counts.add(Count::Preemptions, &format!("preemption_signal=\"{}\"", first.name));
    let missing = lacks.iter().map(|lack| (lack.name.clone(), lack.excess())).collect();
    preemption::choose(pod, &others, &missing).ok_or_else(|| {
        let missing: Vec<String> =
            missing.iter().map(|(name, amount)| format!("(res: {name}, q: {amount}), ")).collect();
        let message = format!(
            "Unexpected error while attempting to recover from admission failure: preemption: error finding a set of \
             pods to preempt: no set of running pods found to reclaim resources: [{}]",
            missing.concat()
        );
        ("UnexpectedAdmissionError".to_owned(), message)
    })
}

/// Why the Node's labels or taints exclude the Pod, if they do.
pub fn mismatch(pod: &Pod, node: &Node) -> Option<Refusal> {
    let failed = |name: &str, why: &str| Some((name.to_owned(), format!("Predicate {name} failed: {why}")));
    if !affine(pod, node) {
        return failed("NodeAffinity", "node(s) didn't match Pod's node affinity/selector");
    }
    let tolerations = spec::spec(pod).tolerations.as_deref().unwrap_or_default();
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let is_untolerated = taints.any(|taint| {
        taint.effect == "NoExecute" && !tolerations.iter().any(|it| client::taints::tolerates(it, taint))
    });
    if is_untolerated && !spec::is_static(pod) {
        return failed("TaintToleration", "node(s) had taints that the pod didn't tolerate");
    }
    None
}

/// The Pods beside this one that take something of the node. One that has reported its end does not any more, as
/// upstream: the scheduler counts it no longer.
fn others(agent: &Agent, pod: &Pod) -> Vec<Arc<Snapshot>> {
    let holds = |s: &Snapshot| {
        s.active && !spec::is_terminal_phase(s.status.phase.as_deref()) && spec::uid(&s.pod) != spec::uid(pod)
    };
    agent.pods.all().iter().filter(|e| !e.is_dismissed()).map(|e| e.snapshot()).filter(|s| holds(s)).collect()
}

fn pods(snapshots: &[Arc<Snapshot>]) -> Vec<Arc<Pod>> {
    snapshots.iter().map(|snapshot| snapshot.pod.clone()).collect()
}

/// Why a Pod that runs here cannot have what it asks: reason and message of its condition. One that asks more than the
/// node has will never get it.
pub fn no_room(agent: &Agent, pod: &Pod) -> Option<resize::Refusal> {
    let allocatable = agent.allocatable();
    let asked = [("cpu", allocatable.cpu_millis), ("memory", allocatable.memory_bytes)]
        .map(|(name, capacity)| (name, qos::pod_request(pod, name), capacity));
    if let Some((name, asked, capacity)) = asked.iter().find(|(_, asked, capacity)| asked > capacity) {
        let message = format!("Node didn't have enough capacity: {name}, requested: {asked}, capacity: {capacity}");
        return Some(resize::Refusal::Infeasible(message));
    }
    let others = others(agent, pod);
    let refusal = lacks(agent, pod, &others).first().map(Lack::refusal).or_else(|| ports_taken(pod, &pods(&others)));
    refusal.map(|(_, message)| resize::Refusal::Deferred(message))
}

/// Something that a Pod asks for and the node has too little of.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Lack {
    name: String,
    asked: i64,
    used: i64,
    capacity: i64,
}

impl Lack {
    fn excess(&self) -> i64 {
        self.asked.saturating_add(self.used).saturating_sub(self.capacity)
    }

    fn refusal(&self) -> Refusal {
        let Self { name, asked, used, capacity } = self;
        let message =
            format!("Node didn't have enough resource: {name}, requested: {asked}, used: {used}, capacity: {capacity}");
        (format!("OutOf{name}"), message)
    }
}

fn lacks(agent: &Agent, pod: &Pod, others: &[Arc<Snapshot>]) -> Vec<Lack> {
    let count = i64::try_from(others.len()).unwrap_or(i64::MAX);
    let allocatable = agent.allocatable();
    let own = [
        ("cpu", allocatable.cpu_millis),
        ("memory", allocatable.memory_bytes),
        ("ephemeral-storage", allocatable.ephemeral_bytes),
    ];
    let mut capacities: Vec<(String, i64)> = own.map(|(name, capacity)| (name.to_owned(), capacity)).into();
    // What others gave the node: devices, huge pages. What it does not know is not the node's to count.
    let node = agent.node.borrow().clone();
    let further = node.as_deref().and_then(|node| node.status.as_ref()?.allocatable.as_ref());
    let known = |name: &String| name == "pods" || own.iter().any(|(own, _)| own == name);
    for (name, amount) in further.into_iter().flatten().filter(|(name, _)| !known(name)) {
        capacities.extend(quantity::value(&amount.0).map(|capacity| (name.clone(), capacity)));
    }
    // Unlike an extended resource, a page size that the node does not list is one that it has none of.
    for name in qos::pod_requests(pod).into_keys().filter(|name| name.starts_with("hugepages-")) {
        if further.is_some_and(|list| !list.contains_key(&name)) {
            capacities.push((name, 0));
        }
    }
    // The Node may be behind, and shows no devices while their plugin restarts.
    for amount in agent.devices.amounts() {
        capacities.retain(|(name, _)| *name != amount.resource);
        capacities.push((amount.resource, i64::try_from(amount.admissible).unwrap_or(i64::MAX)));
    }
    let pods = Lack { name: "pods".to_owned(), asked: 1, used: count, capacity: i64::from(agent.max_pods()) };
    let others = others.iter();
    let amounts = capacities.into_iter().filter_map(|(name, capacity)| {
        let asked = qos::pod_request(pod, &name);
        let used = if asked > 0 { others.clone().map(|other| other.held(&name)).sum() } else { 0 };
        (asked > 0).then_some(Lack { name, asked, used, capacity })
    });
    std::iter::once(pods).chain(amounts).filter(|lack| lack.excess() > 0).collect()
}

fn ports_taken(pod: &Pod, others: &[Arc<Pod>]) -> Option<Refusal> {
    let taken = ports(pod).any(|mine| others.iter().any(|other| ports(other).any(|port| collide(mine, port))));
    taken.then(|| {
        let message = "Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports";
        ("NodePorts".to_owned(), message.to_owned())
    })
}

/// The node's ports that a Pod takes.
fn ports(pod: &Pod) -> impl Iterator<Item = &ContainerPort> {
    let sidecars = spec::init_containers(pod).iter().filter(|container| spec::is_sidecar(container));
    let all = spec::containers(pod).iter().chain(sidecars).flat_map(|container| container.ports.iter().flatten());
    all.filter(|port| port.host_port.is_some_and(|number| number > 0))
}

/// Whether both cannot be had: the same port of a protocol, at an address that one of them shares with the other.
fn collide(a: &ContainerPort, b: &ContainerPort) -> bool {
    let protocol = |port: &ContainerPort| port.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
    let address = |port: &ContainerPort| port.host_ip.clone().filter(|ip| !ip.is_empty() && ip != "0.0.0.0");
    let apart = matches!((address(a), address(b)), (Some(a), Some(b)) if a != b);
    a.host_port == b.host_port && protocol(a) == protocol(b) && !apart
}

/// nodeSelector and required node affinity against the node's labels.
fn affine(pod: &Pod, node: &Node) -> bool {
    let spec = spec::spec(pod);
    let required = spec
        .affinity
        .as_ref()
        .and_then(|a| a.node_affinity.as_ref())
        .and_then(|a| a.required_during_scheduling_ignored_during_execution.as_ref());
    let (name, labels) = (node.metadata.name.as_deref().unwrap_or_default(), node.metadata.labels.as_ref());
    fits_node(spec.node_selector.iter().flatten(), node_terms(required).as_deref(), name, &labels)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;
    use serde_json::json;

    #[test]
    fn a_port_is_free_at_other_addresses_and_for_other_protocols() {
        let port = |ip: &str, protocol: &str| ContainerPort {
            host_port: Some(80),
            host_ip: Some(ip.to_owned()),
            protocol: Some(protocol.to_owned()),
            ..ContainerPort::default()
        };
        let first = port("10.0.0.1", "TCP");
        for (other, taken) in [
            (port("10.0.0.1", "TCP"), true),
            (port("", "TCP"), true),
            (port("0.0.0.0", "TCP"), true),
            (port("10.0.0.2", "TCP"), false),
            (port("10.0.0.1", "UDP"), false),
        ] {
            assert_eq!(collide(&first, &other), taken, "{other:?}");
            assert_eq!(collide(&other, &first), taken, "{other:?}");
        }
    }

    #[test]
    fn only_an_untolerated_no_execute_taint_excludes_a_pod() {
        for (effect, tolerated, expected) in
            [("NoExecute", "other", Some("TaintToleration")), ("NoExecute", "k", None), ("NoSchedule", "other", None)]
        {
            let node = serde_json::from_value(json!({"spec": {"taints": [{"key": "k", "effect": effect}]}})).unwrap();
            let spec = json!({"containers": [], "tolerations": [{"key": tolerated, "operator": "Exists"}]});
            let pod = serde_json::from_value(json!({"spec": spec})).unwrap();
            assert_eq!(mismatch(&pod, &node).map(|(reason, _)| reason).as_deref(), expected, "{effect} {tolerated}");
        }
    }

    #[test]
    fn sidecars_hold_host_ports_and_other_init_containers_do_not() {
        for (policy, expected) in [(json!("Always"), true), (json!(null), false)] {
            let init = json!({"name": "i", "restartPolicy": policy, "ports": [{"containerPort": 1, "hostPort": 80}]});
            let pod = json!({"spec": {"containers": [], "initContainers": [init]}});
            let pod: Arc<Pod> = Arc::new(serde_json::from_value(pod).unwrap());
            assert_eq!(ports_taken(&pod, std::slice::from_ref(&pod)).is_some(), expected);
        }
    }

    #[test]
    fn selectors_and_affinity() {
        let node: Node =
            serde_json::from_value(json!({"metadata": {"name": "n", "labels": {"a": "1", "b": "5"}}})).unwrap();
        let required = |expressions: serde_json::Value| {
            json!({"affinity": {"nodeAffinity": {
            "requiredDuringSchedulingIgnoredDuringExecution": {
            "nodeSelectorTerms": [{"matchExpressions": expressions}]}}}})
        };
        for (spec, want) in [
            (json!({}), true),
            (json!({"nodeSelector": {"a": "1"}}), true),
            (json!({"nodeSelector": {"a": "2"}}), false),
            (required(json!([{"key": "a", "operator": "In", "values": ["1", "2"]}])), true),
            (required(json!([{"key": "b", "operator": "Gt", "values": ["5"]}])), false),
            (required(json!([{"key": "c", "operator": "DoesNotExist"}])), true),
        ] {
            let mut pod = json!({"spec": spec});
            pod["spec"]["containers"] = json!([]);
            assert_eq!(affine(&serde_json::from_value(pod).unwrap(), &node), want, "{spec}");
        }
        let lack = Lack { name: "cpu".to_owned(), asked: 100, used: 1950, capacity: 2000 };
        let message = "Node didn't have enough resource: cpu, requested: 100, used: 1950, capacity: 2000";
        assert_eq!(lack.refusal(), ("OutOfcpu".to_owned(), message.to_owned()));
    }
}
