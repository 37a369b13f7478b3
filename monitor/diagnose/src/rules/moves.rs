//! A running Pod's move to another node. The Pod serves until its replacement does, so a move is never a problem.

use semantics::moves::{CONDITION, Obstacle, REQUEST, State, Storage};
use semantics::replicas::RollingUpdate;
use views::Condition;
use views::apps::v1::Deployment;

use super::{SLOW, pod, workload};
use crate::cause::{Cause, Health, Reason};
use crate::engine::Engine;
use crate::kinds::count_or;
use crate::text::{enumerate, span, with_message};
use crate::time::Timestamp as _;
use crate::world::Object;

/// Seconds for which a failed move is shown, unless the Pod's node is cordoned. Its condition stays for ever.
const FAILURE_SHOWN: i64 = 3600;
/// The default of a Deployment's `progressDeadlineSeconds`.
const DEFAULT_DEADLINE: i64 = 600;

/// The state of the Pod's latest move, with the condition that reports it.
pub(super) fn state(pod: &Object) -> Option<(State, Condition<'_>)> {
    let condition = pod.conditions().find(CONDITION)?;
    Some((State::parse(condition.reason())?, condition))
}

/// Whether the Pod serves while its ReplicaSet runs an extra one.
pub(super) fn awaits_replacement(pod: &Object) -> bool {
    pod::is_ready(pod) && matches!(state(pod), Some((State::Replacing, _)))
}

/// Whether the Pod's ReplicaSet has an extra Pod for a move. The controller removes that one if no node fits it.
pub(super) fn may_be_replacement(engine: &Engine<'_>, pod: &Object) -> bool {
    let Some(set) = pod.controller().and_then(|owner| engine.world.get(&owner)) else { return false };
    count_or(set.as_workload().status().replicas(), 0) > workload::desired(set)
        && engine.owned(set).iter().copied().any(awaits_replacement)
}

/// What keeps the Pod from being replaced before it ends. `workload` is the result of [`Engine::workload_of`].
pub(super) fn obstacle(pod: &Object, workload: &Object) -> Option<Obstacle> {
    if workload.kind() != "Deployment" {
        return Some(Obstacle::NoDeployment);
    }
    Obstacle::of(RollingUpdate::of(Deployment::of(workload).spec()), Storage::of(pod.as_pod().spec()))
}

/// Names the volumes whose data does not reach a replacement on another node. Empty if there are none.
pub(super) fn data_left_behind(pod: &Object) -> String {
    let volumes = pod.as_pod().spec().volumes().iter();
    let own = volumes.filter(|it| it.empty_dir().is_set() || it.host_path().is_set() || it.ephemeral().is_set());
    let names = enumerate(own.map(|volume| volume.name()));
    if names.is_empty() { names } else { format!("a replacement starts without the data in volume {names}") }
}

/// The Pod's move, if one is under way or has failed.
pub(super) fn of_pod<'w>(engine: &Engine<'w>, pod: &'w Object) -> Option<Cause> {
    let (state, condition) = state(pod)?;
    let since = condition.last_transition_time().seconds().unwrap_or(pod.created());
    match state {
        State::Proposed | State::Evaluated => None,
        State::Waiting => {
            let text = with_message("its move has not started", condition.message());
            (pod.annotation(REQUEST) == Some("true")).then(|| Cause::new(pod, Health::Progressing, Reason::Move, text))
        }
        State::Replacing => Some(replacing(engine, pod, condition.message(), since)),
        State::Failed => {
            let node = engine.world.find("Node", "", pod.as_pod().spec().node_name());
            let is_cordoned = node.is_some_and(|node| node.as_node().spec().unschedulable() == Some(true));
            (is_cordoned || !engine.has_lasted(since, FAILURE_SHOWN)).then(|| failed(engine, pod, condition.message()))
        }
    }
}

fn replacing<'w>(engine: &Engine<'w>, pod: &'w Object, message: &str, since: i64) -> Cause {
    if reasons::moves::Cause::parse(message) == Some(reasons::moves::Cause::NodeDown) {
        return Cause::new(pod, Health::Progressing, Reason::Move, "it is being moved to another node").detail(message);
    }
    let text = "it is being moved, and runs until its replacement is available";
    let cause = Cause::new(pod, Health::Progressing, Reason::Move, text).detail(message);
    if !engine.has_lasted(since, SLOW) {
        return cause;
    }
    let cause = cause.aside(format!("for {}", engine.since(since)));
    let owner = engine.workload_of(pod);
    let deadline = count_or(Deployment::of(owner).spec().progress_deadline_seconds(), DEFAULT_DEADLINE);
    if engine.has_lasted(since, deadline + SLOW) {
        return cause
            .at_most(Health::Notice)
            .detail(format!("the move should have ended after {}", span(deadline)))
            .suggest("check that pod-move-controller runs on the leading server");
    }
    let cause = cause.detail(format!("the move is given up after {}, and then the Pod stays", span(deadline)));
    let ready = engine.pods_of(&owner.key).into_iter().filter(|it| pod::is_ready(it)).count();
    if i64::try_from(ready).is_ok_and(|ready| ready > workload::desired(owner)) {
        let budgets = engine.command(pod.namespace(), "get poddisruptionbudgets");
        return cause.suggest(format!(
            "a replacement is ready, so it waits for a long request, or a budget blocks it: {budgets}"
        ));
    }
    cause.suggest(format!("see why the replacement is not ready: {}", engine.command_on("why", &owner.key, "")))
}

fn failed<'w>(engine: &Engine<'w>, pod: &'w Object, message: &str) -> Cause {
    let cause = Cause::notice(pod, Reason::Move, with_message("it was not moved", message));
    if pod.controller().is_none() {
        return cause.detail("no controller owns it, so nothing would replace it");
    }
    let cause = cause.detail(data_left_behind(pod));
    if obstacle(pod, engine.workload_of(pod)).is_none() {
        let retry = engine.command_on("annotate", &pod.key, &format!("{REQUEST}=true"));
        return cause.suggest(format!("once that is fixed, to try again: {retry}"));
    }
    let delete = engine.command_on("delete", &pod.key, "");
    cause.suggest(format!("if the app may lack this Pod until a new one is ready: {delete}"))
}
