//! `auth-url` and its family.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderName, HeaderValue, Method, StatusCode};

use super::values::{self, Parsed};
use super::{PREFIX, Reader};
use crate::plan::secrets::{SecretRef, Usage};
use crate::table::{
    AuthCaching, AuthRequest, Backend, BackendTls, BackendTlsSettings, ClientAuth, ForwardAuth, HeaderChanges, Options,
    Piece, Protocol, Template, Timeouts, Variable,
};

/// The spellings of the request's own host. Other variables would let a client choose the server.
const OWN_HOST: [&str; 5] = ["$host", "${host}", "$http_host", "$best_http_host", "$server_name"];
/// In each of the annotations that list headers.
pub const MAX_AUTH_HEADERS: usize = 64;
/// ingress-nginx's default.
const CACHE_DURATION: &str = "200 202 401 5m";
const MAX_CACHE_LIFETIME: Duration = Duration::from_secs(24 * 3600);

struct Url {
    has_tls: bool,
    host: Option<String>,
    port: u16,
    target: Template,
}

impl Reader<'_> {
    /// Without `auth-url`, the rest of the family stays unread, and so refuses all requests.
    pub(super) fn forward_auth(&mut self, timeouts: Timeouts) -> Option<Arc<ForwardAuth>> {
        if !self.unread.contains_key("auth-url") {
            return None;
        }
        let url = self.restriction("auth-url", url);
        let method = self.restriction("auth-method", method).unwrap_or(Method::GET);
        let identity_headers = self.restriction("auth-response-headers", header_names).unwrap_or_default();
        let redirect = self.restriction("auth-request-redirect", values::template);
        let redirect = redirect.map(|value| (HeaderName::from_static("x-auth-request-redirect"), value));
        let headers = redirect.into_iter().chain(self.restriction("auth-snippet", snippet).into_iter().flatten());
        let headers = headers.collect();
        let parameter = self.get("auth-signin-redirect-param", values::cookie_name);
        let signin = self.get("auth-signin", |url| signin(url, parameter.as_deref().unwrap_or("rd")));
        let always_sets_cookie = self.get("auth-always-set-cookie", values::boolean).unwrap_or(false);
        let cache = self.auth_caching();
        let Url { has_tls, host, port, target } = url?;
        let name = host.clone().unwrap_or_default();
        // As in ingress-nginx, the server's certificate is not verified.
        let tls = has_tls.then(|| BackendTlsSettings { server_name: host.clone(), ..BackendTlsSettings::default() });
        let authority = if port == usual_port(has_tls) { name.clone() } else { format!("{name}:{port}") };
        let options = Options {
            timeouts,
            protocol: if has_tls { Protocol::Https } else { Protocol::Http },
            backend_tls: tls.and_then(|settings| BackendTls::new(settings).ok()),
            upstream_host: HeaderValue::try_from(authority).ok(),
            ..Options::default()
        };
        Some(Arc::new(ForwardAuth {
            request: AuthRequest { host, port, target, method, headers, identity_headers },
            server: Arc::new(Backend::new(format!("{name}:{port}"))),
            cache,
            options: Arc::new(options),
            signin,
            always_sets_cookie,
        }))
    }

    /// After an invalid value, nothing is cached.
    fn auth_caching(&mut self) -> Option<AuthCaching> {
        if self.unread.contains_key("auth-cache-duration") && !self.unread.contains_key("auth-cache-key") {
            self.report(format!("{PREFIX}auth-cache-duration has no effect without auth-cache-key"));
        }
        self.unread.entry("auth-cache-duration").or_insert(CACHE_DURATION);
        let lifetimes = self.get("auth-cache-duration", cache_lifetimes);
        // The user's name is part of that header.
        let key =
            self.get("auth-cache-key", |key| values::template(&key.replace("$remote_user", "${http_authorization}")));
        Some(AuthCaching { key: key?, lifetimes: lifetimes? })
    }

    pub(super) fn auth_header_map(&mut self, namespace: &str) -> Option<SecretRef> {
        let name = self.restriction("auth-proxy-set-headers", |reference| {
            values::secret_name(reference, namespace).map_err(|_| "a ConfigMap in the Ingress's namespace")
        });
        Some(SecretRef::new(namespace, &name?, Usage::AuthHeaders))
    }
}

/// Such as `200 202 10m, 401 5m`. As in nginx, a time alone is for 200, and a status's first time counts.
fn cache_lifetimes(text: &str) -> Parsed<Vec<(StatusCode, Duration)>> {
    const EXPECTED: &str = "statuses and a time of up to 24h, such as \"200 202 10m, 401 5m\"";
    let mut lifetimes = Vec::new();
    for item in values::list(text) {
        let (statuses, time) = item.rsplit_once(' ').unwrap_or(("200", item));
        let units = [("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];
        let in_unit = |(suffix, millis)| time.strip_suffix(suffix)?.parse::<u64>().ok()?.checked_mul(millis);
        let lifetime = units.into_iter().find_map(in_unit).map(Duration::from_millis);
        let lifetime = lifetime.filter(|lifetime| *lifetime <= MAX_CACHE_LIFETIME).ok_or(EXPECTED)?;
        for status in statuses.split_whitespace() {
            let status: StatusCode = status.parse().map_err(|_| EXPECTED)?;
            if lifetimes.iter().all(|(listed, _)| *listed != status) {
                lifetimes.push((status, lifetime));
            }
        }
    }
    Ok(lifetimes)
}

/// A header for the authentication server. `None` if it is invalid, or would misstate the client's address or
/// certificate to a server that may belong to another namespace.
pub fn auth_header(name: &str, value: &str) -> Option<(HeaderName, Template)> {
    let (name, value) = (header_name(name)?, Template::parse(value)?);
    let is_allowed = match name.as_str().replace('_', "-").as_str() {
        "x-forwarded-for" | "x-real-ip" | "forwarded" => {
            matches!(value.0[..], [] | [Piece::Variable(Variable::ClientAddress)])
        }
        other => ClientAuth::HEADERS.iter().all(|own| own != other),
    };
    is_allowed.then_some((name, value))
}

fn usual_port(has_tls: bool) -> u16 {
    if has_tls { 443 } else { 80 }
}

fn url(text: &str) -> Parsed<Url> {
    const EXPECTED: &str = "an http or https URL whose host is a name, an IPv4 address or $host";
    let (scheme, rest) = text.split_once("://").ok_or(EXPECTED)?;
    let has_tls = match scheme {
        "http" => false,
        "https" => true,
        _ => return Err(EXPECTED),
    };
    let end = rest.find(['/', '?']).unwrap_or(rest.len());
    let (authority, target) = rest.split_at(rest[..end].find("$request_uri").unwrap_or(end));
    let (name, port) = match authority.split_once(':') {
        Some((name, port)) => (name, port.parse().ok().filter(|port| *port > 0).ok_or(EXPECTED)?),
        None => (authority, usual_port(has_tls)),
    };
    let host = if OWN_HOST.contains(&authority) {
        None
    } else {
        let name = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
        Some((name.parse::<IpAddr>().is_ok() || values::is_host_name(&name)).then_some(name).ok_or(EXPECTED)?)
    };
    if !target.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#') {
        return Err(EXPECTED);
    }
    let slash = if target.starts_with(['/', '$']) { "" } else { "/" };
    Ok(Url { has_tls, host, port, target: values::template(&format!("{slash}{target}"))? })
}

/// Adds the request's URL as `parameter`, unless the URL has it already.
fn signin(url: &str, parameter: &str) -> Parsed<Template> {
    let query = url.split_once('?').map(|(_, query)| query);
    let is_parameter =
        |pair: &str| pair.split_once('=').is_some_and(|(name, value)| name == parameter && !value.is_empty());
    if query.is_some_and(|query| query.split('&').any(is_parameter)) {
        return values::template(url);
    }
    let separator = if query.is_some() { '&' } else { '?' };
    values::template(&format!("{url}{separator}{parameter}=$scheme://$http_host$escaped_request_uri"))
}

fn method(text: &str) -> Parsed<Method> {
    let is_known = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "TRACE"].contains(&text);
    text.parse().ok().filter(|_| is_known).ok_or("an HTTP method such as GET")
}

fn header_name(text: &str) -> Option<HeaderName> {
    text.parse().ok().filter(HeaderChanges::may_change)
}

fn header_names(text: &str) -> Parsed<Vec<HeaderName>> {
    let mut names: Vec<HeaderName> = values::list(text).map(header_name).collect::<Option<_>>().unwrap_or_default();
    names.sort_unstable_by(|a, b| a.as_str().cmp(b.as_str()));
    names.dedup();
    (1..=MAX_AUTH_HEADERS).contains(&names.len()).then_some(names).ok_or("up to 64 header names, separated by commas")
}

/// The guides of Authelia and authentik use a snippet to set headers.
fn snippet(text: &str) -> Parsed<Vec<(HeaderName, Template)>> {
    let header = |directive: &str| {
        let (name, value) = directive.strip_prefix("proxy_set_header ")?.trim().split_once(char::is_whitespace)?;
        let value = value.trim();
        let unquoted = ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
        let value = unquoted.or(Some(value).filter(|value| !value.contains(char::is_whitespace)))?;
        auth_header(name, value).filter(|_| !value.contains(['"', '\'', '\\']))
    };
    let directives = text.split(';').map(str::trim).filter(|directive| !directive.is_empty());
    let headers = directives.map(header).collect::<Option<Vec<_>>>();
    headers
        .filter(|headers| headers.len() <= MAX_AUTH_HEADERS)
        .ok_or("only proxy_set_header directives, which change neither Host nor the client's address or certificate")
}
