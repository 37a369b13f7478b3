//! Standby copies that would not help in a failure, the failover to one that would, and what a failover left behind.
//!
//! The problems are chains of their own, as in `data_risks`: the app runs, so they must not fail its rollout, or be
//! taken for the reason why a Pod waits.

use views::ConditionType;
use volume_api::standby::{ANNOTATION, Former, INTERVAL_ANNOTATION, Mode, Phase, Standby};
use volume_api::transfer::SHUTDOWN_ANNOTATION;

use super::container::Container;
use super::stranded::DECLARED_DOWN;
use super::{SETTLE, SLOW, lost_volume};
use crate::cause::{Cause, Health, Reason};
use crate::engine::Engine;
use crate::standby::StandbyCopy;
use crate::text::{shell_word, span};
use crate::time::Timestamp as _;
use crate::world::{Key, Object};

/// How the command in a claim's transfer annotation starts during a failover.
const FAILOVER: &str = "cox volume failover ";

/// The problems of the standbys in one namespace or in all.
pub(crate) fn problems(engine: &Engine<'_>, namespace: Option<&str>) -> Vec<Cause> {
    let own = engine.world.standbys().filter(|standby| namespace.is_none_or(|name| name == standby.namespace));
    let claims = own.filter_map(|it| engine.world.find("PersistentVolumeClaim", &it.namespace, &it.claim));
    claims.flat_map(|claim| of_claim(engine, claim)).map(Cause::finish).collect()
}

/// Adds the standbys of a claim that the user named, or of a workload's claims, to its state.
pub(super) fn describe<'w>(engine: &Engine<'w>, object: &'w Object, state: &mut Cause) {
    if object.kind() == "PersistentVolumeClaim" {
        let current = copy(engine, object).filter(|copy| copy.phase == Phase::Current && !is_lost(engine, object));
        state.details.extend(current.map(|copy| {
            let mode = if copy.automatic { "automatic" } else { "manual" };
            format!("its standby copy{} is {}; failover is {mode}", place(&copy), copy.describe_age())
        }));
    }
    for claim in engine.claims_of(object) {
        for risk in of_claim(engine, claim) {
            state.health = state.health.max(Health::Notice);
            state.causes.push(risk.at_most(Health::Notice));
        }
    }
}

/// A report about an earlier claim of the same name does not count.
fn report<'w>(engine: &Engine<'w>, claim: &Object) -> Option<&'w Standby> {
    engine.world.standby(&claim.key).filter(|standby| standby.volume == claim.as_claim().spec().volume_name())
}

fn copy(engine: &Engine<'_>, claim: &Object) -> Option<StandbyCopy> {
    StandbyCopy::of(report(engine, claim)?)
}

/// How the claim's node has lost its disk or directory, if it has.
pub(super) fn disk_failure(engine: &Engine<'_>, claim: &Object) -> Option<String> {
    copy(engine, claim).filter(|copy| copy.disk_failed.is_some()).map(|copy| copy.problem.unwrap_or_default())
}

/// ` on node m2`, or nothing.
fn place(copy: &StandbyCopy) -> String {
    copy.node.as_ref().map(|node| format!(" on node {node}")).unwrap_or_default()
}

/// Whether the claim's own state says that its node or disk is lost. That state then describes the standby.
fn is_lost<'w>(engine: &Engine<'w>, claim: &'w Object) -> bool {
    engine.diagnose(claim).is_some_and(|state| state.reason == Reason::VolumeLost)
}

fn of_claim<'w>(engine: &Engine<'w>, claim: &'w Object) -> Vec<Cause> {
    let Some(standby) = report(engine, claim).filter(|_| !claim.is_deleting()) else { return Vec::new() };
    let mut causes = Vec::new();
    if let Some(copy) = StandbyCopy::of(standby).filter(|_| !is_lost(engine, claim)) {
        causes.extend(match copy.phase {
            Phase::Current => None,
            Phase::Behind => Some(behind(engine, claim, &copy)),
            Phase::Pending => missing(engine, claim, &copy),
        });
        causes.extend(copy.obstacle.as_ref().map(|obstacle| blocked(engine, claim, standby, obstacle)));
    }
    causes.extend(standby.state.former.iter().map(|former| left_behind(engine, claim, former)));
    causes
}

fn degraded(claim: &Object, reason: Reason, text: String) -> Cause {
    Cause::new(claim, Health::Degraded, reason, text)
}

fn annotate(engine: &Engine<'_>, claim: &Object, key: &str, value: &str) -> String {
    engine.command_on("annotate", &claim.key, &format!("{key}={value} --overwrite"))
}

fn failover(engine: &Engine<'_>, claim: &Object) -> String {
    engine.command(claim.namespace(), format!("volume failover {}", shell_word(claim.name())))
}

fn behind(engine: &Engine<'_>, claim: &Object, copy: &StandbyCopy) -> Cause {
    let text = format!("the standby copy of {}{} {}", engine.title(&claim.key), place(copy), copy.describe_loss());
    let (node, problem) = (copy.node.as_deref().unwrap_or("NODE"), copy.problem.as_deref().unwrap_or_default());
    if !copy.reachable {
        return degraded(claim, Reason::StandbyBehind, format!("{text}, and that node does not respond"))
            .detail(problem)
            .detail("no failover is possible until it responds, or the copy has been rebuilt on another node")
            .suggest(engine.command_on("why", &Key::new("Node", "", node), ""));
    }
    let interval = span(i64::try_from(copy.interval_seconds).unwrap_or(i64::MAX));
    let home = lost_volume::home(engine, claim).unwrap_or("its node");
    let mut cause = degraded(claim, Reason::StandbyBehind, format!("{text}, although it is due every {interval}"))
        .detail(problem)
        .detail("a failover would lose what was written since then");
    // A user who may not list Nodes gets no other sign that the volume's node has failed.
    if !engine.world.covers("Node", "") {
        cause = cause.suggest(format!("if {home} is down, switch to the copy: {}", failover(engine, claim)));
    }
    let relax = annotate(engine, claim, INTERVAL_ANNOTATION, "DURATION");
    cause
        .suggest(format!("check the free disk space on {node}, and its connection to {home}"))
        .suggest(format!("if an update needs more time: {relax}"))
}

/// `None` while the first copy is under way without a failure.
fn missing(engine: &Engine<'_>, claim: &Object, copy: &StandbyCopy) -> Option<Cause> {
    let problem = copy.problem.as_ref().filter(|_| engine.has_lasted(claim.created(), SETTLE))?;
    let step = match &copy.node {
        Some(node) => format!("check the free disk space on {node}, and its connection to the volume's node"),
        None => "add or uncordon a node that can run its Pod and has room for the copy".to_owned(),
    };
    let text = format!("{} has no standby copy: {problem}", engine.title(&claim.key));
    let disable = annotate(engine, claim, ANNOTATION, "false");
    Some(degraded(claim, Reason::StandbyMissing, text).suggest(step).suggest(format!("or do without one: {disable}")))
}

fn blocked(engine: &Engine<'_>, claim: &Object, standby: &Standby, obstacle: &str) -> Cause {
    let text = format!("the failover of {} would need your help: {obstacle}", engine.title(&claim.key));
    let mut cause = degraded(claim, Reason::FailoverBlocked, text);
    if standby.is_automatic {
        let manual = annotate(engine, claim, ANNOTATION, Mode::Manual.as_str());
        cause = cause.suggest(format!("if it need not be automatic: {manual}"));
    }
    cause
}

fn left_behind(engine: &Engine<'_>, claim: &Object, former: &Former) -> Cause {
    let Former { node, copied, ended, path, .. } = former;
    let (title, since) = (engine.title(&claim.key), api::time::rfc3339(*copied));
    let text = format!("{title} has failed over to its copy of {since}, and left newer data on node {node}");
    let cause = degraded(claim, Reason::FormerDataKept, text).aside(format!("{} ago", engine.since(*ended)));
    if path.is_empty() {
        let delete = engine.command_on("delete", &Key::new("Node", "", node), "");
        return cause
            .detail(format!("when {node} returns, it sets that data aside, and keeps it until you delete it"))
            .suggest(format!("if {node} is gone for good, and that data with it: {delete}"));
    }
    cause
        .detail(format!("the volume's former files are in {path} there, and are kept until you delete them"))
        .suggest(format!("copy what you need from {path} on {node}, and then delete that directory"))
}

/// Adds the standby to the cause of a claim whose node `home` or disk is lost. Returns whether the failover is
/// possible now, so that no other recovery need be offered.
pub(super) fn offer_failover(engine: &Engine<'_>, claim: &Object, home: &str, cause: &mut Cause) -> bool {
    let Some(copy) = copy(engine, claim) else { return false };
    if copy.phase == Phase::Pending {
        cause.details.push("it has no whole standby copy".to_owned());
        return false;
    }
    let what = format!("its standby copy{} {}", place(&copy), copy.describe_loss());
    if !copy.is_usable() {
        cause.details.push(format!("{what}, and that node does not respond either"));
        cause
            .next
            .push(format!("if the standby's node returns first, switch to its copy: {}", failover(engine, claim)));
        return false;
    }
    let (what, is_due, condition) = match copy.disk_failed {
        Some(since) => (what, !engine.has_lasted(since, SLOW), "unless that disk returns soon".to_owned()),
        None => {
            let what = format!("{what}; what was written since stays on {home}");
            (what, was_just_declared_down(engine, home), format!("unless {home} returns soon"))
        }
    };
    cause.details.push(what);
    cause.details.extend(copy.obstacle.clone());
    if is_failing_over(claim) {
        cause.details.push("a failover is under way".to_owned());
    } else if copy.automatic && is_due && (copy.disk_failed.is_some() || !has_left_in_order(engine, home)) {
        cause.details.push("an automatic failover is under way".to_owned());
    } else {
        cause.next.extend(failover_step(engine, claim, &condition));
    }
    true
}

/// The advice to fail over under a condition, if there is a copy for that.
pub(super) fn failover_step(engine: &Engine<'_>, claim: &Object, condition: &str) -> Option<String> {
    let loss = copy(engine, claim).filter(StandbyCopy::is_usable)?.describe_loss();
    Some(format!("{condition}, switch to the standby copy, which {loss}: {}", failover(engine, claim)))
}

/// A claim is annotated only while its volume is held, and so not during the first copy of a move.
pub(super) fn is_failing_over(claim: &Object) -> bool {
    claim.annotation(api::local_path::TRANSFER).is_some_and(|command| command.starts_with(FAILOVER))
}

/// Only then does the cluster fail over. If that has not happened in time, something prevents it.
fn was_just_declared_down(engine: &Engine<'_>, node: &str) -> bool {
    let ready = engine.world.find("Node", "", node).and_then(|node| node.conditions().find(ConditionType::Ready));
    let since = ready.filter(|it| it.reason() == DECLARED_DOWN).and_then(|it| it.last_transition_time().seconds());
    since.is_some_and(|since| !engine.has_lasted(since, SLOW))
}

/// The cluster waits for a node that was drained or shut down, because planned work must lose no write.
fn has_left_in_order(engine: &Engine<'_>, node: &str) -> bool {
    engine.world.find("Node", "", node).is_some_and(|node| {
        node.as_node().spec().unschedulable() == Some(true) || node.annotation(SHUTDOWN_ANNOTATION).is_some()
    })
}

/// A container that its node does not start, because the app may be running on the standby's node.
pub(super) fn fenced(container: &Container<'_, '_>, message: &str) -> Cause {
    let (engine, pod) = (container.engine, container.pod);
    let unready = pod.false_condition(ConditionType::Ready).and_then(|it| it.last_transition_time().seconds());
    let node = pod.as_pod().spec().node_name();
    container
        .broken(Reason::VolumeFenced, "is kept from running, because its node lacks the lease of its volume")
        .detail(message)
        .detail("the lease keeps the app from running twice after an automatic failover")
        .suggest(format!("check that node {node} reaches a server, or the node of the standby copy"))
        .only_if(engine.has_lasted(unready.unwrap_or(pod.created()), SETTLE))
}
