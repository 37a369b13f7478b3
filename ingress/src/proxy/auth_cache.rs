//! Keeps the responses of authentication servers, for the routes that have an `auth-cache-key`.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use http::header::{self, HeaderName};
use http::{HeaderMap, HeaderValue, StatusCode};
use parking_lot::Mutex;
use ring::digest::{Context, SHA256};

use super::headers::tokens;
use super::variables::Variables;
use crate::table::{ForwardAuth, HeaderChanges, Piece, Template, Variable};

/// For all routes of a node.
const MAX_BYTES: usize = 16 << 20;
/// What an entry and each of its headers count besides their text.
const OVERHEAD_BYTES: usize = 192;

/// The head of an authentication server's response.
pub(super) struct Decision {
    pub status: StatusCode,
    pub headers: HeaderMap,
}

/// A digest, so that the cache holds no client's credentials.
#[derive(Eq, Hash, PartialEq)]
pub(super) struct Key(Vec<u8>);

impl Key {
    /// `None` if the route has no cache. `known` describes the client certificate.
    ///
    /// Unlike in ingress-nginx, the credentials always count. There, a key that leaves out the session cookie admits
    /// everyone once one user has logged in.
    pub fn new(auth: &Arc<ForwardAuth>, variables: &Variables<'_>, known: &HeaderChanges) -> Option<Self> {
        let Template(pieces) = &auth.cache.as_ref()?.key;
        let mut digest = Context::new(&SHA256);
        let mut add = |bytes: &[u8]| {
            digest.update(&bytes.len().to_be_bytes());
            digest.update(bytes);
        };
        add(&Arc::as_ptr(auth).addr().to_be_bytes());
        for text in [variables.authority, &variables.route.path, &variables.expand(&auth.request.target)] {
            add(text.as_bytes());
        }
        let mut names = vec![header::AUTHORIZATION, header::PROXY_AUTHORIZATION, header::COOKIE];
        for piece in pieces {
            match piece {
                // As a variable, a header has only its first line, and only if that is ASCII.
                Piece::Variable(Variable::Header(name)) => names.push(name.clone()),
                Piece::Variable(variable) => add(variables.value(variable).as_bytes()),
                Piece::Text(_) => {}
            }
        }
        let sent = &variables.request.headers;
        let sent = names.iter().flat_map(|name| sent.get_all(name).iter().map(move |value| (name, value)));
        for (name, value) in sent.chain(known.set.iter().map(|(name, value)| (name, value))) {
            add(name.as_str().as_bytes());
            add(value.as_bytes());
        }
        Some(Self(digest.finish().as_ref().to_vec()))
    }
}

struct Entry {
    /// Keeps the address in the key unique. A changed Ingress has a new one, and so an empty cache.
    auth: Weak<ForwardAuth>,
    namespace: Box<str>,
    expiry: Instant,
    status: StatusCode,
    headers: Vec<(HeaderName, HeaderValue)>,
}

impl Entry {
    fn bytes(&self) -> usize {
        let headers = self.headers.iter().map(|(name, value)| OVERHEAD_BYTES + name.as_str().len() + value.len());
        OVERHEAD_BYTES + self.namespace.len() + headers.sum::<usize>()
    }
}

#[derive(Default)]
struct Entries {
    by_key: HashMap<Key, Entry>,
    /// Includes replaced entries until the next eviction.
    bytes: usize,
}

impl Entries {
    /// Frees at least half of the cache, at the expense of the namespaces that use the most.
    fn evict(&mut self, now: Instant) {
        self.by_key.retain(|_, entry| now < entry.expiry && entry.auth.strong_count() > 0);
        let mut used: HashMap<&str, usize> = HashMap::new();
        for entry in self.by_key.values() {
            *used.entry(&entry.namespace).or_default() += entry.bytes();
        }
        let mut used: Vec<(usize, &str)> = used.into_iter().map(|(namespace, bytes)| (bytes, namespace)).collect();
        used.sort_unstable();
        let (mut shares, mut free) = (HashMap::<Box<str>, usize>::new(), MAX_BYTES / 2);
        for (index, &(bytes, namespace)) in used.iter().enumerate() {
            let share = bytes.min(free / (used.len() - index));
            shares.insert(namespace.into(), share);
            free -= share;
        }
        self.bytes = 0;
        self.by_key.retain(|_, entry| {
            let bytes = entry.bytes();
            let Some(share) = shares.get_mut(&entry.namespace).filter(|share| **share >= bytes) else { return false };
            *share -= bytes;
            self.bytes += bytes;
            true
        });
    }
}

/// The cache of one node.
#[derive(Default)]
pub(super) struct AuthCache(Mutex<Entries>);

impl AuthCache {
    pub fn get(&self, key: &Key, now: Instant) -> Option<Decision> {
        let entries = self.0.lock();
        let entry = entries.by_key.get(key).filter(|entry| now < entry.expiry)?;
        Some(Decision { status: entry.status, headers: entry.headers.iter().cloned().collect() })
    }

    /// Keeps a decision if its status and headers allow that.
    pub fn insert(&self, key: Key, namespace: &str, auth: &Arc<ForwardAuth>, decision: &Decision, now: Instant) {
        let configured = auth.cache.as_ref().and_then(|cache| cache.lifetime(decision.status));
        let Some(lifetime) = configured.and_then(|longest| lifetime(&decision.headers, longest)) else { return };
        let is_used =
            |name: &HeaderName| name == header::WWW_AUTHENTICATE || auth.request.identity_headers.contains(name);
        let used = decision.headers.iter().filter(|(name, _)| is_used(name));
        // A copy, because the value shares the connection's read buffer.
        let copies = used.filter_map(|(name, value)| Some((name.clone(), value.as_bytes().try_into().ok()?)));
        let (namespace, expiry, status) = (namespace.into(), now + lifetime, decision.status);
        let entry = Entry { auth: Arc::downgrade(auth), namespace, expiry, status, headers: copies.collect() };
        let entries = &mut *self.0.lock();
        if entries.bytes + entry.bytes() > MAX_BYTES {
            entries.evict(now);
        }
        entries.bytes += entry.bytes();
        entries.by_key.insert(key, entry);
    }
}

/// How long a response may be used again, up to `longest`.
fn lifetime(response: &HeaderMap, longest: Duration) -> Option<Duration> {
    let mut max_age: Option<Duration> = None;
    for directive in response.get_all(header::CACHE_CONTROL).iter().flat_map(|line| tokens(line.as_bytes())) {
        let directive = String::from_utf8_lossy(directive).to_ascii_lowercase();
        match directive.split_once('=').unwrap_or((&directive, "")) {
            ("no-cache" | "no-store" | "private", _) => return None,
            ("max-age" | "s-maxage", seconds) => {
                max_age = Some(Duration::from_secs(seconds.parse().ok()?).min(max_age.unwrap_or(longest)));
            }
            _ => {}
        }
    }
    let mut varying = response.get_all(header::VARY).iter().flat_map(|line| tokens(line.as_bytes()));
    let is_covered = |name: &[u8]| {
        ["accept-encoding", "authorization", "cookie"].iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
    };
    let has_date = max_age.is_none() && response.contains_key(header::EXPIRES);
    let is_reusable = varying.all(is_covered) && !has_date && !response.contains_key(header::SET_COOKIE);
    Some(max_age.unwrap_or(longest)).filter(|lifetime| is_reusable && !lifetime.is_zero())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::plan::testing::{Cluster, With as _, ingress};

    #[test]
    fn a_decision_lasts_as_long_as_its_status_and_headers_allow_and_the_cache_is_bounded() {
        let annotations =
            [("auth-url", "http://login"), ("auth-cache-key", "$uri"), ("auth-cache-duration", "200 202 10m, 401 5s")];
        let cluster = Cluster::with([ingress("app", &["h Prefix / web"]).annotated(&annotations)]);
        let auth = cluster.route("h/").unwrap().options.forward_auth.clone().unwrap();
        let (key, now) = (|number: u32| Key(number.to_be_bytes().into()), Instant::now());
        let decision = |status: u16, (name, value): (&'static str, &'static str)| Decision {
            status: status.try_into().unwrap(),
            headers: [(HeaderName::from_static(name), HeaderValue::from_static(value))].into_iter().collect(),
        };
        for (status, header, seconds) in [
            (202, ("vary", "Cookie"), 600),
            (401, ("cache-control", "max-age=60"), 5),
            (200, ("cache-control", "public, Max-Age=60"), 60),
            (403, ("server", "a"), 0),
            (200, ("cache-control", "no-store"), 0),
            (200, ("set-cookie", "a=b"), 0),
            (200, ("vary", "x-token"), 0),
            (200, ("expires", "0"), 0),
        ] {
            let cache = AuthCache::default();
            cache.insert(key(0), "a", &auth, &decision(status, header), now);
            let lasted = (0..700).filter(|age| cache.get(&key(0), now + Duration::from_secs(*age)).is_some());
            assert_eq!(lasted.count(), seconds, "{status} {header:?}");
        }
        let cache = AuthCache::default();
        let mut large = decision(401, ("server", "a"));
        large.headers.insert(header::WWW_AUTHENTICATE, "a".repeat(32 << 10).parse().unwrap());
        (1000..1050).for_each(|number| cache.insert(key(number), "b", &auth, &large, now));
        (0..1000).for_each(|number| cache.insert(key(number), "a", &auth, &large, now));
        assert!((1000..1050).all(|number| cache.get(&key(number), now).is_some()), "a evicted the entries of b");
        assert!(cache.get(&key(999), now).is_some());
        assert!(cache.0.lock().by_key.values().map(Entry::bytes).sum::<usize>() <= MAX_BYTES);
    }
}
