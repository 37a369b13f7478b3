//! The routing table: from a request's host and path to a route, and from a TLS server name to a certificate.
//!
//! A [`Table`] is immutable. A change publishes a new one that shares every unchanged [`Host`]. Endpoints are replaced
//! inside their [`Backend`], without a new table.

mod access;
mod auth_route;
mod authority;
mod backend;
mod backend_tls;
mod cors;
mod filters;
pub mod gateway;
mod guard;
mod host;
pub mod mirror;
mod options;
mod path;
pub mod rollout;
mod route;
mod settings;
mod state;
mod template;

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::sign::CertifiedKey;

pub use access::{AuthCaching, AuthRequest, ClientAuth, ClientMode, ClientPolicy, ForwardAuth, Pattern};
pub use authority::{Authority, Rejection};
pub(crate) use backend::short_hash;
pub use backend::{Autoscaled, Backend, Endpoint};
pub use backend_tls::{Authorities, BackendTls, BackendTlsSettings, Verify};
pub use cors::{Cors, CorsDialect};
pub use filters::{Filters, HeaderChanges, PathRewrite, Replacement, TemplateRedirect, UrlRedirect};
use guard::Found;
pub use guard::{Guard, Precedence};
pub use host::{Host, Paths};
pub use options::Encoding;
pub use options::{
    Affinity, BasicAuth, ErrorPages, Hsts, HttpsRedirect, Interception, Options, Protocol, RateLimit, Redirect,
    Timeouts,
};
pub(crate) use path::encode;
pub use path::normalize;
pub(crate) use route::literal_prefix;
pub use route::{Canary, CanaryHeader, HeaderMatch, PathMatch, Route, Source, cookie};
pub use settings::Settings;
pub use state::{EndpointState, IngressState};
pub use template::{Piece, Template, Variable};

/// The current table, which the controller stores and the proxy loads.
pub type SharedTable = Arc<ArcSwap<Table>>;

/// All routes and certificates of a node.
#[derive(Clone, Default)]
pub struct Table {
    exact: HashMap<Arc<str>, Arc<Host>>,
    /// By the name without `*.`.
    wildcard: HashMap<Arc<str>, Arc<Host>>,
    /// The rules without a host, and the default backend.
    any: Option<Arc<Host>>,
    pub settings: Arc<Settings>,
    /// For hosts that have no certificate of their own.
    pub default_certificate: Option<Arc<CertifiedKey>>,
    /// The responses to pending HTTP-01 challenges, as `TOKEN.THUMBPRINT`.
    pub challenges: Arc<[String]>,
    /// `None` without a Gateway of ours.
    pub gateways: Option<Arc<gateway::Gateways>>,
}

/// The result of a lookup.
#[derive(Clone, Copy)]
pub struct Match<'a> {
    pub route: &'a Arc<Route>,
    /// Whether an Ingress configures TLS for the host.
    pub host_has_tls: bool,
}

impl Match<'_> {
    /// Whether a plain HTTP request for this normalized path is redirected to HTTPS, with status 308.
    pub fn redirects_to_https(&self, path: &str) -> bool {
        let configured = match self.route.options.https_redirect {
            HttpsRedirect::Never => false,
            HttpsRedirect::WithTls => self.host_has_tls,
            HttpsRedirect::Always => true,
        };
        // A certificate authority checks this path before a certificate exists.
        configured && !path.starts_with("/.well-known/acme-challenge/")
    }
}

/// What the other ways to read a request's path mean for its route.
pub enum Reading<'a> {
    /// The route enforces the restrictions of them all.
    Covered,
    /// The route for this other path does, and those of the request's own route.
    Stricter(Match<'a>, String),
    /// No route does.
    Ambiguous,
}

impl Table {
    /// Finds the route for a request, or the refusal of a [`Guard`]. `authority` is the `Host` header as sent, and
    /// `path` comes from [`normalize`].
    pub fn lookup(&self, authority: &str, path: &str) -> Option<Match<'_>> {
        let name = host_name(authority);
        let wildcard = std::iter::once_with(|| self.wildcard_of(&name)).flatten();
        let levels = self.exact.get(&*name).into_iter().chain(wildcard).chain(&self.any).enumerate();
        let (host_level, host) = levels.clone().find(|(_, host)| !host.has_only_guards)?;
        if let Some(target) = &host.alias_of {
            return self.resolve_alias(host).and_then(|_| self.lookup(target, path));
        }
        // A named host's requests carry its cookies, so they never fall through to another namespace.
        let applies = |level: usize, route: &Route| level <= host_level || *route.source.namespace == *host.owner;
        let routed = levels
            .clone()
            .find_map(|(level, wider)| Some((level, wider.find(path).filter(|route| applies(level, route))?)));
        let is_any = |host: &Arc<Host>| self.any.as_ref().is_some_and(|any| Arc::ptr_eq(any, host));
        let refuses = |(level, guarded): (usize, &Arc<Host>), guard: &Guard| {
            let overrides = |(route_level, route): (usize, &Arc<Route>)| {
                let is_default = guarded.default.as_ref().is_some_and(|default| Arc::ptr_eq(default, route));
                let found = match level == route_level {
                    false if is_any(host) => Found::Unclaimed,
                    true if !is_default => Found::Path,
                    true if !is_any(guarded) => Found::DefaultBackend,
                    _ => Found::Fallback,
                };
                guard.overrides(route, found, path)
            };
            applies(level, &guard.rule) && routed.is_none_or(overrides) && guard.matches(path)
        };
        let mut passed = levels.take(routed.map_or(usize::MAX, |(level, _)| level + 1));
        let guard = passed.find_map(|level| level.1.guards.iter().find(|guard| refuses(level, guard)));
        let route = guard.map(|guard| &guard.refusal).or(routed.map(|(_, route)| route))?;
        Some(Match { route, host_has_tls: host.has_tls })
    }

    /// Compares `route` with the routes of its namespace that some backends would read a normalized path as. They drop
    /// `;parameters` (Tomcat), or take a backslash for a slash (IIS, Node.js).
    pub fn reread(&self, authority: &str, path: &str, route: &Route) -> Reading<'_> {
        if memchr::memchr2(b';', b'\\', path.as_bytes()).is_none() {
            return Reading::Covered;
        }
        let without_parameters = |path: &str| {
            let names = path.split('/').map(|segment| segment.split_once(';').map_or(segment, |(name, _)| name));
            names.collect::<Vec<&str>>().join("/")
        };
        let with_slashes = path.replace('\\', "/");
        let others = [without_parameters(path), without_parameters(&with_slashes), with_slashes].map(|reading| {
            // Escaped, because it is decoded already.
            let path = normalize(&reading.replace('%', "%25"))?.into_owned();
            let found = self.lookup(authority, &path)?;
            (found.route.source.namespace == route.source.namespace).then_some((found, path))
        });
        let others = || others.iter().flatten();
        let covers = |own: &Route| own.enforces(route) && others().all(|(other, _)| own.enforces(other.route));
        if covers(route) {
            return Reading::Covered;
        }
        let stricter = others().find(|(other, _)| !other.route.options.refuse && covers(other.route));
        stricter.map_or(Reading::Ambiguous, |(found, path)| Reading::Stricter(*found, path.clone()))
    }

    /// Whether a backend that takes `%2F` as data would read the `sent` path as one with stricter access rules than
    /// `route`'s. Only a rewrite that keeps escapes is checked.
    pub fn hides_stricter_route(&self, authority: &str, sent: &str, route: &Route) -> bool {
        if route.options.rewrite_target.is_none() || route.options.rewrite_encoding == Encoding::Decoded {
            return false;
        }
        let opaque = sent.replace("%2F", "%252F").replace("%2f", "%252F");
        let other = normalize(&opaque).filter(|_| opaque != sent).and_then(|path| self.lookup(authority, &path));
        other
            .is_some_and(|other| other.route.source.namespace == route.source.namespace && !route.enforces(other.route))
    }

    /// The certificate for a TLS server name. `None` means the generated fallback certificate.
    pub fn certificate(&self, server_name: Option<&str>) -> Option<&Arc<CertifiedKey>> {
        let host = server_name.and_then(|name| self.host(&host_name(name)));
        let own = host.or(self.any.as_ref()).and_then(|host| host.certificate.as_ref());
        own.or(self.default_certificate.as_ref())
    }

    /// The response to one of our own HTTP-01 challenges. Other tokens, such as cert-manager's, are routed as usual.
    pub fn challenge(&self, path: &str) -> Option<&str> {
        let token = path.strip_prefix(acme::CHALLENGE_PATH)?;
        self.challenges.iter().map(String::as_str).find(|response| response.split('.').next() == Some(token))
    }

    /// The host whose TLS settings apply to a server name.
    pub fn served_host(&self, server_name: Option<&str>) -> Option<&Arc<Host>> {
        self.resolve_alias(server_name.and_then(|name| self.host(&host_name(name))).or(self.any.as_ref())?)
    }

    /// Whether an Ingress names this host, exactly or by a wildcard.
    pub fn names(&self, authority: &str) -> bool {
        self.host(&host_name(authority)).is_some()
    }

    /// The host itself, or the one that it is an alias of, if that belongs to the same namespace.
    fn resolve_alias<'a>(&'a self, host: &'a Arc<Host>) -> Option<&'a Arc<Host>> {
        let Some(target) = &host.alias_of else { return Some(host) };
        self.exact.get(target).filter(|target| target.owner == host.owner && target.alias_of.is_none())
    }

    /// Every route, in no order.
    pub(crate) fn routes(&self) -> impl Iterator<Item = &Arc<Route>> {
        let hosts = self.exact.values().chain(self.wildcard.values()).chain(&self.any);
        hosts.flat_map(|host| host.routes()).chain(self.gateways.iter().flat_map(|gateways| gateways.routes()))
    }

    /// Every Ingress that has a route, sorted by namespace and name.
    pub fn sources(&self) -> Vec<&Arc<Source>> {
        let mut sources: Vec<_> = self.routes().map(|route| &route.source).collect();
        sources.sort_unstable_by(|a, b| (&a.namespace, &a.name).cmp(&(&b.namespace, &b.name)));
        sources.dedup_by(|a, b| Arc::ptr_eq(a, b));
        sources
    }

    /// Sets or removes a host. `name` is as in an Ingress rule: exact, `*.DOMAIN`, or empty for any host.
    pub fn set_host(&mut self, name: &str, host: Option<Host>) {
        let host = host.map(Arc::new);
        let (hosts, key) = match name.strip_prefix("*.") {
            Some(domain) => (&mut self.wildcard, domain),
            None if name.is_empty() => {
                self.any = host;
                return;
            }
            None => (&mut self.exact, name),
        };
        match host {
            Some(host) => hosts.insert(key.into(), host),
            None => util::shrink::remove(hosts, key),
        };
    }

    fn host(&self, name: &str) -> Option<&Arc<Host>> {
        let is_served = |host: &&Arc<Host>| !host.has_only_guards;
        self.exact.get(name).filter(is_served).or_else(|| self.wildcard_of(name).filter(is_served))
    }

    /// A wildcard stands for exactly one label.
    fn wildcard_of(&self, name: &str) -> Option<&Arc<Host>> {
        let (label, domain) = name.split_once('.')?;
        self.wildcard.get(domain).filter(|_| !label.is_empty())
    }
}

/// The host in lower case, without a port or a trailing dot.
fn host_name(authority: &str) -> Cow<'_, str> {
    // An IPv6 literal is cut short here. It matches no rule either way, because rules cannot name addresses.
    let name = authority.split_once(':').map_or(authority, |(name, _)| name);
    let name = name.strip_suffix('.').unwrap_or(name);
    if name.bytes().any(|byte| byte.is_ascii_uppercase()) { name.to_ascii_lowercase().into() } else { name.into() }
}
