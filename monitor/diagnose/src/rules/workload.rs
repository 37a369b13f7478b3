//! Why a Deployment, StatefulSet, DaemonSet or ReplicaSet lacks ready Pods.

use views::ConditionType;
use views::core::v1::Event;

use super::sleep::Sleep;
use super::{SLOW, admission, autoscaler, moves, pod};
use crate::cause::{Cause, Health, Reason, Topic, group, worst};
use crate::engine::Engine;
use crate::evidence::Followup;
use crate::kinds::{EventExt as _, count_or};
use crate::text::with_message;
use crate::time::Timestamp as _;
use crate::world::Object;

/// The number of Pods that a workload should have.
pub(super) fn desired(workload: &Object) -> i64 {
    match workload.kind() {
        "DaemonSet" => count_or(workload.as_workload().status().desired_number_scheduled(), 0),
        _ => count_or(workload.as_workload().spec().replicas(), 1),
    }
}

pub(super) fn diagnose<'w>(engine: &Engine<'w>, workload: &'w Object) -> Cause {
    let (title, desired, pods) = (engine.title(&workload.key), desired(workload), engine.pods_of(&workload.key));
    let sees_pods = engine.world.covers("Pod", workload.namespace())
        && (workload.kind() != "Deployment" || engine.world.covers("ReplicaSet", workload.namespace()));
    let status = workload.as_workload().status();
    let ready = match sees_pods {
        true => pods.iter().filter(|pod| pod::is_ready(pod)).count() as i64,
        false => status.ready_replicas().or(status.number_ready()).unwrap_or(0),
    };
    let mut causes = of_pods(engine, &pods, desired);
    if let Some(sleep) = Sleep::of(engine, workload) {
        return sleep.state(engine, causes);
    }
    causes.extend(creation_failure(engine, workload, &pods, desired));
    causes.extend(back_off(engine, workload, &pods, desired));
    // A new Pod may need the host port, the quota or the node of one that is still shutting down.
    let is_making_room = |pod: &&Object| {
        pod.metadata().deletion_timestamp().seconds().is_some_and(|deadline| !engine.has_lasted(deadline, SLOW))
    };
    // A move is given up if its extra Pod has no room.
    if pods.iter().any(is_making_room) || (ready >= desired && pods.iter().copied().any(moves::awaits_replacement)) {
        let needs_room =
            |cause: &Cause| cause.reason == Reason::QuotaExceeded || cause.topic == Some(Topic::NoNodeFits);
        causes =
            causes.into_iter().map(|it| if needs_room(&it) { it.at_most(Health::Progressing) } else { it }).collect();
    }
    if let Some(cause) = causes.iter_mut().find(|cause| depends_on_template(cause)) {
        cause.followups.push(Followup::Revision(workload.key.clone()));
    }
    causes.iter_mut().for_each(|cause| suggest_replacing(engine, workload, cause));
    causes.extend(super::single_writer::fallback(engine, workload));
    causes.extend(super::single_writer::blocked(engine, workload, &pods));
    if !worst(&causes).is_problem() {
        causes.extend(stalled(engine, workload));
    }
    if desired == 0 && causes.is_empty() {
        return without_pods(engine, workload);
    }
    if !sees_pods && ready < desired {
        causes.push(Cause::notice(workload, Reason::NotReadable, "its Pods cannot be read"));
    }
    let text = match desired {
        _ if ready > desired => format!("{title}: {ready} Pods are ready, {desired} wanted"),
        1 => format!("{title}: {ready} of 1 Pod is ready"),
        _ => format!("{title}: {ready} of {desired} Pods are ready"),
    };
    let is_stuck = ready >= desired && causes.iter().any(|cause| cause.health == Health::Broken);
    let mut state = Cause::state(workload, if is_stuck { text + ", but others fail" } else { text }, causes);
    if ready > 0 {
        state.health = state.health.min(Health::Degraded);
    }
    if workload.as_workload().spec().paused() {
        state = state.aside("paused").at_least(Health::Notice);
    }
    state.at_least(if ready < desired { Health::Progressing } else { Health::Healthy })
}

/// The grouped causes of the Pods. One that has ended matters only while it has no replacement.
fn of_pods<'w>(engine: &Engine<'w>, pods: &[&'w Object], desired: i64) -> Vec<Cause> {
    let is_short = (pods.iter().filter(|pod| pod::is_active(pod)).count() as i64) < desired;
    let newest = pods.iter().max_by_key(|pod| pod.created()).filter(|_| is_short);
    let matters = |pod: &&&Object| {
        !pod::has_ended(pod) || pod.is_deleting() || newest.is_some_and(|newest| newest.key == pod.key)
    };
    group(pods.iter().filter(matters).flat_map(|pod| pod::causes(engine, pod)))
}

/// Why the controller cannot create a Pod.
pub(super) fn creation_failure<'w>(
    engine: &Engine<'w>,
    workload: &'w Object,
    pods: &[&Object],
    desired: i64,
) -> Option<Cause> {
    if matches!(workload.kind(), "Deployment" | "ReplicaSet" | "ReplicationController") {
        let sets = engine.owned_of_kind(workload, "ReplicaSet");
        let own = sets.is_empty().then_some(workload);
        return sets.into_iter().chain(own).filter(|set| self::desired(set) > 0).find_map(|set| {
            let failure =
                set.true_condition(ConditionType::ReplicaFailure).filter(|it| it.reason() != "FailedDelete")?;
            Some(admission::refusal(engine, set, failure.message()))
        });
    }
    // The other controllers only record events. A Pod that was created after the event shows that it is outdated.
    let event = engine.event(workload, &["FailedCreate"])?;
    let is_short = (pods.iter().filter(|pod| !pod::has_ended(pod)).count() as i64) < desired;
    let is_current = pods.iter().all(|pod| pod.created() <= event.last_seen());
    (is_short && is_current).then(|| admission::refusal(engine, workload, event.message()))
}

/// The controller waits before it creates a Pod, because the last ones were lost at once.
fn back_off<'w>(engine: &Engine<'w>, workload: &'w Object, pods: &[&Object], desired: i64) -> Option<Cause> {
    /// The controllers' longest delay, in seconds.
    const LONGEST: i64 = 60;
    let active = || pods.iter().filter(|pod| pod::is_active(pod));
    if active().count() as i64 >= desired {
        return None;
    }
    let mut owners = engine.owned_of_kind(workload, "ReplicaSet").into_iter().chain([workload]);
    let is_current = |event: &Event<'w>| {
        !engine.has_lasted(event.last_seen(), LONGEST + SLOW) && active().all(|pod| pod.created() <= event.last_seen())
    };
    let event = owners.find_map(|owner| engine.event(owner, &["BackOff"]).filter(is_current))?;
    let text = with_message("its controller delays the next Pod", event.message());
    let events = engine.command(workload.namespace(), "get events");
    Some(Cause::broken(workload, Reason::CreationBackOff, text).suggest(events))
}

/// Whether a change of the Pod template can lead to the cause.
fn depends_on_template(cause: &Cause) -> bool {
    use Reason::{DeletionStuck, FinalizerBlocks, NodeCordoned, NodeNotReady, WebhookFailed};
    let is_external =
        matches!(cause.reason, NodeNotReady | NodeCordoned | WebhookFailed | FinalizerBlocks | DeletionStuck);
    cause.health.is_problem() && !is_external && cause.reason != Reason::FaultInjected
}

/// A StatefulSet does not replace a Pod that is not ready, even after its template was corrected.
fn suggest_replacing(engine: &Engine<'_>, set: &Object, cause: &mut Cause) {
    let Some(pod) = engine.world.get(&cause.object).filter(|_| set.kind() == "StatefulSet") else { return };
    let revision = pod.metadata().labels().get("controller-revision-hash");
    let is_outdated = revision.zip(set.as_workload().status().update_revision()).is_some_and(|(own, new)| own != new);
    if is_outdated && depends_on_template(cause) {
        cause.details.push(format!("Pod {} has an old template, and is not replaced while it is unready", pod.name()));
        let delete = engine.command_on("delete", &pod.key, "");
        cause.next = vec![format!("if it keeps its data in claims: {delete}")];
    }
}

/// What the workload's own status says, where no Pod explains it.
fn stalled(engine: &Engine<'_>, workload: &Object) -> Option<Cause> {
    let Some(observed) = workload.as_workload().status().observed_generation() else {
        let text = "no controller has acted on it";
        let cause = Cause::broken(workload, Reason::NoController, text).suggest("check the controller manager");
        return engine.has_lasted(workload.created(), SLOW).then_some(cause);
    };
    let is_current = Some(observed) == workload.metadata().generation();
    let condition = workload.false_condition(ConditionType::Progressing).filter(|_| is_current)?;
    let cause =
        Cause::broken(workload, Reason::RolloutStalled, with_message("its rollout has stalled", condition.message()));
    // A run that was killed can leave it waiting with one new replica. The message has the way to go on.
    let hold = workload.true_condition("Canary").map(|condition| condition.message());
    Some(
        cause
            .detail(hold.unwrap_or_default())
            .suggest(engine.command_on("describe", &workload.key, ""))
            .follow(Followup::Revision(workload.key.clone())),
    )
}

fn without_pods(engine: &Engine<'_>, workload: &Object) -> Cause {
    let title = engine.title(&workload.key);
    match workload.kind() {
        "DaemonSet" => Cause::notice(workload, Reason::NodeSelectorMismatch, format!("{title} matches no node"))
            .suggest("compare its node selector, affinity and tolerations with the nodes' labels and taints"),
        _ if let Some(disabled) = engine.autoscaler_of(&workload.key).filter(|it| autoscaler::is_disabled(it)) => {
            let state = Cause::notice(workload, Reason::State, format!("{title} is scaled to 0"));
            autoscaler::with_way_back(engine, disabled, &workload.key, state)
        }
        _ if workload.controller().is_some() => {
            Cause::notice(workload, Reason::State, format!("{title} is scaled to 0"))
        }
        _ => Cause::notice(workload, Reason::State, format!("{title} is scaled to 0"))
            .suggest(format!("if it should run: {}", engine.command_on("scale", &workload.key, "--replicas=1"))),
    }
}
