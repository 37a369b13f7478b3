//! Follows a Pod to the Services that its log, variables and arguments name, and to the policies between them.

use std::collections::BTreeSet;

use util::sort::Sort;

use crate::cause::{Cause, Health, Reason};
use crate::containers::containers;
use crate::engine::Engine;
use crate::rules::{network_policy, service};
use crate::text::mentions;
use crate::world::Object;

/// The Services that are followed from one Pod.
const MAX_SERVICES: usize = 5;
/// Parts of the names of variables that hold a bare host name.
const HOST_VARIABLES: [&str; 6] = ["host", "addr", "server", "service", "endpoint", "url"];

/// What keeps the Pod from using other Services. Naming a Service does not prove that the Pod needs it, so the causes
/// state only what is known.
pub(crate) fn of<'w>(engine: &Engine<'w>, pod: &'w Object, log: &str) -> Vec<Cause> {
    let mut causes: Vec<Cause> = network_policy::blocked_dns(engine, pod).into_iter().collect();
    let is_own = |service: &Object| service::selector(service).is_some_and(|it| it.matches(&pod.labels()));
    let mut seen = BTreeSet::new();
    let services = addresses(pod, log).into_iter().filter_map(|(host, port)| Some((resolve(engine, pod, host)?, port)));
    for (service, port) in services.filter(|(it, _)| !is_own(it) && seen.insert(&it.key)).take(MAX_SERVICES) {
        let title = engine.title(&service.key);
        let ports = service.as_service().spec().ports();
        let used: Vec<_> = ports.iter().filter(|it| port.is_none() || it.port() == port).collect();
        if let Some(state) = engine.diagnose(service).filter(|state| state.health == Health::Broken) {
            causes.push(Cause::broken(pod, Reason::Dependency, format!("it refers to {title}")).because([state]));
        } else if let Some(port) = port.filter(|_| used.is_empty() && service::has_cluster_ip(service)) {
            causes.push(service::missing_port(engine, pod, service, &port.to_string()));
        } else {
            causes.extend(network_policy::blocked_between(engine, pod, service, &used));
        }
    }
    causes
}

/// As [`of`], without the causes that the node's evidence has already given.
pub(crate) fn besides<'w>(engine: &Engine<'w>, pod: &'w Object, log: &str, known: &[Cause]) -> Vec<Cause> {
    let mut causes = of(engine, pod, log);
    causes.retain(|cause| cause.topic.is_none() || known.iter().all(|other| other.topic != cause.topic));
    causes
}

/// The words that look like a host, each with its port. Those with a port come first.
fn addresses<'t>(pod: &'t Object, log: &'t str) -> Vec<(&'t str, Option<i64>)> {
    let mut texts = vec![log];
    let mut found = Vec::new();
    for container in containers(pod.as_pod().spec()) {
        texts.extend(container.command().into_iter().chain(container.args()));
        for variable in container.env() {
            texts.push(variable.value());
            if mentions(variable.name(), &HOST_VARIABLES) {
                found.push((variable.value(), None));
            }
        }
    }
    let is_separator = |letter: char| !letter.is_ascii_alphanumeric() && !"-.:/@".contains(letter);
    for word in texts.into_iter().flat_map(|text| text.split(is_separator)) {
        let url = word.split_once("://").map(|(_, rest)| rest);
        let authority = url.unwrap_or(word).split('/').next().and_then(|it| it.rsplit('@').next()).unwrap_or_default();
        let mut parts = authority.split(':');
        let host = parts.next().unwrap_or_default();
        let port = parts.next().and_then(|port| port.trim_end_matches('.').parse::<u16>().ok());
        if port.is_some() || url.is_some() {
            found.push((host, port.map(i64::from)));
        }
    }
    found.order_by_key(|(_, port)| port.is_none());
    found
}

/// The Service behind `NAME`, `NAME.NAMESPACE` or `NAME.NAMESPACE.svc…`.
fn resolve<'w>(engine: &Engine<'w>, pod: &Object, host: &str) -> Option<&'w Object> {
    let mut labels = host.split('.');
    let (name, namespace) = (labels.next()?, labels.next().unwrap_or(pod.namespace()));
    labels.next().is_none_or(|label| label == "svc").then(|| engine.world.find("Service", namespace, name))?
}
