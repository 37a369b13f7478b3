//! The names that a Gateway asks to have in each of its Secrets, and why others get no certificate.

use phrases::HINT;

use super::attach::Route;
use super::listeners::{Gateway, Listener};
use super::object::Object;
use crate::plan::certificates::{Application, asks};
use crate::table::gateway::{key_of, matches};

/// `None` if the Gateway asks for no certificates. `index` is its position, by which the routes refer to it.
pub(super) fn of(gateway: &Gateway<'_>, index: usize, routes: &[Route<'_>]) -> Option<Application> {
    let object = Some(gateway.object).filter(|object| asks(&object.annotations))?;
    let mut application = Application::new("Gateway", &object.id.key, &object.uid, object.created);
    let listeners = gateway.listeners.iter().enumerate();
    for (position, listener) in listeners.filter(|(_, it)| it.fault.is_none() && it.needs_certificate()) {
        let mut problems = Vec::new();
        let hosts = match listener.hostname {
            "" => hosts_of_routes(gateway, listener, attached(routes, index, position), &mut problems),
            hostname => vec![hostname],
        };
        for reference in listener.spec.tls().certificate_refs().iter().filter(|it| it.is_core("Secret")) {
            let secret = object.referent(reference);
            if secret.namespace == object.namespace() {
                application.names.extend(hosts.iter().map(|host| (secret.name.clone(), (*host).to_owned())));
            } else {
                problems.push(format!("Secret {secret} is in another namespace{HINT}name one in the Gateway's"));
            }
        }
        problems.iter().for_each(|why| application.refuse(&format!("listener {}", listener.name), why));
    }
    if !gateway.listeners.iter().any(Listener::needs_certificate) {
        application
            .refuse("this Gateway", &format!("no listener ends TLS{HINT}add an HTTPS listener with certificateRefs"));
    }
    Some(application)
}

/// Each host that a route has on a listener, with the route.
fn attached<'a>(routes: &[Route<'a>], gateway: usize, listener: usize) -> Vec<(&'a str, &'a Object)> {
    let mut hosts = Vec::new();
    for route in routes {
        let attachments = route.parents.iter().filter(|it| it.gateway == gateway).flat_map(|it| &it.attachments);
        hosts.extend(attachments.filter(|it| it.listener == listener).map(|it| (it.hostname, route.object)));
    }
    hosts
}

/// The names for a listener without a hostname. Only routes of the Gateway's namespace count: others could fill its
/// certificate, and use its DNS zones.
fn hosts_of_routes<'a>(
    gateway: &Gateway<'_>,
    listener: &Listener<'_>,
    attached: Vec<(&'a str, &Object)>,
    problems: &mut Vec<String>,
) -> Vec<&'a str> {
    let has_own_listener = |host: &str| {
        let mut others = gateway.accepted().filter(|it| it.port == listener.port && !it.hostname.is_empty());
        others.any(|other| matches(key_of(other.hostname), key_of(host)))
    };
    let (own, foreign): (Vec<_>, Vec<_>) = attached
        .into_iter()
        .filter(|(host, _)| !host.is_empty() && !has_own_listener(host))
        .partition(|(_, route)| route.namespace() == gateway.object.namespace());
    if own.is_empty() && foreign.is_empty() {
        problems.push(format!("neither it nor a route on it has a hostname{HINT}give it one"));
    }
    for (host, route) in foreign.iter().filter(|(host, _)| own.iter().all(|(other, _)| other != host)) {
        problems.push(format!("{host} is the host of {}{HINT}add a listener with that hostname", route.id));
    }
    own.into_iter().map(|(host, _)| host).collect()
}
