//! Follows a Pod to the Services that its log, variables and arguments name, and to the policies between them.

use std::collections::BTreeSet;

use util::sort::Sort;

use crate::cause::{Cause, Health, Reason, Topic};
use crate::containers::containers;
use crate::engine::Engine;
use crate::evidence::Need;
use crate::inside::{LOOKUP_ERRORS, has_host};
use crate::logs::{current_errors, last_error};
use crate::rules::pod::is_active;
use crate::rules::service::selector;
use crate::rules::sleep::Sleep;
use crate::rules::{network_policy, service, traffic_policy};
use crate::settings::Setting;
use crate::text::mentions;
use crate::world::Object;

/// The Services that are followed from one Pod.
const MAX_SERVICES: usize = 5;
/// Parts of the names of variables that hold a bare host name.
const HOST_VARIABLES: [&str; 6] = ["host", "addr", "server", "service", "endpoint", "url"];
const CONNECTION_ERRORS: [&str; 5] = ["refused", "timed out", "timeout", "unreachable", "connect"];
/// Parts of errors that a Service which is down or out of reach can cause.
const REMOTE_ERRORS: &str = "conn dial host address resol lookup reach timeout timed deadline refused wait unavailable \
    upstream backend gateway respon request fetch ready database broker socket 502 503 504";

/// Whether a cause of [`of`] fits the log: the app logs no error, or one that the cause can lead to.
pub(crate) fn accounts_for(cause: &Cause, log: &str) -> bool {
    let lines = last_error(log);
    let has = |phrases: &[&str]| lines.iter().any(|line| mentions(line, phrases));
    let is_named = |it: &Cause| lines.iter().any(|line| has_host(line, &it.object.name));
    current_errors(log).is_empty()
        || has(&LOOKUP_ERRORS)
        || match cause.topic {
            Some(Topic::BlockedDns) => has(&["resol", "lookup", "dns"]),
            _ => has(&Vec::from_iter(REMOTE_ERRORS.split(' '))) || cause.causes.iter().any(is_named),
        }
}

/// What keeps the Pod from using other Services. Naming a Service does not prove that the Pod needs it, so the causes
/// state only what is known.
pub(crate) fn of<'w>(engine: &Engine<'w>, pod: &'w Object, log: &str) -> Vec<Cause> {
    let mut causes: Vec<Cause> = network_policy::blocked_dns(engine, pod).into_iter().collect();
    let is_own = |service: &Object| service::selector(service).is_some_and(|it| it.matches(&pod.labels()));
    let mut seen = BTreeSet::new();
    let settings: Vec<Setting> = containers(pod.as_pod().spec()).flat_map(|it| engine.settings(pod, it).all).collect();
    let errors: Vec<&str> = last_error(log).into_iter().filter(|line| mentions(line, &CONNECTION_ERRORS)).collect();
    let services = addresses(pod, &settings, log, &errors).into_iter();
    let services = services.filter_map(|(host, port)| Some((resolve(engine, pod, host)?, port)));
    for (service, port) in services.filter(|(it, _)| !is_own(it) && seen.insert(&it.key)).take(MAX_SERVICES) {
        let title = engine.title(&service.key);
        let ports = service.as_service().spec().ports();
        let used: Vec<_> = ports.iter().filter(|it| port.is_none() || it.port() == port).collect();
        let mut hosts = vec![service.name(), service.as_service().spec().cluster_ip()];
        if !service::has_cluster_ip(service) && !errors.is_empty() {
            hosts.extend(engine.pods_of(&service.key).into_iter().map(|it| it.as_pod().status().pod_ip()));
        }
        let is_logged = errors.iter().any(|line| hosts.iter().any(|host| !host.is_empty() && has_host(line, host)));
        // A Service without Pods is no problem by itself, but explains a connection to it that fails.
        let is_empty = || selector(service).is_some() && !engine.pods_of(&service.key).into_iter().any(is_active);
        let wakes = || service::has_cluster_ip(service) && Sleep::behind(engine, service).is_some();
        let is_down = |state: &Cause| state.health == Health::Broken || (is_logged && is_empty() && !wakes());
        let blocked = network_policy::blocked_between(engine, pod, service, &used);
        // The rules that this client lacks are narrower than those for the whole Service.
        let is_apart = |state: &Cause| blocked.is_empty() || state.root_cause().reason != Reason::NetworkPolicyBlocks;
        let closed = || service::unserved_port(engine, service, *used.first().filter(|_| used.len() == 1)?);
        if let Some(state) = engine.diagnose(service).filter(is_down).filter(is_apart).or_else(closed) {
            causes.push(Cause::broken(pod, Reason::Dependency, format!("it refers to {title}")).because([state]));
        } else if let Some(port) = port.filter(|_| used.is_empty() && service::has_cluster_ip(service)) {
            causes.push(service::missing_port(engine, pod, service, &port.to_string()));
        } else if let Some(cause) = port.filter(|_| is_logged).and_then(|it| unmapped(engine, pod, service, it)) {
            causes.push(cause);
        } else {
            causes.extend(blocked);
            causes.extend(traffic_policy::of_client(engine, pod, service));
        }
    }
    causes
}

/// A headless Service's name leads straight to its Pods, so its `port` is not mapped to the `targetPort`.
fn unmapped(engine: &Engine<'_>, pod: &Object, service: &Object, port: i64) -> Option<Cause> {
    let spec = service.as_service().spec();
    let used = spec.ports().iter().find(|it| it.port() == Some(port) && spec.cluster_ip() == "None")?;
    let target = service::target(used, engine.pods_of(&service.key).first()?).filter(|target| *target != port)?;
    let text = format!("{} is headless, so it does not map port {port} to {target}", engine.title(&service.key));
    Some(Cause::broken(pod, Reason::ServicePortMissing, text).suggest(format!("connect to port {target}")))
}

/// As [`of`], without the causes that the node's evidence has already given.
pub(crate) fn besides<'w>(engine: &Engine<'w>, pod: &'w Object, log: &str, known: &[Cause]) -> Vec<Cause> {
    let mut causes = of(engine, pod, log);
    causes.retain(|cause| cause.topic.is_none() || known.iter().all(|other| other.topic != cause.topic));
    causes
}

/// The words that look like a host, each with its port. Those with a port come first.
fn addresses<'t>(
    pod: &'t Object,
    settings: &'t [Setting],
    log: &'t str,
    errors: &[&'t str],
) -> Vec<(&'t str, Option<i64>)> {
    let mut texts = vec![log];
    let mut found = Vec::new();
    for container in containers(pod.as_pod().spec()) {
        texts.extend(container.command().into_iter().chain(container.args()));
    }
    let public = || settings.iter().filter_map(|it| Some((it.name.as_str(), it.public_text()?)));
    for (name, value) in public() {
        texts.push(value);
        if mentions(name, &HOST_VARIABLES) {
            let sibling = name.rsplit_once("HOST").map(|(prefix, _)| format!("{prefix}PORT"));
            let port = public().find(|(other, _)| Some(*other) == sibling.as_deref());
            found.push((value, port.and_then(|(_, port)| port.parse::<u16>().ok()).map(i64::from)));
        }
    }
    for line in errors {
        // As in `connection to server at "db" (10.43.0.7), port 5432 failed`.
        let after = line.split_once(" port ").and_then(|(_, rest)| rest.split(|it: char| !it.is_ascii_digit()).next());
        let port = after.and_then(|digits| digits.parse::<u16>().ok()).map(i64::from);
        let is_host =
            |word: &&str| word.parse::<std::net::Ipv4Addr>().is_ok() || line.contains(&format!("{word} port "));
        let words = line.split(|letter: char| !letter.is_ascii_alphanumeric() && !"-.".contains(letter));
        found.extend(words.filter(|word| !word.is_empty()).filter(is_host).map(|word| (word, port)));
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

/// The Service behind its address, `NAME`, `NAME.NAMESPACE` or `NAME.NAMESPACE.svc…`.
fn resolve<'w>(engine: &Engine<'w>, pod: &Object, host: &str) -> Option<&'w Object> {
    if host.parse::<std::net::Ipv4Addr>().is_ok() {
        let mut services = engine.world.list("Service", Some(pod.namespace()));
        return services.find(|it| it.as_service().spec().cluster_ip() == host);
    }
    let mut labels = host.split('.');
    let (name, namespace) = (labels.next()?, labels.next().unwrap_or(pod.namespace()));
    if labels.next().is_some_and(|label| label != "svc") {
        return None;
    }
    if !engine.world.covers("NetworkPolicy", namespace) && engine.world.find("Namespace", "", namespace).is_some() {
        engine.need(Need::Namespace(namespace.to_owned()));
    }
    engine.world.find("Service", namespace, name)
}
