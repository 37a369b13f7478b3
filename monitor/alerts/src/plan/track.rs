//! When an alert starts and ends: the grace period, the hold against flapping, and the limits.

use super::group::{Finding, NODE_DOWN, unhealthy};
use super::has_passed;
use crate::settings::Settings;
use crate::state::{Alert, Severity, State, Subject};

/// Pending and firing alerts. Further problems are counted in one alert.
pub(super) const MAX_ACTIVE: usize = 150;
/// Of those, in one namespace, so that it cannot crowd out the others.
pub(super) const MAX_IN_NAMESPACE: usize = 50;
/// The last this many of [`MAX_ACTIVE`] are for namespaces that have fewer than [`FEW`].
const QUIET_RESERVE: usize = 50;
const FEW: usize = 5;
/// Alerts about nodes may exceed [`MAX_ACTIVE`] by this many.
const NODE_RESERVE: usize = 30;
/// Firing alerts about the different failures of one problem. A further one ends the oldest.
pub(super) const MAX_FAILURES: usize = 5;
/// Alerts that have ended and wait for a receiver.
pub(super) const MAX_ENDED: usize = 150;
/// Seconds for which a firing alert waits for an object that is still starting, which may fail again.
const MAX_STARTING: i64 = 600;
/// Seconds between updates of an alert's texts. They contain ages, so each update is a write.
const REFRESH: i64 = 300;

/// One look at the cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observation {
    pub findings: Vec<Finding>,
    /// Of the objects that have alerts, those that are starting or rolling out.
    pub starting: Vec<Subject>,
}

/// Seconds for which a problem must be absent to count as over.
fn hold(settings: &Settings) -> i64 {
    settings.grace.clamp(10, 60)
}

/// Prepares stored alerts for a new leader. Nobody watched them meanwhile, and the cluster may have just booted, so a
/// pending one must be seen for a little longer.
pub(crate) fn resume(state: &mut State, settings: &Settings, now: i64) {
    let earliest = now - settings.grace + hold(settings).min(settings.grace);
    for alert in state.alerts.iter_mut().filter(|alert| !alert.has_fired) {
        alert.since = alert.since.max(earliest);
    }
}

/// Starts, fires and ends alerts.
pub(crate) fn observe(state: &mut State, observation: Observation, settings: &Settings, now: i64) {
    let Observation { mut findings, starting } = observation;
    let refused = findings.iter().filter(|finding| !admit(state, finding, now)).count();
    if refused > 0 {
        let overflow = overflow(refused);
        if !state.alerts.iter().any(|alert| is_about(alert, &overflow)) {
            start(state, &overflow, now);
        }
        findings.push(overflow);
    }
    let news: Vec<bool> = findings.iter().map(|finding| is_news(state, finding)).collect();
    state.alerts.retain_mut(|alert| {
        if alert.ended.is_some() {
            return true;
        }
        let found = findings.iter().zip(&news).find(|(finding, _)| is_about(alert, finding));
        // The end of a sent alert tells that the object has recovered, so it waits for that.
        let is_sent = !alert.due.is_empty() || !alert.notified.is_empty();
        if let Some((finding, is_news)) = found
            && if alert.has_fired { is_sent || is_current(alert, finding) } else { *is_news }
        {
            confirm(alert, finding, settings, now);
            return true;
        }
        if alert.has_fired && findings.iter().any(|finding| hides(finding, alert)) {
            alert.absent_since = None;
            return true;
        }
        let absent = *alert.absent_since.get_or_insert(now);
        let is_starting = alert.has_fired && starting.contains(&alert.object);
        if !has_passed(absent, if is_starting { MAX_STARTING } else { hold(settings) }, now) {
            return true;
        }
        alert.ended = Some(absent.max(alert.since));
        alert.has_fired
    });
    for finding in &findings {
        let firing = state.alerts.iter_mut().rev().filter(|alert| alert.has_fired && is_about(alert, finding));
        firing.skip(MAX_FAILURES).for_each(|alert| alert.ended = Some(now.max(alert.since)));
    }
}

/// Whether the finding has a failure that no firing alert stands for.
fn is_news(state: &State, finding: &Finding) -> bool {
    let firing = || state.alerts.iter().filter(|alert| alert.has_fired && is_about(alert, finding));
    // Other alerts take their severity from problems that have alerts of their own, such as those of an App's objects.
    let can_escalate = finding.name == unhealthy(&finding.object) && finding.object.kind != diagnose::APP;
    let stands_for = |alert: &Alert, cause: &String| {
        alert.causes.is_empty()
            || (alert.causes.contains(cause) && (!can_escalate || alert.severity >= finding.severity))
    };
    firing().next().is_none() || finding.causes.iter().any(|cause| !firing().any(|alert| stands_for(alert, cause)))
}

/// Whether the object still fails in one of the ways for which the alert has fired.
fn is_current(alert: &Alert, finding: &Finding) -> bool {
    alert.causes.is_empty() || alert.causes.iter().any(|cause| finding.causes.contains(cause))
}

fn is_about(alert: &Alert, finding: &Finding) -> bool {
    alert.ended.is_none() && alert.name == finding.name && alert.object == finding.object
}

/// Whether another problem keeps the alert's own from being seen, as a dead node does with a crash on it.
fn hides(finding: &Finding, alert: &Alert) -> bool {
    match finding.object == alert.object {
        true => finding.name == NODE_DOWN,
        // An Ingress's certificate is seen whatever its backends do, and a vulnerability whatever its Pods do.
        false if matches!(alert.name.as_str(), "CertificateExpiring" | "NewVulnerability") => false,
        false => finding.affected.contains(&alert.object),
    }
}

/// Makes sure that the finding has an alert. Returns false if there is no room.
fn admit(state: &mut State, finding: &Finding, now: i64) -> bool {
    // One pending alert serves all new failures. Otherwise none would fire while each is soon replaced by the next.
    if !is_news(state, finding) || state.alerts.iter().any(|alert| !alert.has_fired && is_about(alert, finding)) {
        return true;
    }
    let active = || state.alerts.iter().filter(|alert| alert.ended.is_none());
    let namespace = &finding.object.namespace;
    let limit = MAX_ACTIVE + if finding.object.kind == "Node" { NODE_RESERVE } else { 0 };
    let neighbours = active().filter(|alert| !namespace.is_empty() && alert.object.namespace == *namespace);
    let total = active().count();
    let share = if total < MAX_ACTIVE - QUIET_RESERVE { MAX_IN_NAMESPACE } else { FEW };
    let has_room = total < limit && neighbours.count() < share;
    if has_room {
        start(state, finding, now);
    }
    has_room
}

fn start(state: &mut State, finding: &Finding, now: i64) {
    state.last_id = state.last_id.wrapping_add(1);
    let (name, object, severity) = (finding.name.clone(), finding.object.clone(), finding.severity);
    state.alerts.push(Alert { id: state.last_id, name, object, severity, since: now, ..Alert::default() });
}

fn confirm(alert: &mut Alert, finding: &Finding, settings: &Settings, now: i64) {
    alert.absent_since = None;
    let is_old = has_passed(alert.described, REFRESH, now) && is_current(alert, finding);
    let mut is_outdated = alert.summary.is_empty() || is_old;
    if !alert.has_fired {
        alert.cluster.clone_from(&settings.cluster_name);
        alert.since = alert.since.min(now);
        // A crash loop that fires in one of its better moments would soon fire again as critical.
        if finding.severity == Severity::Critical {
            alert.critical_at = Some(now);
        }
        let is_critical = alert.critical_at.is_some_and(|time| !has_passed(time, hold(settings), now));
        let severity = if is_critical { Severity::Critical } else { finding.severity };
        is_outdated |= alert.severity != severity || alert.causes != finding.causes;
        (alert.severity, alert.causes) = (severity, finding.causes.clone());
        if has_passed(alert.since, settings.grace, now) {
            (alert.has_fired, is_outdated) = (true, true);
        }
    }
    if is_outdated {
        alert.summary.clone_from(&finding.summary);
        alert.description.clone_from(&finding.description);
        alert.described = now;
    }
}

fn overflow(count: usize) -> Finding {
    let summary = format!("There are too many problems to send each one: {count} more");
    Finding {
        name: "TooManyAlerts".to_owned(),
        object: Subject::cluster(),
        causes: Vec::new(),
        severity: Severity::Critical,
        description: format!("{summary}\ntry: cox why"),
        summary,
        affected: Vec::new(),
    }
}
