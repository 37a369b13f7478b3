//! The listeners and routes of Gateways, by local port, and how they share requests with Ingresses.
//!
//! A host pattern is a *key* here: an exact name, `.DOMAIN` for a wildcard, or empty for any host. Every key that
//! matches a name is a suffix of it, so the longer key is the more specific one.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use api::NamespacedName;
use http::request::Parts;
use http::{HeaderName, Method};
use regex::bytes::Regex;
use rustls::ServerConfig;
use rustls::sign::CertifiedKey;

use super::{Host, Match, PathMatch, Route, Table, host_name};

/// The length of the longest DNS name.
const MAX_NAME: usize = 253;

/// Everything that Gateways add to a table.
#[derive(Default)]
pub struct Gateways {
    /// By local port.
    pub frontends: HashMap<u16, Frontend>,
    /// For each key that a Gateway or route claims, the namespaces whose wider rules may get its requests.
    pub trusted: HashMap<Box<str>, Vec<String>>,
    /// Whether routes without a host came before the Ingress rules without a host.
    pub precedes_hostless_ingresses: bool,
}

/// The listeners on one local port.
#[derive(Default)]
pub struct Frontend {
    /// The port that clients connect to.
    pub public_port: u16,
    pub is_tls: bool,
    pub serves_ingresses: bool,
    pub sites: HashMap<Box<str>, Site>,
}

/// What a port serves under one key.
#[derive(Default)]
pub struct Site {
    /// The listeners that may answer a TLS handshake, the preferred one first.
    pub listeners: Vec<Arc<Listener>>,
    /// In order of precedence.
    pub rules: Vec<Rule>,
}

/// What a listener does with a connection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Mode {
    Http,
    Https,
    /// Ends TLS, and forwards the bytes inside.
    Terminate,
    /// Forwards TLS as it is.
    Passthrough,
}

impl Mode {
    /// Whether it forwards connections rather than requests.
    pub fn is_stream(self) -> bool {
        matches!(self, Self::Terminate | Self::Passthrough)
    }
}

/// A listener of a Gateway.
pub struct Listener {
    pub gateway: NamespacedName,
    pub key: Box<str>,
    /// The keys of the Gateway's other listeners on this port.
    pub siblings: Vec<Box<str>>,
    pub mode: Mode,
    pub certificates: Vec<Arc<CertifiedKey>>,
    /// The namespace that provides them: the Gateway's, or that of routes with a certificate of their own.
    pub provider: Box<str>,
    /// Built by the first handshake.
    pub tls: OnceLock<Option<Arc<ServerConfig>>>,
}

impl Listener {
    /// Whether the Gateway has a better listener for this name.
    fn yields(&self, name: &str) -> bool {
        let mut matching = self.siblings.iter().filter(|key| matches(key, name));
        matching.any(|key| key.len() > self.key.len() || !matches(&self.key, name))
    }
}

/// One match of a route's rule, on one listener.
pub struct Rule {
    pub listener: Arc<Listener>,
    pub action: Arc<Action>,
}

/// Which requests a rule takes, and where it sends them.
pub struct Action {
    pub method: Option<Method>,
    pub headers: Vec<(HeaderName, Text)>,
    pub query: Vec<(String, Text)>,
    /// The rule's path and source. It responds itself if there are no targets.
    pub route: Arc<Route>,
    /// Each has a weight above zero.
    pub targets: Vec<Target>,
    /// Why all requests get 500.
    pub failure: Option<&'static str>,
}

/// A backend of a rule.
pub struct Target {
    pub weight: u32,
    pub route: Arc<Route>,
    /// Why its share of the requests gets 500.
    pub failure: Option<&'static str>,
}

/// The expected value of a header or query parameter.
pub enum Text {
    Exact(String),
    Pattern(Regex),
}

impl Text {
    fn matches(&self, value: &[u8]) -> bool {
        match self {
            Self::Exact(expected) => expected.as_bytes() == value,
            Self::Pattern(pattern) => pattern.is_match(value),
        }
    }
}

impl Action {
    fn matches(&self, path: &str, request: &Parts) -> bool {
        let has_header = |(name, text): &(HeaderName, Text)| {
            request.headers.get_all(name).iter().any(|value| text.matches(value.as_bytes()))
        };
        let has_parameter = |(name, text): &(String, Text)| {
            let decode = |text: &str| util::percent::decode_lossy(&text.replace('+', " ")).to_string();
            let pairs = request.uri.query().unwrap_or_default().split('&');
            let mut pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
            pairs.find(|pair| decode(pair.0) == *name).is_some_and(|pair| text.matches(decode(pair.1).as_bytes()))
        };
        self.route.matches(path)
            && self.method.as_ref().is_none_or(|method| *method == request.method)
            && self.headers.iter().all(has_header)
            && self.query.iter().all(has_parameter)
    }

    /// Picks a target by weight. Returns its route, and why it cannot be used.
    pub fn pick(&self) -> (&Arc<Route>, Option<&'static str>) {
        let mut left = match &self.targets[..] {
            [] | [_] => 0,
            targets => fastrand::u64(..targets.iter().map(|target| u64::from(target.weight)).sum::<u64>().max(1)),
        };
        for target in &self.targets {
            match left.checked_sub(target.weight.into()) {
                Some(rest) => left = rest,
                None => return (&target.route, target.failure),
            }
        }
        (&self.route, self.failure)
    }
}

/// Where a request arrived.
#[derive(Clone, Copy)]
pub struct Arrival<'a> {
    /// The local port.
    pub port: u16,
    /// The listener that answered the TLS handshake.
    pub listener: Option<&'a Listener>,
}

/// What to do with a request.
pub enum Dispatch<'a> {
    Serve(Match<'a>),
    /// Respond with 500, for this reason.
    Fail(&'a Arc<Route>, &'static str),
    /// The host belongs to another listener than the connection.
    Misdirected,
    NotFound,
}

/// What to do with a TLS connection.
pub enum Handshake<'a> {
    /// Use the certificates of Ingresses.
    Ingress,
    Https(&'a Arc<Listener>),
    Stream(&'a Rule),
    Close,
}

/// The key of a hostname as it is written in a Gateway or route.
pub fn key_of(hostname: &str) -> &str {
    hostname.trim_start_matches('*')
}

/// Whether a key matches a name, or all names of another key.
pub fn matches(key: &str, name: &str) -> bool {
    key == name || key.is_empty() || (key.starts_with('.') && name.ends_with(key))
}

/// The keys that match a name or key, the most specific first.
pub fn keys(name: &str) -> impl DoubleEndedIterator<Item = &str> {
    let first = name.len().saturating_sub(MAX_NAME).max(1);
    let domains = (first..name.len()).filter_map(|start| name.get(start..).filter(|rest| rest.starts_with('.')));
    (!name.is_empty()).then_some(name).into_iter().chain(domains).chain([""])
}

/// The most specific claim on a name.
struct Ownership<'a> {
    /// The length of its key, or 0 without a claim.
    length: usize,
    /// Set if a Gateway or route has it.
    trusted: Option<&'a [String]>,
    /// The Ingresses' host for the name, and the length of its key.
    ingress: Option<(&'a Host, usize)>,
}

impl Ownership<'_> {
    fn trusts(&self, namespace: &str) -> bool {
        match (self.trusted, self.ingress) {
            (Some(trusted), _) => trusted.iter().any(|name| name == "*" || name == namespace),
            (None, Some((host, _))) => *host.owner == *namespace,
            (None, None) => true,
        }
    }

    /// A named host's requests carry its cookies, so they never fall through to another namespace's wider rules.
    fn admits(&self, key: &str, namespace: &str) -> bool {
        key.len() >= self.length || self.trusts(namespace)
    }
}

impl Frontend {
    fn sites<'a, 'n>(&'a self, name: &'n str) -> impl Iterator<Item = (&'n str, &'a Site)> {
        keys(name).filter_map(|key| Some((key, self.sites.get(key)?)))
    }
}

impl Gateways {
    pub(super) fn routes(&self) -> impl Iterator<Item = &Arc<Route>> {
        let rules = self.frontends.values().flat_map(|frontend| frontend.sites.values()).flat_map(|site| &site.rules);
        rules.flat_map(|Rule { action, .. }| action.targets.iter().map(|target| &target.route).chain([&action.route]))
    }
}

impl Table {
    /// The Gateways' listeners on a local port.
    pub fn frontend(&self, port: u16) -> Option<&Frontend> {
        self.gateways.as_ref()?.frontends.get(&port)
    }

    /// Like [`Self::lookup`], but also finds the routes of Gateways.
    pub fn dispatch(&self, arrival: Arrival<'_>, authority: &str, path: &str, request: &Parts) -> Dispatch<'_> {
        let Some(gateways) = &self.gateways else {
            return self.lookup(authority, path).map_or(Dispatch::NotFound, Dispatch::Serve);
        };
        let name = host_name(authority);
        if arrival.listener.is_some_and(|listener| listener.yields(&name)) {
            return Dispatch::Misdirected;
        }
        let (frontend, owner) = (gateways.frontends.get(&arrival.port), self.ownership(gateways, &name));
        let found = frontend.and_then(|frontend| {
            frontend.sites(&name).find_map(|(key, site)| {
                let takes = |Rule { listener, action }: &&Rule| {
                    action.matches(path, request)
                        && !listener.mode.is_stream()
                        && !listener.yields(&name)
                        && owner.admits(key, &action.route.source.namespace)
                };
                Some((key, &*site.rules.iter().find(takes)?.action))
            })
        });
        let ingress = frontend.is_none_or(|it| it.serves_ingresses).then(|| self.lookup(authority, path)).flatten();
        let ingress = ingress.filter(|Match { route, .. }| {
            let key = key_of(&route.activity.host);
            match found {
                _ if owner.trusted.is_some() && !owner.trusts(&route.source.namespace) => {
                    let is_alias = self.host(&name).is_some_and(|host| host.is_alias);
                    found.is_none() && key.len() >= owner.length && !is_alias
                }
                Some((own_key, action)) => self.ingress_precedes(gateways, (key, route), (own_key, &action.route)),
                None => true,
            }
        });
        match (ingress, found.map(|(_, action)| action.pick())) {
            (Some(ingress), _) => Dispatch::Serve(ingress),
            (None, Some((route, None))) => Dispatch::Serve(Match { route, host_has_tls: false }),
            (None, Some((route, Some(failure)))) => Dispatch::Fail(route, failure),
            (None, None) => Dispatch::NotFound,
        }
    }

    /// Decides between an Ingress's route and a Gateway's, each with its key. A tie stays with the Ingress.
    fn ingress_precedes(&self, gateways: &Gateways, ingress: (&str, &Arc<Route>), other: (&str, &Arc<Route>)) -> bool {
        let specificity = |(key, route): (&str, &Arc<Route>)| {
            (key.len(), matches!(route.matcher, PathMatch::Exact), route.path.len())
        };
        let cluster_default = self.any.as_ref().and_then(|any| any.default.as_ref());
        if cluster_default.is_some_and(|default| Arc::ptr_eq(default, ingress.1)) {
            false
        } else if ingress.0.is_empty() && other.0.is_empty() && !ingress.1.yields_to(&other.1.source.namespace) {
            !gateways.precedes_hostless_ingresses
        } else {
            specificity(ingress) >= specificity(other)
                || (ingress.1.options.refuse && ingress.1.activity.host.len() >= other.0.len())
        }
    }

    /// Decides about a TLS connection to a local port. `server_name` is empty if the client sent none.
    pub fn handshake(&self, port: u16, server_name: &str) -> Handshake<'_> {
        let (Some(gateways), Some(frontend)) = (&self.gateways, self.frontend(port)) else {
            return Handshake::Ingress;
        };
        let name = host_name(server_name);
        let owner = self.ownership(gateways, &name);
        let has_tls = |host: &Arc<Host>| host.has_tls || host.passthrough.is_some();
        let has_tls = frontend.serves_ingresses && self.served_host(Some(&name)).is_some_and(has_tls);
        let ingress = owner.ingress.filter(|(host, _)| has_tls && owner.trusts(&host.owner));
        let is_narrower = |(key, _): &(&str, &Site)| ingress.is_none_or(|(_, length)| key.len() > length);
        for (key, site) in frontend.sites(&name).take_while(is_narrower) {
            let takes = |Rule { listener, action }: &&Rule| {
                listener.mode.is_stream()
                    && !listener.yields(&name)
                    && owner.admits(key, &action.route.source.namespace)
            };
            if let Some(rule) = site.rules.iter().find(takes) {
                return Handshake::Stream(rule);
            }
            let listeners = site.listeners.iter().filter(|listener| !listener.yields(&name));
            let mut listeners = listeners.filter(|listener| owner.admits(key, &listener.provider));
            match listeners.clone().find(|listener| listener.mode == Mode::Https) {
                Some(listener) => return Handshake::Https(listener),
                None if owner.ingress.is_none() && listeners.any(|it| !it.key.is_empty()) => {
                    return Handshake::Close;
                }
                None => {}
            }
        }
        let has_ingress = owner.ingress.is_some() || self.any.is_some();
        let has_https = || frontend.sites.values().flat_map(|site| &site.listeners).any(|it| it.mode == Mode::Https);
        if (frontend.serves_ingresses && has_ingress) || has_https() { Handshake::Ingress } else { Handshake::Close }
    }

    fn ownership<'a>(&'a self, gateways: &'a Gateways, name: &str) -> Ownership<'a> {
        let is_exact = |host: &Arc<Host>| self.exact.get(name).is_some_and(|exact| Arc::ptr_eq(exact, host));
        let skipped = |host: &Arc<Host>| {
            if is_exact(host) { 0 } else { name.find('.').unwrap_or(0) }
        };
        let ingress = self.host(name).map(|host| (&**host, name.len() - skipped(host)));
        let length = ingress.map_or(0, |(_, length)| length);
        let mut keys = keys(name).take_while(|key| key.len() >= length.max(1));
        match keys.find_map(|key| Some((key.len(), gateways.trusted.get(key)?))) {
            Some((length, trusted)) => Ownership { length, trusted: Some(trusted), ingress },
            None => Ownership { length, trusted: None, ingress },
        }
    }
}
