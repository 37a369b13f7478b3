//! Kinds without rules of their own, such as custom resources: their conditions, events and the objects that they own.

use std::collections::HashSet;

use views::apiregistration::v1::APIService;
use views::core::v1::Event;
use views::{Condition, ConditionStatus, ConditionType, Conditions, List};

use super::{SLOW, pod, service};
use crate::cause::{Cause, Health, Reason, group, worst};
use crate::engine::Engine;
use crate::kinds::{EventExt as _, non_empty};
use crate::text::with_message;
use crate::time::Timestamp as _;
use crate::world::Object;

/// Conditions that should be true. Other types have no agreed meaning.
const GOOD: [&str; 9] = [
    "Ready",
    "Available",
    "Healthy",
    "Synced",
    "Established",
    "NamesAccepted",
    "Accepted",
    "Programmed",
    "ResolvedRefs",
];
/// Conditions that should not be true.
const BAD: [&str; 5] = ["Failed", "Degraded", "Stalled", "Error", "Denied"];
const MAX_WARNINGS: usize = 3;

views::view! {
    struct Resource<'a> {
        status: Status<'a>,
    }

    /// The fields that many kinds have by convention.
    struct Status<'a> {
        phase: Option<Phase>,
        message: &'a str,
        conditions: Conditions<'a>,
        parents: List<'a, Status<'a>>,
    }
}

views::names! {
    /// Other phases have no agreed meaning.
    enum Phase { Failed }
}

pub(super) fn diagnose<'w>(engine: &Engine<'w>, object: &'w Object) -> Cause {
    let (title, status) = (engine.title(&object.key), Resource::of(object).status());
    // The Gateway API keeps a route's conditions for each of its parents.
    let of_parents = status.parents().iter().flat_map(|parent| parent.conditions());
    let conditions = status.conditions().iter().chain(of_parents);
    let mut causes: Vec<Cause> = conditions.filter_map(|it| condition(engine, object, it)).collect();
    if status.phase() == Some(Phase::Failed) && causes.is_empty() {
        causes.push(Cause::broken(object, Reason::Condition, with_message("its phase is Failed", status.message())));
    }
    if object.kind() == "APIService" && !causes.is_empty() {
        let reference = APIService::of(object).spec().service();
        causes.extend(service::referenced(engine, object, reference.namespace(), reference.name()));
    }
    // A Secret or ConfigMap owns objects only to have them deleted with it.
    if object.key.kind.contains('.') {
        let owned =
            engine.owned(object).iter().filter(|it| it.kind() != "Job" && !(it.kind() == "Pod" && pod::has_ended(it)));
        causes.extend(group(owned.filter_map(|it| engine.diagnose(it)).filter(|it| it.health >= Health::Progressing)));
    }
    causes.extend(warnings(engine, object));
    let text = match worst(&causes) {
        Health::Broken | Health::Degraded => format!("{title} is not healthy"),
        Health::Progressing => format!("{title} is not ready yet"),
        Health::Notice => format!("{title} has warnings"),
        Health::Healthy if object.conditions().is_true(ConditionType::Ready) => format!("{title} is ready"),
        Health::Healthy => format!("{title} shows no problem"),
    };
    let state = Cause::state(object, text, causes);
    match state.health.is_problem() {
        true => state.suggest(engine.command_on("describe", &object.key, "")),
        false => state,
    }
}

fn condition(engine: &Engine<'_>, object: &Object, condition: Condition<'_>) -> Option<Cause> {
    let (kind, status) = (condition.type_(), condition.status().unwrap_or(ConditionStatus::Unknown));
    let is_bad = BAD.contains(&kind) && condition.is_true();
    let is_unmet = GOOD.contains(&kind) && !condition.is_true();
    if !is_bad && !is_unmet {
        return None;
    }
    let reason = non_empty(condition.reason()).map(|it| format!(" ({it})")).unwrap_or_default();
    let text = with_message(format!("condition {kind} is {status}{reason}"), condition.message());
    let since = condition.last_transition_time().seconds().unwrap_or(object.created());
    // A denied request is a decision, not a fault.
    let health = match kind {
        "Denied" => Health::Notice,
        "Degraded" => Health::Degraded,
        _ => Health::Broken,
    };
    Some(Cause::new(object, health, Reason::Condition, text).only_if(is_bad || engine.has_lasted(since, SLOW)))
}

/// The newest warning of each reason. Events outlive their cause, so they are never a problem by themselves.
pub(super) fn warnings<'w>(engine: &Engine<'w>, object: &'w Object) -> Vec<Cause> {
    let mut seen = HashSet::new();
    // The rules check an Ingress's class themselves, and a new certificate ends the failures before it.
    seen.insert("ClassNotServed");
    let order = engine.event(object, &["CertificateIssued", "CertificateNotIssued"]);
    seen.extend(order.filter(|it| !it.is_warning()).map(|_| "CertificateNotIssued"));
    let events = engine.events(object).filter(|it| it.is_warning() && seen.insert(it.reason()));
    events.take(MAX_WARNINGS).map(|event| warning(engine, object, event)).collect()
}

/// One of the object's events, as a notice.
pub(super) fn warning(engine: &Engine<'_>, object: &Object, event: Event<'_>) -> Cause {
    let text = with_message(format!("event {}", event.reason()), event.message());
    Cause::notice(object, Reason::WarningEvent, text).aside(format!("{} ago", engine.since(event.last_seen())))
}
