//! Which connections NetworkPolicies deny. Where a rule cannot be evaluated, the connection counts as allowed.

use std::net::IpAddr;

use json::Value;
use monitor_api::evidence::Dropped;

use super::{pod, service};
use crate::cause::{Cause, Health, Reason};
use crate::engine::{Engine, label_selector};
use crate::fields::{Fields as _, containers, protocol};
use crate::text::enumerate;
use crate::world::Object;

/// The names of one direction in a policy.
#[derive(Clone, Copy)]
struct Direction {
    kind: &'static str,
    rules: &'static str,
    peers: &'static str,
}

const INGRESS: Direction = Direction { kind: "Ingress", rules: "spec.ingress", peers: "from" };
const EGRESS: Direction = Direction { kind: "Egress", rules: "spec.egress", peers: "to" };

/// The policies that isolate a Pod in one direction. There is at least one.
struct Isolation<'w> {
    policies: Vec<&'w Object>,
    direction: Direction,
}

impl<'w> Isolation<'w> {
    fn of(engine: &Engine<'w>, pod: &Object, direction: Direction) -> Option<Self> {
        let policies = engine.world.list("NetworkPolicy", Some(pod.namespace())).filter(|policy| {
            policy.texts("spec.policyTypes").contains(&direction.kind)
                && label_selector(policy.at("spec.podSelector")).matches(&pod.labels())
        });
        let policies: Vec<&Object> = policies.collect();
        (!policies.is_empty() && !pod.flag("spec.hostNetwork")).then_some(Self { policies, direction })
    }

    /// The rules that cover a port of `server`. Without a server, any named port may be that port.
    fn rules(&self, server: Option<&Object>, number: i64, wanted: &str) -> Vec<&'w Value> {
        let covers = |port: &Value| {
            let is_number = match (port.number("port"), port["port"].as_str()) {
                (Some(first), _) => (first..=port.number("endPort").unwrap_or(first)).contains(&number),
                (None, Some(name)) => server.is_none_or(|server| {
                    let mut declared = containers(&server["spec"]).flat_map(|container| container.list("ports"));
                    declared.any(|it| it.text("name") == name && it.number("containerPort") == Some(number))
                }),
                (None, None) => true,
            };
            is_number && protocol(port) == wanted
        };
        let rules = self.policies.iter().copied().flat_map(|policy| policy.list(self.direction.rules));
        rules.filter(|rule| rule.list("ports").is_empty() || rule.list("ports").iter().any(covers)).collect()
    }

    /// The peers that the rules allow. `None` means everyone.
    fn peers(&self, rules: &[&'w Value]) -> Option<Vec<&'w Value>> {
        let lists = rules.iter().map(|rule| rule.list(self.direction.peers));
        lists.clone().all(|peers| !peers.is_empty()).then(|| lists.flatten().collect())
    }

    fn allows(&self, engine: &Engine<'_>, rules: &[&'w Value], other: &Object) -> bool {
        let matches = |peer: &&Value| peer["ipBlock"].is_object() || self.selects(engine, peer, other);
        self.peers(rules).is_none_or(|peers| peers.iter().any(matches))
    }

    /// Whether a peer that is no `ipBlock` matches a Pod.
    fn selects(&self, engine: &Engine<'_>, peer: &Value, other: &Object) -> bool {
        let is_namespace = match &peer["namespaceSelector"] {
            Value::Null => self.policies.first().is_some_and(|policy| policy.namespace() == other.namespace()),
            selector => (engine.world.find("Namespace", "", other.namespace()))
                .is_none_or(|namespace| label_selector(selector).matches(&namespace.labels())),
        };
        is_namespace && (peer["podSelector"].is_null() || label_selector(&peer["podSelector"]).matches(&other.labels()))
    }

    fn cause(&self, engine: &Engine<'_>, subject: &Object, health: Health, predicate: &str) -> Cause {
        let text = format!("NetworkPolicy {} {predicate}", enumerate(self.policies.iter().map(|policy| policy.name())));
        let mut cause = Cause::new(subject, health, Reason::NetworkPolicyBlocks, text);
        let editable = self.policies.first().filter(|_| health.is_problem());
        cause.next.extend(editable.map(|policy| engine.command_on("edit", &policy.key, "")));
        cause
    }
}

/// What policies do to the traffic that a Service sends to `server`.
pub(super) fn of_service(engine: &Engine<'_>, service: &Object, server: &Object) -> Vec<Cause> {
    let Some(isolation) = Isolation::of(engine, server, INGRESS) else { return Vec::new() };
    let ports = service.list("spec.ports");
    let mut causes = Vec::new();
    for port in ports {
        let Some(number) = service::target(port, server) else { continue };
        let Some(peers) = isolation.peers(&isolation.rules(Some(server), number, protocol(port))) else { continue };
        if peers.is_empty() {
            let cause =
                isolation.cause(engine, service, Health::Broken, &format!("allows no traffic to port {number}"));
            let own = port.number("port").unwrap_or(number);
            let is_mistaken = !isolation.rules(Some(server), own, protocol(port)).is_empty();
            let note = format!("it allows the Service's port {own}, but a policy applies to the Pod's port");
            causes.push(cause.detail(if is_mistaken { note } else { String::new() }));
            continue;
        }
        let predicate = format!("allows port {number} only from {}", enumerate(peers.iter().map(|it| describe(it))));
        let misses: Option<Vec<String>> = peers.iter().map(|peer| typo(engine, server.namespace(), peer)).collect();
        causes.push(match misses {
            Some(misses) => isolation.cause(engine, service, Health::Broken, &predicate).detail(misses.join("; ")),
            None => isolation.cause(engine, service, Health::Notice, &predicate),
        });
    }
    // Closing some of a Service's ports is a common choice.
    let is_closed = causes.iter().filter(|cause| cause.health.is_problem()).count() == ports.len();
    causes.into_iter().map(|cause| if is_closed { cause } else { cause.at_most(Health::Notice) }).collect()
}

/// Says so if a peer selects no Pod of the namespace but nearly matches one.
fn typo(engine: &Engine<'_>, namespace: &str, peer: &Value) -> Option<String> {
    let selector = peer.get("podSelector").filter(|_| peer["namespaceSelector"].is_null())?;
    let mut candidates = service::templates(engine, namespace);
    candidates.extend(engine.world.list("Pod", Some(namespace)).map(|pod| (pod, pod.at("metadata.labels"))));
    let parsed = label_selector(selector);
    if candidates.iter().any(|(_, labels)| parsed.matches(&labels.as_object())) {
        return None;
    }
    candidates.into_iter().find_map(|(object, labels)| {
        let (label, value) =
            service::near_miss(&selector["matchLabels"], labels, false).filter(|it| it.is_typo())?.found?;
        Some(format!("no Pod has those labels, but {} has {label}={value}", engine.title(&object.key)))
    })
}

fn describe(peer: &Value) -> String {
    let some = |kind: &str, field: &str| match label_selector(&peer[field]) {
        selector if selector.is_empty() || peer[field].is_null() => format!("all {kind}"),
        selector => format!("{kind} with {selector}"),
    };
    match &peer["namespaceSelector"] {
        _ if peer["ipBlock"].is_object() => peer.text("ipBlock.cidr").to_owned(),
        Value::Null => format!("{} in its namespace", some("Pods", "podSelector")),
        _ => format!("{} in {}", some("Pods", "podSelector"), some("namespaces", "namespaceSelector")),
    }
}

/// The policy that keeps `client` from all of these ports of a Service.
pub(crate) fn blocked_between(
    engine: &Engine<'_>,
    client: &Object,
    service: &Object,
    ports: &[&Value],
) -> Option<Cause> {
    let server = engine.pods_of(&service.key).into_iter().find(|pod| pod::is_ready(pod))?;
    [(client, server, EGRESS), (server, client, INGRESS)].into_iter().find_map(|(isolated, other, direction)| {
        let isolation = Isolation::of(engine, isolated, direction)?;
        let numbers: Vec<(i64, &str)> =
            ports.iter().filter_map(|port| Some((service::target(port, server)?, protocol(port)))).collect();
        let rules = |(number, protocol): &(i64, &str)| isolation.rules(Some(server), *number, protocol);
        if numbers.is_empty() || numbers.iter().any(|port| isolation.allows(engine, &rules(port), other)) {
            return None;
        }
        let allowed = isolation.peers(&numbers.iter().flat_map(rules).collect::<Vec<_>>()).unwrap_or_default();
        let only = format!(
            "that port is allowed only {} {}",
            direction.peers,
            enumerate(allowed.iter().map(|it| describe(it)))
        );
        let (title, numbers) = (engine.title(&service.key), enumerate(numbers.iter().map(|(number, _)| number)));
        let cause = isolation.cause(
            engine,
            client,
            Health::Broken,
            &format!("blocks its connections to {title} (Pod port {numbers})"),
        );
        Some(cause.detail(if allowed.is_empty() { String::new() } else { only }))
    })
}

/// An egress policy that has no rule for DNS.
pub(crate) fn blocked_dns(engine: &Engine<'_>, pod: &Object) -> Option<Cause> {
    let isolation = Isolation::of(engine, pod, EGRESS)?;
    let cause =
        isolation.cause(engine, pod, Health::Broken, "blocks its DNS queries: no egress rule allows UDP port 53");
    isolation.rules(None, 53, "UDP").is_empty().then_some(cause)
}

/// The policies behind a packet that the node of `pod` dropped. `other` is the Pod at the other end, if there is one.
/// `None` if they allow it by now.
pub(crate) fn dropping(
    engine: &Engine<'_>,
    pod: &Object,
    other: Option<&Object>,
    dropped: &Dropped,
    health: Health,
    predicate: &str,
) -> Option<Cause> {
    let (direction, server) = if dropped.direction == EGRESS.kind { (EGRESS, other) } else { (INGRESS, Some(pod)) };
    let isolation = Isolation::of(engine, pod, direction)?;
    let peers = isolation.peers(&isolation.rules(server, dropped.port.into(), &dropped.protocol))?;
    let allows = |peer: &&Value| match &peer["ipBlock"] {
        Value::Null => other.is_some_and(|other| isolation.selects(engine, peer, other)),
        block => {
            let has_peer = |cidr: &str| is_in_range(&dropped.peer, cidr) == Some(true);
            has_peer(block.text("cidr")) && !block.texts("except").into_iter().any(has_peer)
        }
    };
    let only = match enumerate(peers.iter().map(|peer| describe(peer))) {
        allowed if allowed.is_empty() => allowed,
        allowed => format!("port {} is allowed only {} {allowed}", dropped.port, direction.peers),
    };
    (!peers.iter().any(allows)).then(|| isolation.cause(engine, pod, health, predicate).detail(only))
}

fn is_in_range(address: &str, cidr: &str) -> Option<bool> {
    Some(util::cidr::parse(cidr).ok()?.contains(&address.parse::<IpAddr>().ok()?))
}

#[cfg(test)]
mod tests {
    use super::is_in_range;

    #[test]
    fn a_block_holds_addresses_of_its_own_family() {
        assert_eq!(is_in_range("10.0.0.9", "10.0.0.1/24"), Some(true));
        assert_eq!(is_in_range("2001:db8::9", "2001:db8::/64"), Some(true));
        assert_eq!(is_in_range("2001:db8::9", "0.0.0.0/0"), Some(false));
    }
}
