//! Why a Gateway or one of its routes does not serve: their conditions, and the Services behind the routes.

use std::collections::HashSet;

use reasons::ingress::Problem;
use views::gateway::{self, ConditionType, Gateway, Reference, Route, StatusEntry};
use views::{Condition, ConditionStatus, Conditions, IntOrString, ServiceType};

use super::{SETTLE, SLOW, generic, route_errors, service};
use crate::cause::{Cause, Health, Reason, Topic, worst};
use crate::engine::Engine;
use crate::evidence::Need;
use crate::sources::GATEWAY;
use crate::text::{count, with_message};
use crate::time::Timestamp as _;
use crate::world::{Key, Object};

fn referent(route: &Object, kind: &str, reference: Reference<'_>) -> Key {
    Key::new(kind, reference.namespace().unwrap_or(route.namespace()), reference.name())
}

/// The references to Gateways among a route's parents.
fn parent_refs(route: &Object) -> impl Iterator<Item = Reference<'_>> {
    Route::of(route).spec().parent_refs().iter().filter(|parent| parent.is_gateway())
}

/// The references to Services that get some of a route's requests.
fn backend_refs(route: &Object) -> impl Iterator<Item = Reference<'_>> {
    let all = Route::of(route).spec().rules().iter().flat_map(|rule| rule.backend_refs());
    all.filter(|it| it.is_core("Service") && it.weight() != Some(0))
}

pub(crate) fn parents(route: &Object) -> impl Iterator<Item = Key> {
    parent_refs(route).map(move |parent| referent(route, GATEWAY, parent))
}

pub(crate) fn services(route: &Object) -> impl Iterator<Item = Key> {
    backend_refs(route).map(move |backend| referent(route, "Service", backend))
}

fn reason(condition: Condition<'_>) -> Option<gateway::Reason> {
    gateway::Reason::parse(condition.reason())
}

/// The cause for a current condition that reports a fault.
fn fault(engine: &Engine<'_>, object: &Object, condition: Condition<'_>, subject: &str) -> Option<Cause> {
    let (kind, is_true) = (ConditionType::parse(condition.type_())?, condition.is_true());
    let (health, verdict) = match kind {
        ConditionType::Accepted if !is_true => (Health::Broken, "is not accepted"),
        ConditionType::Programmed if !is_true => (Health::Broken, "is not served"),
        ConditionType::ResolvedRefs if !is_true => (Health::Degraded, "has an invalid reference"),
        ConditionType::PartiallyInvalid if is_true => (Health::Degraded, "is served only in part"),
        _ => return None,
    };
    let Problem { text: message, hint } = Problem::parse(condition.message());
    let text = with_message(format!("{subject} {verdict} ({})", condition.reason()), message);
    let mut cause = Cause::new(object, health, Reason::Condition, text);
    cause.next.extend(hint.map(str::to_owned));
    // A cloud's controller takes a while to assign an address.
    let is_waiting = matches!(reason(condition), Some(gateway::Reason::Pending | gateway::Reason::AddressNotAssigned));
    let since = condition.last_transition_time().seconds().unwrap_or(0).max(object.created());
    Some(cause.only_if(engine.has_lasted(since, if is_waiting { SLOW } else { SETTLE })))
}

pub(super) fn diagnose_gateway<'w>(engine: &Engine<'w>, gateway: &'w Object) -> Cause {
    let listeners = Gateway::of(gateway).status().listeners();
    let first_fault = |conditions: Conditions<'_>, subject: &str| {
        conditions.iter().find_map(|condition| fault(engine, gateway, condition, subject))
    };
    let of_listener = |listener: StatusEntry<'_>| {
        let cause = first_fault(listener.conditions(), &format!("listener {}", listener.name()))?;
        Some(cause.about(Topic::Listener(listener.name().to_owned())))
    };
    let mut causes: Vec<Cause> = listeners.iter().filter_map(of_listener).collect();
    if causes.len() < listeners.len() {
        causes = causes.into_iter().map(|cause| cause.at_most(Health::Degraded)).collect();
    }
    let accepted = gateway.conditions().find(ConditionType::Accepted);
    if accepted.is_none_or(|accepted| accepted.status() == Some(ConditionStatus::Unknown)) {
        let class = Gateway::of(gateway).spec().gateway_class_name();
        let text = format!("no controller serves its GatewayClass {class}");
        let cause = Cause::broken(gateway, Reason::IngressNotServed, text)
            .suggest("choose a class from `cox get gatewayclasses`; the built-in one is cox");
        causes.push(cause.only_if(engine.has_lasted(gateway.created(), SETTLE)));
    } else if causes.is_empty() {
        causes.extend(first_fault(gateway.conditions(), "it"));
    } else if gateway.conditions().is_false(ConditionType::Programmed) {
        causes = causes
            .into_iter()
            .map(|it| if it.health.is_problem() { it.at_least(Health::Broken) } else { it })
            .collect();
    }
    let orders = super::certificate::failures(engine, gateway);
    causes.extend(if orders.is_empty() { generic::warnings(engine, gateway) } else { orders });
    let title = engine.title(&gateway.key);
    let text = match worst(&causes) {
        Health::Broken => format!("{title} is not served"),
        Health::Degraded => format!("{title} works only in part"),
        _ => format!("{title} has {}", count(Gateway::of(gateway).spec().listeners().len(), "listener")),
    };
    Cause::state(gateway, text, causes)
}

pub(super) fn diagnose_route<'w>(engine: &Engine<'w>, route: &'w Object) -> Cause {
    let states: Vec<Cause> = backend_refs(route).filter_map(|reference| backend(engine, route, reference)).collect();
    let is_explained = worst(&states).is_problem();
    let is_partial = states.iter().any(|state| state.health != Health::Broken);
    let limit = if is_partial { Health::Degraded } else { Health::Broken };
    let mut own: Vec<Cause> = parent_refs(route).flat_map(|it| parent(engine, route, it, is_explained)).collect();
    own.extend(unserved_listener_set(engine, route));
    let (mut details, mut has_errors) = (Vec::new(), false);
    for errors in route_errors::failing(engine, route) {
        if is_explained || worst(&own).is_problem() {
            details.push(route_errors::counts(engine, errors));
            continue;
        }
        let cause = services(route).find_map(|key| route_errors::cause(engine, route, engine.world.get(&key), errors));
        has_errors |= cause.as_ref().is_some_and(|cause| cause.health.is_problem());
        own.extend(cause);
    }
    own.extend(super::not_found::causes(engine, route));
    let health = worst(&own).max(worst(&states).min(limit));
    let title = engine.title(&route.key);
    let text = match health {
        _ if has_errors => format!("{title} returns errors"),
        Health::Broken => format!("{title} is not served"),
        Health::Degraded => format!("{title} works only in part"),
        _ => format!("{title} has {}", count(Route::of(route).spec().rules().len(), "rule")),
    };
    let mut seen = HashSet::new();
    let causes = own.into_iter().chain(states).filter(|cause| seen.insert(cause.text.clone())).collect();
    let mut state = Cause::state(route, text, causes);
    (state.health, state.details) = (health, details);
    state
}

/// A ListenerSet among a route's parents for which no controller has written a status.
fn unserved_listener_set(engine: &Engine<'_>, route: &Object) -> Option<Cause> {
    let is_set = |reference: &Reference<'_>| matches!(reference.kind(), Some("ListenerSet" | "XListenerSet"));
    let served = || Route::of(route).status().parents().iter().map(|entry| entry.parent_ref()).filter(is_set);
    let mut sets = Route::of(route).spec().parent_refs().iter().filter(is_set);
    let name = sets.find(|set| served().all(|other| other.name() != set.name()))?.name();
    let cause = Cause::broken(route, Reason::IngressNotServed, format!("no controller serves its ListenerSet {name}"))
        .suggest("the class cox does not support ListenerSets: add the listener to a Gateway, and name that as parent");
    Some(cause.only_if(engine.has_lasted(route.created(), SETTLE)))
}

/// What keeps a route from one of its Gateways. `is_explained` says that a Service has a problem of its own.
fn parent(engine: &Engine<'_>, route: &Object, reference: Reference<'_>, is_explained: bool) -> Vec<Cause> {
    let key = referent(route, GATEWAY, reference);
    if !engine.world.covers(GATEWAY, &key.namespace) && key.namespace != route.namespace() {
        engine.need(Need::Namespace(key.namespace.clone()));
    }
    if engine.world.lacks(GATEWAY, &key.namespace, &key.name) {
        let cause = Cause::broken(route, Reason::IngressNotServed, format!("{} does not exist", engine.title(&key)))
            .detail(engine.lookalike(GATEWAY, &key.namespace, &key.name))
            .suggest("create the Gateway, or correct the name and namespace in parentRefs");
        return vec![cause.only_if(engine.has_lasted(route.created(), SETTLE))];
    }
    let is_same = |entry: &StatusEntry<'_>| {
        let other = entry.parent_ref();
        referent(route, GATEWAY, other) == key
            && other.section_name() == reference.section_name()
            && other.port() == reference.port()
    };
    let conditions = Route::of(route).status().parents().iter().filter(is_same).flat_map(|entry| entry.conditions());
    let conditions = conditions.filter(|it| !is_explained || reason(*it) != Some(gateway::Reason::BackendNotFound));
    let mut causes: Vec<Cause> = conditions.filter_map(|condition| fault(engine, route, condition, "it")).collect();
    let state = engine.world.get(&key).and_then(|gateway| engine.diagnose(gateway));
    // Another listener's problem is not the route's.
    let listener = reference.section_name().map(|name| Topic::Listener(name.to_owned()));
    let uses_tls = engine.world.get(&key).is_some_and(|gateway| {
        let mut listeners = Gateway::of(gateway).spec().listeners().iter();
        listeners.any(|it| Some(it.name()) == reference.section_name() && it.tls().is_set())
    });
    let applies = |state: &Cause| {
        let is_own = listener.is_none()
            || state
                .causes
                .iter()
                .any(|cause| cause.topic == listener || (uses_tls && cause.reason == Reason::CertificateNotIssued));
        state.health == Health::Broken || (state.health.is_problem() && is_own)
    };
    causes.extend(state.filter(applies));
    causes
}

fn backend(engine: &Engine<'_>, route: &Object, reference: Reference<'_>) -> Option<Cause> {
    let key = referent(route, "Service", reference);
    let Some(found) =
        engine.world.get(&key).filter(|it| it.as_service().spec().type_() != Some(ServiceType::ExternalName))
    else {
        return service::referenced(engine, route, reference.namespace().unwrap_or_default(), &key.name)
            .or_else(|| service::needed(engine, route, &key.namespace, &key.name));
    };
    service::of_backend(engine, route, found, IntOrString::Int(reference.port().unwrap_or(0)))
}
