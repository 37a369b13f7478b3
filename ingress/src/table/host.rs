//! The routes and the certificate of one host name.

use std::collections::HashMap;
use std::sync::Arc;

use rustls::sign::CertifiedKey;

use super::{Authority, Backend, Guard, PathMatch, Route};

/// Everything that is served under one name.
#[derive(Default)]
pub struct Host {
    /// The namespace that claimed the host first.
    pub owner: Box<str>,
    pub paths: Paths,
    /// For requests that match no path.
    pub default: Option<Arc<Route>>,
    pub has_tls: bool,
    pub certificate: Option<Arc<CertifiedKey>>,
    pub guards: Vec<Guard>,
    /// No Ingress serves the name, so wider hosts get the requests that its guards leave.
    pub has_only_guards: bool,
    /// The exact host that serves this one's requests.
    pub alias_of: Option<Arc<str>>,
    /// It is an alias or a `www` redirect.
    pub is_alias: bool,
    /// The handshake asks for a client certificate, and names these CAs.
    pub client_authority: Option<Arc<Authority>>,
    /// TLS connections are relayed to this backend, and not decrypted.
    pub passthrough: Option<Arc<Backend>>,
}

impl Host {
    pub(super) fn find(&self, path: &str) -> Option<&Arc<Route>> {
        self.paths.find(path).or(self.default.as_ref())
    }

    pub(super) fn routes(&self) -> impl Iterator<Item = &Arc<Route>> {
        let Paths { exact, root, prefixes, patterns, .. } = &self.paths;
        let refusals = self.guards.iter().map(|guard| &guard.refusal);
        exact.values().chain(root).chain(prefixes.values()).chain(patterns).chain(&self.default).chain(refusals)
    }
}

/// The routes of a host, by path.
#[derive(Default)]
pub struct Paths {
    exact: HashMap<Box<str>, Arc<Route>>,
    /// The prefix `/`, which most hosts have alone.
    root: Option<Arc<Route>>,
    prefixes: HashMap<Box<str>, Arc<Route>>,
    /// Bounds the work for a path with very many segments.
    longest_prefix: usize,
    /// Regular expressions and string prefixes, the longest first.
    patterns: Vec<Arc<Route>>,
}

impl Paths {
    /// Adds a route. The caller has checked with [`Self::same`] that its place is free.
    pub fn insert(&mut self, route: Arc<Route>) {
        match route.matcher {
            PathMatch::Exact => drop(self.exact.insert(route.path.clone(), route)),
            PathMatch::Prefix if route.path.is_empty() => self.root = Some(route),
            PathMatch::Prefix => {
                self.longest_prefix = self.longest_prefix.max(route.path.len());
                self.prefixes.insert(route.path.clone(), route);
            }
            PathMatch::Text | PathMatch::Regex(_) | PathMatch::Start(_) => {
                let index = self.patterns.partition_point(|other| other.path.len() >= route.path.len());
                self.patterns.insert(index, route);
            }
        }
    }

    /// The route with this path and kind of match.
    pub fn same(&self, path: &str, matcher: &PathMatch) -> Option<&Arc<Route>> {
        match matcher {
            PathMatch::Exact => self.exact.get(path),
            PathMatch::Prefix if path.is_empty() => self.root.as_ref(),
            PathMatch::Prefix => self.prefixes.get(path),
            PathMatch::Text | PathMatch::Regex(_) | PathMatch::Start(_) => {
                self.patterns.iter().find(|route| *route.path == *path)
            }
        }
    }

    /// The route for a normalized path: an exact one, or else the longest. Between namespaces, the earlier claim wins.
    pub fn find(&self, path: &str) -> Option<&Arc<Route>> {
        self.best(self.exact.get(path).or_else(|| self.longest(path)), path)
    }

    /// The route for the paths below `prefix` that have no route of their own.
    pub fn find_below(&self, prefix: &str) -> Option<&Arc<Route>> {
        self.best(self.longest(prefix), if prefix.is_empty() { "/" } else { prefix })
    }

    fn best<'a>(&'a self, mut best: Option<&'a Arc<Route>>, path: &str) -> Option<&'a Arc<Route>> {
        for route in &self.patterns {
            if best.is_none_or(|best| precedes(route, best)) && route.matches(path) {
                best = Some(route);
            }
        }
        best
    }

    fn longest(&self, path: &str) -> Option<&Arc<Route>> {
        let bytes = path.as_bytes();
        let ends = (1..=path.len().min(self.longest_prefix)).rev();
        let mut boundaries = ends.filter(|end| bytes.get(*end).is_none_or(|byte| *byte == b'/'));
        boundaries.find_map(|end| self.prefixes.get(path.get(..end)?)).or(self.root.as_ref())
    }
}

/// Whether a pattern takes a request that `other` matches too.
fn precedes(pattern: &Route, other: &Route) -> bool {
    let (earlier, later) = if pattern.rank < other.rank { (pattern, other) } else { (other, pattern) };
    if earlier.yields_to(&later.source.namespace) {
        let wins_tie = || {
            let (is_as_strict, is_as_open) = (pattern.enforces(other), other.enforces(pattern));
            // With the same restrictions, the route that was found first stays.
            let differs = !(is_as_strict && is_as_open);
            let order = pattern.compare_literal(other).then(is_as_strict.cmp(&is_as_open));
            pattern.source.namespace == other.source.namespace && differs && order.is_gt()
        };
        let (length, other_length) = (pattern.path.len(), other.path.len());
        !matches!(other.matcher, PathMatch::Exact) && (length > other_length || (length == other_length && wins_tie()))
    } else {
        pattern.rank < other.rank
    }
}
