//! Why a Pod has no node. The scheduler's message says which filters failed, and the Nodes supply the specifics.

use std::collections::BTreeSet;

use api::amounts;
use api::quantity::Quantity;
use semantics::selectors::missing_label;
use semantics::taints::untolerated;
use util::sort::Sort;
use views::ConditionType;

use super::surge::{EXTRA_POD, Surge};
use super::{SETTLE, SLOW, csi, node_affinity, storage};
use crate::cause::{Cause, Reason, Topic};
use crate::containers::containers;
use crate::engine::Engine;
use crate::text::{count, enumerate, mentions, shell_word};
use crate::time::Timestamp as _;
use crate::world::Object;

pub(super) fn causes<'w>(engine: &Engine<'w>, pod: &'w Object) -> Vec<Cause> {
    let gates = pod.as_pod().spec().scheduling_gates();
    if !gates.is_empty() {
        let text = format!("it waits for scheduling gate {}", enumerate(gates.iter().map(|gate| gate.name())));
        let step = "check the controller that removes the gate from spec.schedulingGates";
        return vec![Cause::notice(pod, Reason::SchedulingGated, text).suggest(step)];
    }
    let claims = storage::of_pod(engine, pod);
    if claims.iter().any(|cause| cause.health.is_problem()) {
        return claims;
    }
    // The scheduler also nominates a Pod while it waits for the volumes that are made for it.
    let is_nominated = !pod.as_pod().status().nominated_node_name().is_empty();
    let has_node = |name: String| {
        let claim = engine.world.find("PersistentVolumeClaim", pod.namespace(), &name);
        claim.is_some_and(|claim| claim.annotation("volume.kubernetes.io/selected-node").is_some())
    };
    if is_nominated && !claims.is_empty() && storage::claims(pod).any(has_node) {
        return claims;
    }
    let condition = pod.false_condition(ConditionType::PodScheduled).filter(|it| it.reason() != "SchedulingGated");
    let Some(condition) = condition else { return vec![not_attempted(engine, pod)] };
    // Pods that were preempted are gone after their grace period, so a longer wait has another cause.
    let since = condition.last_transition_time().seconds().unwrap_or(pod.created());
    if is_nominated && !engine.has_lasted(since, 10 * SLOW) {
        return vec![Cause::progressing(pod, "it waits for Pods of lower priority to make room")];
    }
    let message = condition.message();
    if !claims.is_empty() && mentions(message, &["persistentvolumeclaim"]) {
        return claims;
    }
    let mut causes: Vec<Cause> = filters(message).into_iter().map(|it| explain(engine, pod, it)).collect();
    // A node that lacks only resources has passed the other filters, so it is the nearest miss.
    // Nodes that the Pod does not ask for are the farthest.
    causes.order_by_key(|cause| {
        (cause.reason != Reason::InsufficientResources, cause.reason == Reason::NodeSelectorMismatch)
    });
    let cause = match causes.pop() {
        Some(mut only) if causes.is_empty() => {
            only.text = format!("no node fits: {}", only.text);
            only
        }
        last => Cause::broken(pod, Reason::Unschedulable, "no node fits").because(causes.into_iter().chain(last)),
    };
    vec![cause.about(Topic::NoNodeFits).only_if(engine.has_lasted(since, SETTLE))]
}

fn not_attempted(engine: &Engine<'_>, pod: &Object) -> Cause {
    let (text, grace, step) = match pod.as_pod().spec().scheduler_name() {
        "" | "default-scheduler" => ("the scheduler".to_owned(), 2 * SLOW, "check that the scheduler is running"),
        name => (format!("scheduler {name}"), 2 * SETTLE, "start that scheduler, or remove spec.schedulerName"),
    };
    if !engine.has_lasted(pod.created(), grace) {
        return Cause::progressing(pod, format!("it waits for {text}"));
    }
    Cause::broken(pod, Reason::NoScheduler, format!("{text} has not looked at it")).suggest(step)
}

/// One entry of `0/3 nodes are available: 1 Insufficient cpu, 2 node(s) were unschedulable. preemption: …`.
#[derive(Clone, Copy)]
struct Filter<'m> {
    /// How many nodes it ruled out, unless it is the only entry.
    nodes: Option<u64>,
    text: &'m str,
}

fn filters(message: &str) -> Vec<Filter<'_>> {
    let list = message.split_once("nodes are available: ").map_or(message, |(_, list)| list);
    let mut rest = list.split(". ").next().unwrap_or(list).trim_end_matches('.');
    let mut filters = Vec::new();
    while !rest.is_empty() {
        let starts_entry = |at: &usize| rest[at + 2..].starts_with(|letter: char| letter.is_ascii_digit());
        let end = rest.match_indices(", ").map(|(at, _)| at).find(starts_entry).unwrap_or(rest.len());
        let counted = rest[..end].split_once(' ').and_then(|(nodes, text)| Some((nodes.parse().ok()?, text)));
        filters.push(Filter { nodes: counted.map(|it| it.0), text: counted.map_or(&rest[..end], |it| it.1) });
        rest = rest.get(end + 2..).unwrap_or_default();
    }
    // Upstream has one entry for each taint, and they are explained together.
    filters.dedup_by(|next, first| {
        let are_taints = next.text.contains("taint") && first.text.contains("taint");
        if are_taints {
            first.nodes = first.nodes.zip(next.nodes).map(|(a, b)| a.saturating_add(b));
        }
        are_taints
    });
    if let [only] = filters.as_mut_slice() {
        only.nodes = None;
    }
    filters
}

fn explain(engine: &Engine<'_>, pod: &Object, filter: Filter<'_>) -> Cause {
    let says = |phrase: &str| mentions(filter.text, &[phrase]);
    let simple = |reason, text: &str, step: &str| Cause::broken(pod, reason, text).suggest(step);
    let cause = if let Some(resource) = filter.text.strip_prefix("Insufficient ") {
        insufficient(engine, pod, resource)
    } else if let Some(driver) = filter.text.strip_suffix(" CSI driver is not installed on the node") {
        csi::required_driver(engine, pod, driver)
    } else if says("too many pods") {
        simple(Reason::InsufficientResources, "the limit of Pods per node is reached", "add a node, or raise max-pods")
    } else if says("taint") {
        taints(engine, pod, filter.text)
    } else if says("were unschedulable") {
        cordoned(engine, pod)
    } else if says("pod's node affinity/selector") {
        node_affinity::of_pod(engine, pod).unwrap_or_else(|| node_selector(engine, pod))
    } else if says("free ports") {
        let ports = containers(pod.as_pod().spec()).flat_map(|it| it.ports()).filter_map(|it| it.host_port());
        let text = format!("another Pod already uses host port {}", enumerate(ports));
        simple(Reason::HostPortInUse, &text, "use a Service instead of hostPort, or run at most one replica per node")
    } else if says("anti-affinity") {
        let step = "add nodes, run fewer replicas, or make the anti-affinity preferred instead of required";
        simple(Reason::PodAffinity, "Pod anti-affinity keeps it away from Pods that already run", step)
    } else if says("pod affinity") {
        let step = "start the Pods that spec.affinity.podAffinity selects, or correct its selector";
        simple(Reason::PodAffinity, "its Pod affinity requires a Pod that is not there", step)
    } else if says("topology spread") {
        let keys = enumerate(pod.as_pod().spec().topology_spread_constraints().iter().map(|it| it.topology_key()));
        let text = match says("missing required label") {
            true => format!("its spread constraint needs the node label {keys}"),
            false => format!("it would exceed the allowed skew over {keys}"),
        };
        simple(Reason::TopologySpread, &text, "label or add nodes, or set whenUnsatisfiable: ScheduleAnyway")
    } else if says("volume")
        && says("node affinity")
        && let Some(cause) = node_affinity::of_volumes(engine, pod)
    {
        cause
    } else if says("volume") {
        Cause::broken(pod, Reason::NoMatchingVolume, filter.text).suggest(engine.command(pod.namespace(), "get pvc,pv"))
    } else {
        Cause::broken(pod, Reason::Unschedulable, filter.text).suggest(engine.command_on("describe", &pod.key, ""))
    };
    match filter.nodes {
        Some(nodes) => cause.aside(count(nodes, "node")),
        None => cause,
    }
}

fn insufficient(engine: &Engine<'_>, pod: &Object, resource: &str) -> Cause {
    let of_containers = |spec| amounts::of_containers(spec, |it, _| amounts::of_container(it, "requests"));
    let mut requests = pod.as_pod().spec().json().as_object().map(of_containers).unwrap_or_default();
    requests.append(&mut amounts::read(Some(pod.as_pod().spec().resources().requests().json())));
    amounts::add(&mut requests, &amounts::read(Some(pod.as_pod().spec().overhead().json())));
    let request = requests.remove(resource).unwrap_or_default();
    let allocatable = |node: &Object| {
        Quantity::from_value(&node.as_node().status().allocatable().json()[resource]).unwrap_or_default()
    };
    let surge = pod.controller().and_then(|set| Surge::of(engine, engine.world.get(&set)?));
    let (outcome, step) = match engine.world.list("Node", None).map(allocatable).max() {
        Some(largest) if largest.is_zero() => ("no node offers any".to_owned(), "add a node or a device plugin for it"),
        Some(largest) if largest < request => {
            (format!("the largest node has {}", readable(&largest)), "lower the request, or add a larger node")
        }
        _ if let Some(surge) = surge => {
            let text = format!("it requests {resource} {request}, but too little is left unreserved for {EXTRA_POD}");
            let cause = surge.advise(engine, Cause::broken(pod, Reason::InsufficientResources, text));
            return cause.suggest("lower this or other Pods' requests, or add a node");
        }
        _ => ("too little is left unreserved".to_owned(), "lower this or other Pods' requests, or add a node"),
    };
    Cause::broken(pod, Reason::InsufficientResources, format!("it requests {resource} {request}, but {outcome}"))
        .suggest(step)
}

/// Nodes report memory in kibibytes.
fn readable(amount: &Quantity) -> String {
    const GIBIBYTE: f64 = (1 << 30) as f64;
    if amount.as_f64() >= GIBIBYTE { format!("{:.1}Gi", amount.as_f64() / GIBIBYTE) } else { amount.to_string() }
}

fn taints(engine: &Engine<'_>, pod: &Object, message: &str) -> Cause {
    let nodes = engine.world.list("Node", None).filter(|node| node.as_node().spec().unschedulable() != Some(true));
    let blocking: Vec<_> = nodes.flat_map(|node| untolerated(pod.as_pod().spec(), node.as_node().spec())).collect();
    let taints: BTreeSet<String> = blocking
        .iter()
        .map(|taint| match taint.value() {
            "" => format!("{}:{}", taint.key(), taint.effect()),
            value => format!("{}={value}:{}", taint.key(), taint.effect()),
        })
        .collect();
    let text =
        if taints.is_empty() { message.into() } else { format!("it does not tolerate taint {}", enumerate(&taints)) };
    let cause = Cause::broken(pod, Reason::UntoleratedTaint, text);
    // These taints follow a node's conditions, and tolerating them fixes nothing.
    if !blocking.is_empty() && blocking.iter().all(|taint| follows_a_condition(taint.key())) {
        return cause.suggest(engine.command("", "why nodes"));
    }
    let cause = cause.suggest("add a toleration to the Pod");
    let mut nodes = engine.world.list("Node", None).filter(|node| node.as_node().spec().unschedulable() != Some(true));
    let removal = nodes.find_map(|node| {
        let own: Vec<_> = untolerated(pod.as_pod().spec(), node.as_node().spec()).into_iter().collect();
        let is_removable = !own.is_empty() && own.iter().all(|taint| !follows_a_condition(taint.key()));
        let words: Vec<String> = own.iter().map(|it| shell_word(&format!("{}:{}-", it.key(), it.effect()))).collect();
        (is_removable && is_selected(pod, node))
            .then(|| engine.command("", format!("taint node {} {}", shell_word(node.name()), words.join(" "))))
    });
    removal.into_iter().fold(cause, |cause, command| cause.suggest(format!("if any Pod may run there: {command}")))
}

/// Whether the controllers set and remove the taint with this key.
fn follows_a_condition(key: &str) -> bool {
    key.starts_with("node.kubernetes.io/") || key == "coxswain/unresponsive"
}

/// Whether a node has the labels of the Pod's `nodeSelector`.
fn is_selected(pod: &Object, node: &Object) -> bool {
    missing_label(pod.as_pod().spec().node_selector().iter(), &node.metadata().labels().json().as_object()).is_none()
}

fn cordoned(engine: &Engine<'_>, pod: &Object) -> Cause {
    let nodes: Vec<&Object> =
        engine.world.list("Node", None).filter(|node| node.as_node().spec().unschedulable() == Some(true)).collect();
    let text = match nodes.as_slice() {
        [] => "nodes are cordoned".to_owned(),
        [node] => format!("node {} is cordoned", node.name()),
        _ => format!("nodes {} are cordoned", enumerate(nodes.iter().map(|node| node.name()))),
    };
    let name = nodes.iter().find(|node| is_selected(pod, node)).or(nodes.first()).map_or("NODE", |node| node.name());
    let uncordon = engine.command("", format!("uncordon {name}"));
    let cause = Cause::broken(pod, Reason::NodeCordoned, text);
    super::lost_volume::offer_move(
        engine,
        pod,
        &nodes,
        cause.suggest(format!("once its maintenance is over: {uncordon}")),
    )
}

fn node_selector(engine: &Engine<'_>, pod: &Object) -> Cause {
    let values = |label: &str| -> BTreeSet<&str> {
        engine.world.list("Node", None).filter_map(|node| node.metadata().labels().get(label)).collect()
    };
    let mut required = pod.as_pod().spec().node_selector().iter().filter(|_| engine.world.covers("Node", ""));
    let Some((label, value)) = required.find(|(label, value)| !values(label).contains(value)) else {
        return Cause::broken(pod, Reason::NodeSelectorMismatch, "its node selector or affinity does not match")
            .suggest(format!("compare them with `{}`", engine.command("", "get nodes --show-labels")));
    };
    let unmet = required.filter(|(label, value)| !values(label).contains(value));
    let all: Vec<String> = [(label, value)].into_iter().chain(unmet).map(|(key, it)| format!("{key}={it}")).collect();
    let others = Some(values(label)).filter(|values| !values.is_empty());
    Cause::broken(
        pod,
        Reason::NodeSelectorMismatch,
        format!("its node selector needs {label}={value}, which no node has"),
    )
    .detail(others.map(|values| format!("the nodes have {label}={}", enumerate(values))).unwrap_or_default())
    .suggest(engine.command("", format!("label node NODE {} --overwrite", all.join(" "))))
}
