//! Conditions, and how the plan's status is merged into the one that an object has.

use json::{Value, json};
use views::gateway::{ConditionType, Reason, Status, StatusEntry};
use views::{Condition, ConditionStatus, Conditions};

use super::object::{CONTROLLER, Kind, Object};

/// A message can quote a spec of any length.
const MAX_MESSAGE_CHARS: usize = 600;
/// The API's limits for the entries in the status of a route and of a policy.
const MAX_PARENTS: usize = 32;
const MAX_ANCESTORS: usize = 16;

/// Why a condition is not in its good state.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Fault {
    pub reason: Reason,
    pub message: String,
}

pub(super) fn fault(reason: Reason, message: impl Into<String>) -> Fault {
    Fault { reason, message: message.into() }
}

pub(super) fn condition(object: &Object, kind: ConditionType, is_true: bool, reason: Reason, message: &str) -> Value {
    let printable = message.chars().map(|character| if character.is_control() { ' ' } else { character });
    let message: String = printable.take(MAX_MESSAGE_CHARS).collect();
    let status = if is_true { ConditionStatus::True } else { ConditionStatus::False };
    let (kind, status, reason) = (kind.as_str(), status.as_str(), reason.as_str());
    let generation = object.generation;
    json!({"type": kind, "status": status, "reason": reason, "message": message, "observedGeneration": generation})
}

/// A condition that is true, with its type as the reason, unless there is a fault.
pub(super) fn unless(object: &Object, kind: ConditionType, fault: Option<&Fault>) -> Value {
    match fault {
        Some(fault) => condition(object, kind, false, fault.reason, &fault.message),
        None => condition(object, kind, true, Reason::parse(kind.as_str()).unwrap_or(Reason::Accepted), ""),
    }
}

/// The message of the first condition in a planned status that reports a fault, those of listeners first.
pub(super) fn first_problem(status: Status<'_>) -> Option<&str> {
    let entries = [status.listeners(), status.parents(), status.ancestors()].into_iter().flatten();
    let mut conditions = entries.flat_map(StatusEntry::conditions).chain(status.conditions());
    let is_negative = |it: &Condition<'_>| ConditionType::parse(it.type_()).is_some_and(ConditionType::is_negative);
    conditions.find(|it| it.is_true() == is_negative(it)).map(Condition::message)
}

/// The status to write, or `None` if the object has it already. `planned` is `None` for an object that is not ours.
///
/// Entries and conditions of other controllers stay, and a condition keeps its time while its status is the same.
pub fn merge(object: &Object, planned: Option<&Value>, now: &str) -> Option<Value> {
    let (old, planned) = (Status::of(&object.status), planned.map(Status::of));
    let mut new = if object.status.is_object() { object.status.clone() } else { json!({}) };
    let (field, old, planned, limit) = match object.id.kind {
        Kind::ReferenceGrant => return None,
        Kind::BackendTlsPolicy => ("ancestors", old.ancestors(), planned.map(Status::ancestors), MAX_ANCESTORS),
        Kind::HttpRoute | Kind::GrpcRoute | Kind::TlsRoute => {
            ("parents", old.parents(), planned.map(Status::parents), MAX_PARENTS)
        }
        Kind::Gateway | Kind::GatewayClass => {
            let planned = planned?;
            new.as_object_mut()?.extend(planned.json().as_object()?.clone());
            new["conditions"] = conditions(planned.conditions(), Some(old.conditions()), now);
            if object.id.kind == Kind::Gateway {
                let old: Vec<StatusEntry<'_>> = old.listeners().iter().collect();
                new["listeners"] = planned.listeners().iter().map(|it| entry(it, &old, now)).collect();
            }
            return (new != object.status).then_some(new);
        }
    };
    let (own, foreign): (Vec<_>, Vec<_>) = old.iter().partition(|entry| entry.controller_name() == CONTROLLER);
    let planned = planned.into_iter().flatten().take(limit.saturating_sub(foreign.len()));
    let planned: Vec<Value> = planned.map(|it| entry(it, &own, now)).collect();
    // The order does not count, so that two controllers do not keep moving each other's entries.
    if planned.len() == own.len() && planned.iter().all(|entry| own.iter().any(|old| old.json() == entry)) {
        return None;
    }
    new[field] = foreign.iter().map(|entry| entry.json().clone()).chain(planned).collect();
    Some(new)
}

fn entry<'a>(planned: StatusEntry<'a>, old: &[StatusEntry<'a>], now: &str) -> Value {
    let subject = |entry: StatusEntry<'a>| (entry.name(), entry.parent_ref().json(), entry.ancestor_ref().json());
    let old = old.iter().copied().find(|old| subject(*old) == subject(planned));
    let mut new = planned.json().clone();
    new["conditions"] = conditions(planned.conditions(), old.map(StatusEntry::conditions), now);
    new
}

fn conditions(planned: Conditions<'_>, old: Option<Conditions<'_>>, now: &str) -> Value {
    let old = || old.into_iter().flatten();
    let dated = planned.iter().map(|planned| {
        let same = old().find(|old| old.type_() == planned.type_() && old.status() == planned.status());
        let mut condition = planned.json().clone();
        condition["lastTransitionTime"] = same.map_or(now, Condition::last_transition_time).into();
        condition
    });
    let foreign = old().filter(|old| ConditionType::parse(old.type_()).is_none());
    dated.chain(foreign.map(|old| old.json().clone())).collect()
}
