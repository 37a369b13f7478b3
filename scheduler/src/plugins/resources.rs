//! Room on a node: whether a Pod fits, how much would be left, how even the use would be.

use super::Reason;
use crate::model::{NodeInfo, PodInfo};

pub fn filter(pod: &PodInfo, node: &NodeInfo) -> Result<(), Vec<Reason>> {
    let mut lacks = Vec::new();
    if i64::try_from(node.pods.len()).unwrap_or(i64::MAX) + 1 > node.max_pods {
        lacks.push(Reason::unschedulable("Too many pods"));
    }
    let (asked, has, used) = (&pod.requests, &node.allocatable, &node.requested);
    let mut check = |name: &str, asked: i64, has: i64, used: i64| {
        if asked > 0 && asked > has - used {
            let text = format!("Insufficient {name}");
            // What the empty node has not, no preemption gives.
            lacks.push(if asked > has { Reason::unresolvable(text) } else { Reason::unschedulable(text) });
        }
    };
    check("cpu", asked.cpu, has.cpu, used.cpu);
    check("memory", asked.memory, has.memory, used.memory);
    check("ephemeral-storage", asked.storage, has.storage, used.storage);
    for (name, amount) in &asked.others {
        let of = |all: &std::collections::BTreeMap<String, i64>| all.get(name).copied().unwrap_or(0);
        check(name, *amount, of(&has.others), of(&used.others));
    }
    if lacks.is_empty() { Ok(()) } else { Err(lacks) }
}

/// More left of CPU and memory is better (LeastAllocated). A resource that the node lacks does not count.
pub fn score_least_allocated(pod: &PodInfo, node: &NodeInfo) -> i64 {
    let mut used = node.scored;
    used.add(pod.scored);
    let left = |has: i64, used: i64| (has > 0).then(|| (has - used.min(has)).saturating_mul(100) / has);
    match (left(node.allocatable.cpu, used.cpu), left(node.allocatable.memory, used.memory)) {
        (Some(cpu), Some(memory)) => (cpu + memory) / 2,
        (cpu, memory) => cpu.or(memory).unwrap_or(0),
    }
}

/// How much the Pod evens out the node's use of CPU and memory (BalancedAllocation): from 50 to 100, and 75 if it
/// changes nothing. A Pod without requests scores 0 on every node.
pub fn score_balanced(pod: &PodInfo, node: &NodeInfo) -> i64 {
    if pod.requests.cpu == 0 && pod.requests.memory == 0 {
        return 0;
    }
    let (cpu, memory) = (node.requested.cpu, node.requested.memory);
    let after = balance(node, cpu.saturating_add(pod.requests.cpu), memory.saturating_add(pod.requests.memory));
    50 + (50 + after - balance(node, cpu, memory)) / 2
}

/// 100 if equal shares of the node's CPU and memory are used, down to 50.
fn balance(node: &NodeInfo, cpu: i64, memory: i64) -> i64 {
    let share = |used: i64, has: i64| (has > 0).then(|| (used as f64 / has as f64).min(1.0));
    let shares = share(cpu, node.allocatable.cpu).zip(share(memory, node.allocatable.memory));
    // Of two values the standard deviation is half their distance.
    let deviation = shares.map_or(0.0, |(cpu, memory)| (cpu - memory).abs() / 2.0);
    ((1.0 - deviation) * 100.0) as i64
}
