//! The host and path of a request: which are valid, and which path the backend gets.

use std::borrow::Cow;

use http::header::HOST;
use http::request::Parts;
use http::{Uri, Version};
use server::lenient::AsSent;

use crate::table::{self, Route};

/// The host and port that a request names. `None` if it is missing, repeated or malformed.
pub(super) fn authority(request: &Parts) -> Option<&str> {
    let mut headers = request.headers.get_all(HOST).iter();
    let (header, repeated) = (headers.next(), headers.next());
    let authority = match (request.uri.authority(), header) {
        (Some(authority), _) => authority.as_str(),
        (None, Some(header)) => header.to_str().ok()?,
        (None, None) if request.version == Version::HTTP_10 => "",
        (None, None) => return None,
    };
    (repeated.is_none() && is_valid_authority(authority)).then_some(authority)
}

/// The port is checked too: the backend may build links from all of it.
pub(super) fn is_valid_authority(authority: &str) -> bool {
    let (name, port) = match authority.rsplit_once(':') {
        Some((name, port)) if !authority.ends_with(']') => (name, port),
        _ => (authority, ""),
    };
    let is_valid_name = match name.strip_prefix('[').and_then(|name| name.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_')),
    };
    is_valid_name && port.bytes().all(|byte| byte.is_ascii_digit())
}

/// The port in a valid `authority`.
pub(super) fn port(authority: &str) -> Option<u16> {
    authority.rsplit_once(':')?.1.parse().ok()
}

/// The path and query as the client sent them.
pub(super) fn as_sent(request: &Parts) -> &[u8] {
    match request.extensions.get::<AsSent>() {
        Some(AsSent(sent)) => sent,
        None => request.uri.path_and_query().map_or("", |target| target.as_str()).as_bytes(),
    }
}

/// A backend's `target` in two parts, with the client's own spelling of what the route left as it was. That may be the
/// whole target, or its query.
pub(super) fn respelled<'a>(request: &'a Parts, target: &'a str) -> [&'a [u8]; 2] {
    if request.extensions.get::<AsSent>().is_none() {
        return [target.as_bytes(), b""];
    }
    let sent = as_sent(request);
    if request.uri.path_and_query().is_some_and(|own| own == target) {
        return [sent, b""];
    }
    let before_query = request.uri.query().and_then(|query| target.strip_suffix(query));
    match (before_query.filter(|start| start.contains('?')), memchr::memchr(b'?', sent)) {
        (Some(start), Some(mark)) => [start.as_bytes(), &sent[mark + 1..]],
        _ => [target.as_bytes(), b""],
    }
}

/// The valid `authority` without its port.
pub(super) fn host(authority: &str) -> &str {
    authority.rsplit_once(':').filter(|_| !authority.ends_with(']')).map_or(authority, |(name, _)| name)
}

/// The path and query for the backend. `path` is the normalized path that matched the route.
///
/// The backend gets the client's spelling, such as `%2F`, unless that has `.` or `..` segments: a backend that does not
/// resolve them would serve another path than the one whose access rules were applied. `None` if the result could still
/// be read as leaving its directory.
pub(super) fn for_backend<'a>(route: &Route, uri: &'a Uri, path: &str) -> Option<Cow<'a, str>> {
    if let Some(rewritten) = route.rewrite_sent(path, Some(uri.path()), uri.query()) {
        let leaves = has_parent_segment(&util::percent::decode_lossy(rewritten.split('?').next().unwrap_or_default()));
        let is_valid = rewritten.bytes().all(|byte| byte.is_ascii_graphic() || !byte.is_ascii());
        return (is_valid && !leaves).then_some(rewritten.into());
    }
    let target = without_rewrite(uri, path)?;
    match route.options.filters.as_ref().and_then(|filters| filters.path.as_ref()) {
        Some(rewrite) => Some(rewrite.apply(&target, path, &route.path).into()),
        None => Some(target),
    }
}

pub(super) fn without_rewrite<'a>(uri: &'a Uri, path: &str) -> Option<Cow<'a, str>> {
    if has_parent_segment(path) {
        return None;
    }
    let has_dot_segment = || util::percent::decode_lossy(uri.path()).split('/').any(|part| matches!(part, "." | ".."));
    let as_sent = uri.path_and_query().map_or("", |target| target.as_str());
    let mut target = String::new();
    if uri.path() != path && has_dot_segment() {
        table::encode(path.as_bytes(), "", &mut target);
    } else if as_sent.starts_with('/') {
        return Some(as_sent.into());
    } else {
        target.push('/');
    }
    if let Some(query) = uri.query() {
        target.extend(["?", query]);
    }
    Some(target.into())
}

/// Also finds the spellings that only some backends resolve: `..;` (Tomcat) and backslashes (IIS, Node.js).
fn has_parent_segment(decoded: &str) -> bool {
    decoded.as_bytes().windows(2).any(|pair| pair == b"..")
        && decoded.split(['/', '\\']).any(|segment| segment == ".." || segment.starts_with("..;"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_backend_gets_the_path_that_was_matched() {
        for (sent, expected) in [
            ("/a/b?c=../d", Some("/a/b?c=../d")),
            ("/a%2Fb//c..d/.well-known", Some("/a%2Fb//c..d/.well-known")),
            ("/admin/../public/a%20b?c", Some("/public/a%20b?c")),
            ("/admin%2F%2e%2E%2Fpublic", Some("/public")),
            ("/a/./%252e%252e/b", Some("/a/%252e%252e/b")),
            ("http://a.test?b", Some("/?b")),
            ("/public/..;/admin", None),
            ("/public/..%5Cadmin", None),
        ] {
            let uri: Uri = sent.parse().unwrap();
            let path = table::normalize(uri.path()).unwrap();
            assert_eq!(without_rewrite(&uri, &path).as_deref(), expected, "{sent}");
        }
    }

    #[test]
    fn malformed_hosts_are_refused() {
        for (hosts, expected) in [
            (&["a.test:80"][..], Some("a.test")),
            (&["[::1]"], Some("[::1]")),
            (&["[::1]:80"], Some("[::1]")),
            (&[], None),
            (&["a.test", "b.test"], None),
            (&["a.test:@b.test"], None),
            (&["a.test:b.test:80"], None),
            (&["a.test/b"], None),
        ] {
            let request = hosts.iter().fold(http::Request::get("/"), |request, host| request.header(HOST, *host));
            assert_eq!(authority(&request.body(()).unwrap().into_parts().0).map(host), expected, "{hosts:?}");
        }
    }
}
