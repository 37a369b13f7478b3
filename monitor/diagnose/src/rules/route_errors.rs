//! The errors that Coxswain's proxy has returned for an Ingress, as far as they still apply.

use std::net::SocketAddr;

use monitor_api::evidence::RouteErrors;
use views::ConditionType;
use views::core::v1::Container;

use super::{SETTLE, pod, service, sleep};
use crate::cause::{Cause, Health, Reason};
use crate::engine::Engine;
use crate::evidence::Followup;
use crate::inside;
use crate::text::{count, with_message};
use crate::time::Timestamp as _;
use crate::world::Object;

/// Seconds for which errors count while no request has succeeded since, and while some do.
pub(super) const UNANSWERED: i64 = 300;
const INTERMITTENT: i64 = 60;
/// An app may fail a request now and then.
const MIN_ERRORS: u64 = 5;
const MIN_PERCENT: u64 = 10;
pub(super) const MAX_ROUTES: usize = 8;
/// The status with which the proxy reports that a backend did not connect or respond in time.
const GATEWAY_TIMEOUT: u16 = 504;

/// The routes that fail for their users.
pub(super) fn failing<'w>(engine: &Engine<'w>, ingress: &Object) -> Vec<&'w RouteErrors> {
    let is_failing = |route: &&RouteErrors| {
        let is_frequent = route.errors >= MIN_ERRORS
            && route.errors.saturating_mul(100) >= route.requests.saturating_mul(MIN_PERCENT);
        let is_own = ["", ingress.uid()].contains(&route.uid.as_str()) && route.last_error >= ingress.created();
        is_own
            && match route.last_success < route.last_error {
                true => (is_frequent || !route.cause.is_empty()) && !engine.has_lasted(route.last_error, UNANSWERED),
                false => is_frequent && !engine.has_lasted(route.last_error, INTERMITTENT),
            }
    };
    engine.world.route_errors(&ingress.key).iter().filter(is_failing).take(MAX_ROUTES).collect()
}

pub(super) fn name(errors: &RouteErrors) -> String {
    format!("{}{}", errors.host, if errors.path.is_empty() { "/" } else { &errors.path })
}

/// Such as `3 of 10 requests for shop.example/ failed, the last 2 s ago with status 502`. It is for errors that an
/// object explains, and leaves out the proxy's reason, which takes a missing port for a lack of ready endpoints.
pub(super) fn counts(engine: &Engine<'_>, errors: &RouteErrors) -> String {
    let (requests, since) = (count(errors.requests, "request"), engine.since(errors.last_error));
    let text = format!("{} of {requests} for {} failed, the last {since} ago", errors.errors, name(errors));
    format!("{text} with status {}", errors.status)
}

/// The cause for errors that no object explains. `None` if their backend has since been replaced or repaired.
pub(super) fn cause<'w>(
    engine: &Engine<'w>,
    ingress: &'w Object,
    service: Option<&Object>,
    errors: &RouteErrors,
) -> Option<Cause> {
    let service = service.filter(|it| service::selector(it).is_some() && engine.world.covers("Pod", it.namespace()));
    let pods = service.map(|service| engine.pods_of(&service.key)).unwrap_or_default();
    let address = errors.backend.parse::<SocketAddr>().ok();
    let backend = match service.zip(address) {
        Some((service, address)) => {
            let ip = address.ip().to_string();
            let pod = pods.iter().copied().find(|it| pod::is_ready(it) && pod::has_address(it, &ip))?;
            let mut targets = service.as_service().spec().ports().iter().map(|port| service::target(port, pod));
            targets.find(|target| *target == Some(address.port().into()))?;
            Some((pod, address.port()))
        }
        None => None,
    };
    let serving_since = match backend {
        Some((pod, _)) => inside::last_start(pod),
        None => pods.iter().filter(|it| pod::is_ready(it)).filter_map(|it| ready_since(it)).min(),
    };
    // The Pods that have served since the errors may be gone only because the app sleeps.
    let serving_since = serving_since.or_else(|| Some(sleep::held_since(engine, service?)?.max(errors.last_success)));
    let served = errors.last_error - serving_since.unwrap_or(0).max(service.map_or(0, Object::created));
    if served < 0 {
        return None;
    }
    let is_proxy_error = !errors.cause.is_empty();
    let health = if is_proxy_error && errors.last_success == 0 { Health::Broken } else { Health::Degraded };
    let text = match is_proxy_error {
        true => format!("{} returns {}: {}", name(errors), errors.status, errors.cause),
        false => format!("the app responds to {} with status {}", name(errors), errors.status),
    };
    let subject = backend.map_or(ingress, |(pod, _)| pod);
    let summary = with_message(counts(engine, errors), &errors.cause);
    let mut cause = Cause::new(subject, health, Reason::RouteErrors, text).detail(summary);
    if let Some((pod, port)) = backend {
        let is_timeout = is_proxy_error && errors.status == GATEWAY_TIMEOUT;
        let owns_port = |it: &Container<'_>| it.ports().iter().any(|it| it.container_port() == Some(port.into()));
        let containers = pod.as_pod().spec().containers();
        let container = containers.iter().find(owns_port).or(containers.first()).map_or("", |it| it.name());
        cause = cause
            .follow(Followup::Backend { port, is_timeout })
            .follow(Followup::Log { container: container.to_owned(), previous: false })
            .suggest_logs(engine.command_on("logs", &pod.key, ""));
    }
    // The first requests can arrive before the app listens, or before the proxy knows of it.
    Some(cause.only_if(served >= SETTLE))
}

fn ready_since(pod: &Object) -> Option<i64> {
    pod.conditions().find(ConditionType::Ready)?.last_transition_time().seconds()
}
