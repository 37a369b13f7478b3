//! Whether a PodDisruptionBudget blocks a drain.

use std::collections::{BTreeMap, BTreeSet};

use super::{pod, workload};
use crate::cause::{Cause, Health, Reason, group};
use crate::engine::{Engine, label_selector};
use crate::kinds::count_or;
use crate::text::{count, enumerate};
use crate::world::Object;

/// The budget's Pods that a drain has to evict.
pub(super) fn pods<'w>(engine: &Engine<'w>, budget: &Object) -> Vec<&'w Object> {
    let mut pods = engine.select(budget.namespace(), &label_selector(budget.as_budget().spec().selector()));
    pods.retain(|pod| pod::is_active(pod) && pod.controller().is_none_or(|owner| owner.kind != "DaemonSet"));
    pods
}

pub(super) fn diagnose<'w>(engine: &Engine<'w>, budget: &'w Object) -> Cause {
    let (title, pods) = (engine.title(&budget.key), pods(engine, budget));
    let allowed = budget.as_budget().status().disruptions_allowed().unwrap_or(0);
    if allowed > 0 {
        return Cause::state(budget, format!("{title} allows {}", count(allowed, "eviction")), Vec::new());
    }
    if pods.is_empty() {
        return Cause::notice(budget, Reason::State, format!("{title} covers no Pod that a drain would evict"));
    }
    if budget.as_budget().status().observed_generation() != budget.metadata().generation() {
        return Cause::progressing(budget, format!("{title} is being evaluated"));
    }
    // The status counts the Pods that exist, which are fewer for a moment after each eviction.
    let workloads: BTreeMap<_, _> = pods.iter().map(|pod| engine.workload_of(pod)).map(|it| (&it.key, it)).collect();
    let size = |it: &&Object| {
        if it.kind() == "Job" { count_or(it.as_job().spec().parallelism(), 1) } else { workload::desired(it) }
    };
    let total: i64 = workloads.values().map(size).sum();
    // The Pods of a workload that was scaled to 0 go without an eviction.
    let causes = if total > 0 && budget.as_budget().status().desired_healthy().unwrap_or(0) >= total {
        let spec = budget.as_budget().spec();
        let rule = match (spec.min_available(), spec.max_unavailable()) {
            (Some(minimum), _) => format!("minAvailable is {minimum}"),
            (None, Some(maximum)) => format!("maxUnavailable is {maximum}"),
            (None, None) => "maxUnavailable is not set".to_owned(),
        };
        let text = format!("{rule} and it covers {}, so none may ever be evicted", count(total, "Pod"));
        let patch = r#"--type=merge -p '{"spec":{"minAvailable":null,"maxUnavailable":1}}'"#;
        let step = format!("if the app may lose one Pod: {}", engine.command_on("patch", &budget.key, patch));
        vec![Cause::broken(budget, Reason::DisruptionBudgetBlocks, text).suggest(step)]
    } else {
        group(workloads.values().filter_map(|workload| engine.diagnose(workload)))
    };
    let is_cordoned = |name: &&str| {
        engine.world.find("Node", "", name).is_some_and(|node| node.as_node().spec().unschedulable() == Some(true))
    };
    let cordoned: BTreeSet<&str> = pods.iter().map(|pod| pod.as_pod().spec().node_name()).filter(is_cordoned).collect();
    let state = Cause::state(budget, format!("{title} allows no eviction now"), causes).at_least(Health::Notice);
    if cordoned.is_empty() || !state.health.is_problem() {
        return state.at_most(Health::Notice);
    }
    let text = format!("{title} blocks the drain of node {}", enumerate(cordoned));
    Cause::new(budget, Health::Degraded, Reason::DisruptionBudgetBlocks, text).because(state.causes)
}
