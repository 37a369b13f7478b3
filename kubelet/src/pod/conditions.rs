//! The conditions of a Pod that the kubelet owns, with upstream's reasons and messages. Pure.

use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, PodCondition, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::spec;

use super::status::Input;
use super::{plan, restart_all};

const OWNED: [&str; 8] = [
    "PodReadyToStartContainers",
    "Initialized",
    "Ready",
    "ContainersReady",
    "PodScheduled",
    "AllContainersRestarting",
    "PodResizePending",
    "PodResizeInProgress",
];

pub const NOT_READY: &str = "ContainersNotReady";
/// The reason of a `DisruptionTarget` condition that the kubelet sets. Other components set theirs too.
const DISRUPTED_BY_KUBELET: &str = "TerminationByKubelet";

fn is_own_disruption(condition: &PodCondition) -> bool {
    condition.type_ == "DisruptionTarget" && condition.reason.as_deref() == Some(DISRUPTED_BY_KUBELET)
}

/// Notes that the kubelet ends the Pod, through no fault of its own.
pub fn set_disrupted(pod: &Pod, status: &mut PodStatus, message: String, now: Time) {
    let disrupted = condition(pod, "DisruptionTarget", Verdict { ok: true, reason: DISRUPTED_BY_KUBELET, message });
    let conditions = status.conditions.get_or_insert_default();
    conditions.retain(|condition| condition.type_ != disrupted.type_);
    conditions.push(PodCondition { last_transition_time: Some(now), ..disrupted });
}

/// Whether the kubelet is the author of this condition.
pub fn is_written_by_kubelet(condition: &PodCondition) -> bool {
    OWNED.contains(&condition.type_.as_str()) || is_own_disruption(condition)
}

/// What a condition says, before its times are known.
struct Verdict {
    ok: bool,
    reason: &'static str,
    message: String,
}

impl Verdict {
    fn yes() -> Self {
        Self { ok: true, reason: "", message: String::new() }
    }

    fn no(reason: &'static str, message: String) -> Self {
        Self { ok: false, reason, message }
    }
}

/// Others' conditions as the API has them, then the kubelet's. Times of last transition are left to [`keep_times`].
/// A Pod that `was_cut_short` before its containers ran goes on naming them as unready, as upstream.
pub fn conditions(input: &Input, status: &PodStatus, was_cut_short: bool) -> Vec<PodCondition> {
    let pod = input.pod;
    let api = pod.status.as_ref().and_then(|s| s.conditions.as_deref()).unwrap_or_default();
    let mut list: Vec<_> = api.iter().filter(|c| !OWNED.contains(&c.type_.as_str())).cloned().collect();
    if let Some(target) = input.previous.conditions.iter().flatten().find(|c| is_own_disruption(c)) {
        list.retain(|c| c.type_ != target.type_);
        list.push(target.clone());
    }
    // Unlike upstream, the sandbox may be ready before the volumes are.
    let problem = plan::sandbox_problem(pod, input.sandboxes);
    let sandbox = match problem.or((!input.has_volumes).then_some("pod volumes are not mounted yet")) {
        Some(message) => Verdict::no("PodSandboxNotReady", message.to_owned()),
        None => Verdict::yes(),
    };
    let containers = containers_ready(pod, status, was_cut_short);
    let ready = ready(pod, &containers, &list);
    for (name, verdict) in [
        ("PodReadyToStartContainers", sandbox),
        ("Initialized", initialized(input, status)),
        ("Ready", ready),
        ("ContainersReady", containers),
        ("PodScheduled", Verdict::yes()),
    ] {
        list.push(condition(pod, name, verdict));
    }
    if restart_all::is_possible(pod) {
        list.push(condition(pod, restart_all::CONDITION, restarting_all(input, status)));
    }
    for held in input.resize_conditions {
        let verdict = Verdict { ok: true, reason: held.reason, message: held.message.clone() };
        list.push(condition(pod, held.kind, verdict));
    }
    list
}

fn condition(pod: &Pod, name: &str, verdict: Verdict) -> PodCondition {
    let text = |s: &str| (!s.is_empty()).then(|| s.to_owned());
    PodCondition {
        type_: name.to_owned(),
        status: if verdict.ok { "True" } else { "False" }.to_owned(),
        reason: text(verdict.reason),
        message: text(&verdict.message),
        observed_generation: pod.metadata.generation,
        ..PodCondition::default()
    }
}

fn find<'a>(status: &'a PodStatus, name: &str) -> Option<&'a ContainerStatus> {
    let all = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
    all.into_iter().find(|s| s.name == name)
}

fn go_list<'a>(names: impl Iterator<Item = &'a str>) -> String {
    format!("[{}]", names.collect::<Vec<_>>().join(" "))
}

fn containers_ready(pod: &Pod, status: &PodStatus, was_cut_short: bool) -> Verdict {
    let sidecars = spec::init_containers(pod).iter().filter(|c| spec::is_sidecar(c));
    let watched: Vec<&Container> = sidecars.chain(spec::containers(pod)).collect();
    let unknown: Vec<_> = watched.iter().filter(|c| find(status, &c.name).is_none()).map(|c| c.name.as_str()).collect();
    let unready: Vec<_> =
        watched.iter().filter(|c| find(status, &c.name).is_some_and(|s| !s.ready)).map(|c| c.name.as_str()).collect();
    match status.phase.as_deref() {
        Some("Succeeded") if unknown.is_empty() => return Verdict::no("PodCompleted", String::new()),
        Some("Failed") if !was_cut_short => return Verdict::no("PodFailed", String::new()),
        _ => {}
    }
    let mut parts = Vec::new();
    if !unknown.is_empty() {
        parts.push(format!("containers with unknown status: {}", go_list(unknown.into_iter())));
    }
    if !unready.is_empty() {
        parts.push(format!("containers with unready status: {}", go_list(unready.into_iter())));
    }
    if parts.is_empty() { Verdict::yes() } else { Verdict::no(NOT_READY, parts.join(", ")) }
}

fn ready(pod: &Pod, containers: &Verdict, conditions: &[PodCondition]) -> Verdict {
    if !containers.ok {
        return Verdict::no(containers.reason, containers.message.clone());
    }
    let mut parts = Vec::new();
    for gate in spec::spec(pod).readiness_gates.iter().flatten() {
        let name = &gate.condition_type;
        match conditions.iter().find(|c| c.type_ == *name) {
            None => parts.push(format!("corresponding condition of pod readiness gate {name:?} does not exist.")),
            Some(c) if c.status != "True" => {
                parts.push(format!("the status of pod readiness gate {name:?} is not \"True\", but {}", c.status));
            }
            Some(_) => {}
        }
    }
    if parts.is_empty() { Verdict::yes() } else { Verdict::no("ReadinessGatesNotReady", parts.join(", ")) }
}

/// Upstream's `AllContainersRestarting`: from the end that asked for it until the last container is gone.
fn restarting_all(input: &Input, status: &PodStatus) -> Verdict {
    match status.phase.as_deref() {
        Some("Succeeded") => return Verdict::no("PodCompleted", String::new()),
        Some("Failed") => return Verdict::no("PodFailed", String::new()),
        _ => {}
    }
    if input.is_restarting() {
        let message = "container exited with restart policy rule".to_owned();
        return Verdict { ok: true, reason: "RestartAllContainersStarted", message };
    }
    Verdict::no("", String::new())
}

fn initialized(input: &Input, status: &PodStatus) -> Verdict {
    let pod = input.pod;
    let inits = spec::init_containers(pod);
    // A sidecar that is about to be stopped does not count. Upstream stops it before a running init container ends.
    let is_stopping = input.terminal || spec::is_deleting(pod);
    let done = |c: &Container, s: &ContainerStatus| {
        if spec::is_sidecar(c) { s.started == Some(true) && !is_stopping } else { s.ready }
    };
    let unknown: Vec<_> = inits.iter().filter(|c| find(status, &c.name).is_none()).map(|c| c.name.as_str()).collect();
    let incomplete: Vec<_> =
        inits.iter().filter(|c| find(status, &c.name).is_some_and(|s| !done(c, s))).map(|c| c.name.as_str()).collect();
    if status.phase.as_deref() == Some("Succeeded") && unknown.is_empty() {
        return Verdict { ok: true, reason: "PodCompleted", message: String::new() };
    }
    let began = |s: &ContainerStatus| {
        s.started == Some(true)
            || s.last_state.as_ref().is_some_and(|l| l.terminated.is_some())
            || s.state.as_ref().is_some_and(|l| l.terminated.is_some())
    };
    // What was initialized once stays so, also when all containers begin anew.
    let was = input.previous.conditions.iter().flatten().any(|c| c.type_ == "Initialized" && c.status == "True");
    if was || spec::containers(pod).iter().any(|c| find(status, &c.name).is_some_and(began)) {
        return Verdict::yes();
    }
    let mut parts = Vec::new();
    if !unknown.is_empty() {
        parts.push(format!("containers with unknown status: {}", go_list(unknown.into_iter())));
    }
    if !incomplete.is_empty() {
        parts.push(format!("containers with incomplete status: {}", go_list(incomplete.into_iter())));
    }
    if parts.is_empty() { Verdict::yes() } else { Verdict::no("ContainersNotInitialized", parts.join(", ")) }
}

/// How far the clock of a server, which dates some conditions, may be ahead of this node's.
const MAX_CLOCK_SKEW: jiff::SignedDuration = jiff::SignedDuration::from_secs(10);

/// Gives each condition the time of its last change of status: the old one's while its status is the same.
pub fn keep_times(old: Option<&[PodCondition]>, new: &mut [PodCondition], now: &Time) {
    for condition in new.iter_mut().filter(|c| OWNED.contains(&c.type_.as_str())) {
        let before = old.unwrap_or_default().iter().find(|c| c.type_ == condition.type_);
        let same = before.filter(|c| c.status == condition.status).and_then(|c| c.last_transition_time.clone());
        // A time from a clock that was ahead would hold up `minReadySeconds`, and so a rollout, until it comes.
        let same = same.filter(|time| time.0.duration_since(now.0) <= MAX_CLOCK_SKEW);
        condition.last_transition_time = Some(same.unwrap_or_else(|| now.clone()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_in_the_future_is_replaced() {
        let at = |second: i64| crate::time::api_time(second * 1_000_000_000);
        for (old, expected) in [(900, 900), (1005, 1005), (1180, 1000)] {
            let mut new = [PodCondition { type_: "Ready".to_owned(), ..PodCondition::default() }];
            let old = [PodCondition { last_transition_time: Some(at(old)), ..new[0].clone() }];
            keep_times(Some(&old), &mut new, &at(1000));
            assert_eq!(new[0].last_transition_time, Some(at(expected)));
        }
    }
}
