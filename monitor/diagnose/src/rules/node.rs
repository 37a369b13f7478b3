//! The state of a Node: its conditions, and what keeps it from being drained.

use json::Value;
use views::{Condition, ConditionStatus, ConditionType};

use super::{SLOW, budget, csi, fault, upkeep};
use crate::cause::{Cause, Health, Reason};
use crate::engine::Engine;
use crate::kinds::EventExt as _;
use crate::text::with_message;
use crate::time::Timestamp as _;
use crate::world::Object;

const PRESSURES: [(ConditionType, &str); 4] = [
    (ConditionType::MemoryPressure, "it is short of memory, and evicts Pods"),
    (ConditionType::DiskPressure, "it is short of disk space, and evicts Pods"),
    (ConditionType::PidPressure, "it is short of process IDs, and evicts Pods"),
    (ConditionType::NetworkUnavailable, "its Pod network is not set up"),
];

pub(super) fn diagnose<'w>(engine: &Engine<'w>, node: &'w Object) -> Cause {
    if let Some(cause) = not_ready(engine, node) {
        return cause;
    }
    let pressures = PRESSURES.iter().filter_map(|(kind, text)| {
        let cause = Cause::new(node, Health::Degraded, Reason::NodePressure, *text)
            .with_variant(kind.as_str())
            .detail(node.true_condition(kind)?.message())
            .suggest(engine.command_on("describe", &node.key, ""));
        Some(cause.only_if(*kind != ConditionType::NetworkUnavailable || engine.has_lasted(node.created(), 2 * SLOW)))
    });
    let (title, mut causes): (_, Vec<Cause>) = (engine.title(&node.key), pressures.collect());
    // What fills the disk says more than the pressure that follows from it.
    causes.splice(0..0, upkeep::of_node(engine, node));
    causes.splice(0..0, fault::of(engine, node));
    let state = if causes.is_empty() { "Ready" } else { "Ready, but impaired" };
    causes.extend(csi::of_node(engine, node));
    causes.extend(super::greedy::of_node(engine, node));
    if node.as_node().spec().unschedulable() != Some(true) {
        return Cause::state(node, format!("{title} is {state}"), causes);
    }
    let budgets = engine.world.list("PodDisruptionBudget", None);
    let budgets = budgets
        .filter(|budget| budget::pods(engine, budget).iter().any(|pod| pod.as_pod().spec().node_name() == node.name()));
    let blocking: Vec<Cause> =
        budgets.filter_map(|it| engine.diagnose(it)).filter(|it| it.health.is_problem()).collect();
    let text = format!("{title} is cordoned{}", if blocking.is_empty() { "" } else { ", but cannot be drained" });
    causes.extend(blocking);
    Cause::state(node, text, causes)
        .at_least(Health::Notice)
        .suggest(format!("once its maintenance is over: {}", engine.command("", format!("uncordon {}", node.name()))))
}

pub(super) fn not_ready<'w>(engine: &Engine<'w>, node: &'w Object) -> Option<Cause> {
    let condition = node.conditions().find(ConditionType::Ready).unwrap_or(Condition::of(&Value::Null));
    if condition.is_true() {
        return None;
    }
    let since = condition.last_transition_time().seconds().unwrap_or(node.created());
    let step = match condition.status() {
        Some(ConditionStatus::False) if condition.message().contains("cni plugin not initialized") => {
            "install a CNI plugin such as Cilium or Calico, or check its Pods: the node waits for it".to_owned()
        }
        Some(ConditionStatus::False) => {
            format!("read the kubelet's log on {}; on a Coxswain node, run `cox status` there", node.name())
        }
        _ => format!("check that {} is on, reaches the API server, and runs its kubelet", node.name()),
    };
    let text = with_message(format!("{} is not Ready", engine.title(&node.key)), condition.message());
    let cause =
        Cause::broken(node, Reason::NodeNotReady, text).aside(format!("for {}", engine.since(since))).suggest(step);
    let mut cause = cause.because(fault::of(engine, node));
    // The taint that evicts its Pods shows that a pause has ended.
    let mut taints = node.as_node().spec().taints().iter();
    let is_evicting = taints.any(|it| it.effect() == "NoExecute" && it.key().starts_with("node.kubernetes.io/"));
    let pause = engine.event(node, &["EvictionsPaused"]).filter(|event| !is_evicting && event.last_seen() >= since);
    cause.details.extend(pause.map(|event| event.message().to_owned()));
    // A new node is not ready until its network is set up. `Unknown` means that it has stopped reporting.
    let is_silent = condition.status() == Some(ConditionStatus::Unknown);
    Some(cause.only_if(is_silent || engine.has_lasted(node.created(), 2 * SLOW)))
}
