//! Which connections NetworkPolicies deny. Where a rule cannot be evaluated, the connection counts as allowed.

use std::net::IpAddr;
use std::sync::Arc;

use api::labels::Selector;
use json::{Value, json};
use monitor_api::evidence::Dropped;
pub(crate) use semantics::network_policy::Direction;
use semantics::network_policy::{Namespaces, Peer, Policy, Port, Protocol, Rule, SYSTEM_NAMESPACE};
use views::core::v1::{ContainerPort, ServicePort};

use super::openings::{self, Opening};
use super::peers::{self, Miss};
use super::{ingress, pod, service};
use crate::cause::{Cause, Health, Reason, Topic};
use crate::engine::Engine;
use crate::inside::dropped_clients;
use crate::kinds::or_tcp;
use crate::text::enumerate;
use crate::world::Object;

/// The direction in which a node dropped a packet.
pub(crate) fn direction_of(dropped: &Dropped) -> Direction {
    if dropped.direction == Direction::Egress.policy_type() { Direction::Egress } else { Direction::Ingress }
}

fn preposition(direction: Direction) -> &'static str {
    match direction {
        Direction::Ingress => "from",
        Direction::Egress => "to",
    }
}

fn namespace_labels<'w>(engine: &Engine<'w>, name: &str) -> Option<&'w json::Map> {
    engine.world.find("Namespace", "", name)?.labels()
}

/// The peers that some rules allow. `None` means everyone.
fn peers<'r>(rules: &[&'r Rule]) -> Option<Vec<&'r Peer>> {
    let lists: Option<Vec<_>> = rules.iter().map(|rule| rule.peers.as_ref()).collect();
    Some(lists?.into_iter().flatten().collect())
}

/// Whether a peer may match the other end of a connection: a Pod, if it is one, with these addresses, if any is known.
fn may_match(engine: &Engine<'_>, peer: &Peer, other: Option<&Object>, addresses: &[IpAddr]) -> bool {
    match peer {
        Peer::Pods(pods) => other.is_some_and(|pod| {
            pods.selects(pod.namespace(), namespace_labels(engine, pod.namespace()), &pod.labels()).unwrap_or(true)
        }),
        Peer::Block(block) => addresses.is_empty() || addresses.iter().any(|address| block.contains(*address)),
    }
}

/// The addresses that a Pod connects from. One on its node's network may use any of the node's, so none is known.
fn addresses(pod: &Object) -> Vec<IpAddr> {
    let (status, is_own) = (pod.as_pod().status(), pod.as_pod().spec().host_network() != Some(true));
    let all = status.pod_ips().iter().map(|it| it.ip()).chain([status.pod_ip()]);
    all.filter(|_| is_own).filter_map(|address| address.parse().ok()).collect()
}

/// The policies that isolate a Pod in one direction. There is at least one.
struct Isolation<'w> {
    policies: Vec<&'w Object>,
    parsed: Vec<Arc<Policy>>,
    direction: Direction,
}

impl<'w> Isolation<'w> {
    fn of(engine: &Engine<'w>, pod: &Object, direction: Direction) -> Option<Self> {
        let all = engine.policies_of(pod).into_iter();
        let (policies, parsed): (Vec<_>, Vec<_>) = all.filter(|(_, policy)| policy.rules(direction).is_some()).unzip();
        (!policies.is_empty() && pod.as_pod().spec().host_network() != Some(true)).then_some(Self {
            policies,
            parsed,
            direction,
        })
    }

    fn all_rules(&self) -> impl Iterator<Item = &Rule> {
        self.parsed.iter().filter_map(|policy| policy.rules(self.direction)).flatten()
    }

    /// The rules that cover a port of `server`. Without a server, any named port may be that port.
    fn rules(&self, server: Option<&Object>, number: i64, protocol: &str) -> Vec<&Rule> {
        let is_named = |name: &str| {
            let is_it = |port: ContainerPort<'_>| {
                port.name() == name && port.container_port() == Some(number) && or_tcp(port.protocol()) == protocol
            };
            server.is_none_or(|server| semantics::pod::ports(server.as_pod().spec()).any(is_it))
        };
        let covers = |rule: &&Rule| match Protocol::parse(Some(protocol)).zip(u16::try_from(number).ok()) {
            Some((protocol, number)) => rule.ports.include(protocol, number, is_named),
            None => rule.ports.0.is_none(),
        };
        self.all_rules().filter(covers).collect()
    }

    fn cause(&self, engine: &Engine<'_>, subject: &Object, health: Health, predicate: &str) -> Cause {
        let text = format!("NetworkPolicy {} {predicate}", enumerate(self.policies.iter().map(|policy| policy.name())));
        let mut cause = Cause::new(subject, health, Reason::NetworkPolicyBlocks, text);
        cause.culprits.extend(self.policies.iter().map(|policy| policy.key.clone()));
        let editable = self.narrowest().filter(|_| health.is_problem());
        cause.next.extend(editable.map(|policy| engine.command_on("edit", &policy.key, "")));
        cause
    }

    /// The policy that takes a new rule. A rule in one for the whole namespace would apply to other apps too.
    fn narrowest(&self) -> Option<&'w Object> {
        let all = self.policies.iter().zip(&self.parsed).rev();
        all.max_by_key(|(_, parsed)| parsed.pods.requirements().len()).map(|(policy, _)| *policy)
    }

    fn openings(&self, rule: Value) -> Vec<Opening> {
        let opening = |policy: &Object| Opening { policy: policy.key.clone(), direction: self.direction, rule };
        Vec::from_iter(self.narrowest().map(opening))
    }

    /// Puts the command that adds a rule first in the advice.
    fn advise(&self, engine: &Engine<'_>, mut cause: Cause, rule: Value) -> Cause {
        let openings = self.openings(rule);
        cause.next.insert(0, openings::step(engine, &openings));
        if cause.health.is_problem() {
            cause.openings = openings;
        }
        cause
    }

    /// The rule that allows these peers, or everyone if there are none, on these ports.
    fn rule(&self, peers: Vec<Value>, ports: &[(i64, &str)]) -> Value {
        let ports = ports.iter().map(|(port, protocol)| json!({"port": *port, "protocol": *protocol}));
        let mut rule = json!({"ports": Vec::from_iter(ports)});
        if !peers.is_empty() {
            rule[preposition(self.direction)] = peers.into();
        }
        rule
    }

    /// Adds to the details who is `allowed` on a port of `server`, and which rules are for nothing.
    fn list_allowed(
        &self,
        engine: &Engine<'_>,
        cause: Cause,
        port: &str,
        allowed: &[&Peer],
        server: Option<&Object>,
    ) -> Cause {
        if allowed.is_empty() {
            return cause.detail(server.map(|server| self.unknown_port(server)).unwrap_or_default());
        }
        let (side, peers) = (preposition(self.direction), enumerate(allowed.iter().map(|peer| describe(peer))));
        let misses: Vec<Miss> = allowed.iter().filter_map(|peer| peers::miss(engine, peer)).collect();
        cause.detail(format!("{port} is allowed only {side} {peers}")).detail(describe_misses(&misses))
    }

    /// Says so if a rule has a port by a name that `server` does not declare.
    fn unknown_port(&self, server: &Object) -> String {
        let ports = self.all_rules().flat_map(|rule| rule.ports.0.iter().flatten());
        let mut names = ports.filter_map(|port| if let Port::Named { name, .. } = port { Some(name) } else { None });
        let unknown = names.find(|name| semantics::pod::ports(server.as_pod().spec()).all(|it| it.name() != &***name));
        unknown.map(|name| format!("it allows a port named {name}, which no container declares")).unwrap_or_default()
    }
}

const DNS: [(i64, &str); 2] = [(53, "UDP"), (53, "TCP")];

/// What policies do to the traffic that a Service sends to `server`.
pub(super) fn of_service(engine: &Engine<'_>, service: &Object, server: &Object) -> Vec<Cause> {
    let Some(isolation) = Isolation::of(engine, server, Direction::Ingress) else { return Vec::new() };
    let ports = service.as_service().spec().ports();
    let (mut causes, mut closed) = (Vec::new(), Vec::new());
    for port in ports {
        let (Some(number), protocol) = (service::target(port, server), or_tcp(port.protocol())) else { continue };
        let Some(peers) = peers(&isolation.rules(Some(server), number, protocol)) else { continue };
        let cause = if peers.is_empty() {
            let own = port.port().unwrap_or(number);
            let is_mistaken = !isolation.rules(Some(server), own, protocol).is_empty();
            let note = format!("it allows the Service's port {own}, but a policy applies to the Pod's port");
            let cause =
                isolation.cause(engine, service, Health::Broken, &format!("allows no traffic to port {number}"));
            cause.detail(if is_mistaken { note } else { isolation.unknown_port(server) })
        } else {
            restricted(engine, &isolation, service, server, number, &peers)
        };
        closed.extend(cause.health.is_problem().then_some((number, protocol)));
        causes.push(cause);
    }
    // Closing some of a Service's ports is a common choice.
    if causes.is_empty() || closed.len() < ports.len() {
        causes.iter_mut().for_each(Cause::drop_advice);
        return causes.into_iter().map(|cause| cause.at_most(Health::Notice)).collect();
    }
    let clients = known_clients(engine, service, server, &closed);
    // A policy that names its clients is not meant to be open to all.
    if clients.is_empty() && isolation.all_rules().any(|rule| rule.peers.is_some()) {
        return causes;
    }
    let who = if clients.is_empty() { "anyone".to_owned() } else { enumerate(clients.iter().map(|it| &it.0)) };
    let rule = isolation.rule(clients.into_iter().map(|(_, peer)| peer).collect(), &closed);
    let step = format!("if {who} may connect: {}", openings::command(engine, &isolation.openings(rule)));
    for cause in &mut causes {
        // It comes before the editor, and after a step that repairs the rule which the user wrote.
        cause.next.insert(cause.next.len().saturating_sub(1), step.clone());
    }
    causes
}

/// A port that only `peers` may connect to. That is a problem if they are nobody, by a mistake or while clients try.
fn restricted(
    engine: &Engine<'_>,
    isolation: &Isolation<'_>,
    service: &Object,
    server: &Object,
    port: i64,
    peers: &[&Peer],
) -> Cause {
    let predicate = format!("allows port {port} only from {}", enumerate(peers.iter().map(|it| describe(it))));
    let misses: Vec<Miss> = peers.iter().filter_map(|peer| peers::miss(engine, peer)).collect();
    let is_own = |peer: &&Peer| matches!(peer, Peer::Pods(pods) if matches!(pods.namespaces, Namespaces::Own(_)));
    let is_tried = || peers.iter().all(is_own) && !dropped_clients(engine, server, port).is_empty();
    let is_closed = misses.len() == peers.len() && (misses.iter().all(|miss| miss.is_certain) || is_tried());
    let health = if is_closed { Health::Broken } else { Health::Notice };
    let mut cause = isolation.cause(engine, service, health, &predicate).detail(describe_misses(&misses));
    cause.next.splice(0..0, misses.into_iter().filter_map(|miss| miss.fix).filter(|_| is_closed).take(1));
    cause
}

fn describe_misses(misses: &[Miss]) -> String {
    misses.iter().map(|miss| miss.text.as_str()).collect::<Vec<_>>().join("; ")
}

/// Who is known to connect to a Service, each with its title and the peer that selects it.
fn known_clients(
    engine: &Engine<'_>,
    service: &Object,
    server: &Object,
    ports: &[(i64, &str)],
) -> Vec<(String, Value)> {
    const MAX_CLIENTS: usize = 4;
    let is_routed = |it: &Object| ingress::routes(it).iter().any(|route| route.service.name() == service.name());
    let has_ingress =
        engine.world.has_evidence_routes() && engine.world.list("Ingress", Some(service.namespace())).any(is_routed);
    let dropped = ports.iter().flat_map(|(port, _)| dropped_clients(engine, server, *port));
    let neighbours = engine.world.list("Pod", Some(service.namespace()));
    let named = neighbours.filter(|it| pod::is_active(it) && crate::inside::names_service(it, service));
    let is_client = |it: &&Object| service::selector(service).is_none_or(|own| !own.matches(&it.labels()));
    let mut clients = Vec::new();
    for client in has_ingress.then_some(None).into_iter().chain(dropped).chain(named.filter(is_client).map(Some)) {
        let entry = match client {
            Some(pod) => (engine.title(&engine.workload_of(pod).key), peers::of_pod(engine, server, pod)),
            None => ("the Ingress".to_owned(), peers::of_pod(engine, server, &peers::built_in_ingress())),
        };
        if clients.len() < MAX_CLIENTS && !clients.contains(&entry) {
            clients.push(entry);
        }
    }
    clients
}

fn describe(peer: &Peer) -> String {
    let some = |kind: &str, selector: &Selector| match selector.is_empty() {
        true => format!("all {kind}"),
        false => format!("{kind} with {selector}"),
    };
    match peer {
        Peer::Block(block) => block.cidr.to_string(),
        Peer::Pods(peer) => match &peer.namespaces {
            Namespaces::Selected(selector) => {
                format!("{} in {}", some("Pods", &peer.pods), some("namespaces", selector))
            }
            Namespaces::Own(_) => format!("{} in its namespace", some("Pods", &peer.pods)),
        },
    }
}

/// The policies that keep `client` from all of these ports of a Service: its own, and those of the Service's Pods.
pub(crate) fn blocked_between(
    engine: &Engine<'_>,
    client: &Object,
    service: &Object,
    ports: &[ServicePort<'_>],
) -> Vec<Cause> {
    let Some(server) = engine.pods_of(&service.key).into_iter().find(|pod| pod::is_ready(pod)) else {
        return Vec::new();
    };
    let ends = [(client, server, Direction::Egress), (server, client, Direction::Ingress)];
    let causes = ends.into_iter().filter_map(|(isolated, other, direction)| {
        let isolation = Isolation::of(engine, isolated, direction)?;
        let numbers: Vec<(i64, &str)> =
            ports.iter().filter_map(|port| Some((service::target(*port, server)?, or_tcp(port.protocol())))).collect();
        let rules = |(number, protocol): &(i64, &str)| isolation.rules(Some(server), *number, protocol);
        let (allowed, addresses) = (peers(&numbers.iter().flat_map(rules).collect::<Vec<_>>())?, addresses(other));
        if numbers.is_empty() || allowed.iter().any(|peer| may_match(engine, peer, Some(other), &addresses)) {
            return None;
        }
        let ports: Vec<i64> = numbers.iter().map(|(number, _)| *number).collect();
        let title = engine.title(&service.key);
        let predicate = format!("blocks its connections to {title} (Pod port {})", enumerate(&ports));
        let mut cause = isolation.cause(engine, client, Health::Broken, &predicate);
        cause = isolation.list_allowed(engine, cause, "that port", &allowed, Some(server));
        let peer = match direction {
            Direction::Egress => {
                cause = cause.about(Topic::BlockedEgress { service: service.key.clone(), ports });
                peers::of_service(client, service)
            }
            Direction::Ingress => peers::of_pod(engine, server, client),
        };
        Some(isolation.advise(engine, cause, isolation.rule(vec![peer], &numbers)))
    });
    causes.collect()
}

/// An egress policy that has no rule for DNS.
pub(crate) fn blocked_dns(engine: &Engine<'_>, pod: &Object) -> Option<Cause> {
    let isolation = Isolation::of(engine, pod, Direction::Egress)?;
    let system = namespace_labels(engine, SYSTEM_NAMESPACE);
    // Such a Pod has name servers of its own, which may be anywhere.
    let has_own_servers = pod.as_pod().spec().dns_policy() == "None" && !isolation.rules(None, 53, "UDP").is_empty();
    if has_own_servers || isolation.all_rules().any(|rule| rule.may_allow_dns(system)) {
        return None;
    }
    let predicate = format!("blocks its DNS queries: no egress rule allows UDP port 53 in {SYSTEM_NAMESPACE}");
    let cause = isolation.cause(engine, pod, Health::Broken, &predicate);
    Some(isolation.advise(engine, cause, isolation.rule(Vec::new(), &DNS)).about(Topic::BlockedDns))
}

/// The other end of a connection that a node dropped.
pub(crate) struct End<'a> {
    /// The Pod that it is, or that policies take it for.
    pub pod: Option<&'a Object>,
    /// The peers that select it and all that can take its place.
    pub peers: Vec<Value>,
}

/// The policies behind a packet that the node of `pod` dropped. `None` if they allow it by now.
pub(crate) fn dropping(
    engine: &Engine<'_>,
    pod: &Object,
    other: End<'_>,
    dropped: &Dropped,
    health: Health,
    predicate: &str,
) -> Option<Cause> {
    let direction = direction_of(dropped);
    let server = if direction == Direction::Egress { other.pod } else { Some(pod) };
    let isolation = Isolation::of(engine, pod, direction)?;
    let allowed = peers(&isolation.rules(server, dropped.port.into(), &dropped.protocol))?;
    let address = Vec::from_iter(dropped.peer.parse::<IpAddr>());
    if allowed.iter().any(|peer| may_match(engine, peer, other.pod, &address)) {
        return None;
    }
    let cause = isolation.cause(engine, pod, health, predicate);
    let cause = isolation.list_allowed(engine, cause, &format!("port {}", dropped.port), &allowed, server);
    let rule = match direction {
        // An ingress rule is meant to block clients that it does not list.
        Direction::Ingress if !health.is_problem() => return Some(cause),
        Direction::Egress if dropped.port == 53 => isolation.rule(Vec::new(), &DNS),
        _ => isolation.rule(other.peers, &[(dropped.port.into(), &dropped.protocol)]),
    };
    Some(isolation.advise(engine, cause, rule))
}
