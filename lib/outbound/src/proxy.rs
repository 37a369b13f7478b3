//! Chooses a proxy from the environment as Go does.

use std::net::IpAddr;

use http::Uri;
use reqwest::Url;

/// The proxy that `HTTPS_PROXY` or `HTTP_PROXY` sets for `target`, unless it is local or `NO_PROXY` excludes it.
pub fn from_environment(target: &Uri) -> Option<String> {
    choose(target, |name| std::env::var(name).ok(), is_own_address)
}

/// As [`from_environment`], with two rules of curl: `ALL_PROXY` is the fallback, and `.example.com` in `NO_PROXY` also
/// covers `example.com`.
pub(crate) fn for_url(url: &Url) -> Option<String> {
    let variable = |name: &str| as_curl_reads(name, &|name| std::env::var(name).ok());
    choose(&url.origin().ascii_serialization().parse().ok()?, variable, is_own_address)
}

/// Reads a variable. `ALL_PROXY` stands in for the names that are tried last. The client does not support SOCKS, but
/// such a proxy is chosen too, so that requests fail and do not bypass it.
fn as_curl_reads(name: &str, variable: &dyn Fn(&str) -> Option<String>) -> Option<String> {
    let get = |name: &str| variable(name).filter(|text| !text.is_empty());
    if name.eq_ignore_ascii_case("no_proxy") {
        return Some(Vec::from_iter(get(name)?.split(',').map(|entry| entry.trim().trim_start_matches('.'))).join(","));
    }
    let is_last = matches!(name, "https_proxy" | "http_proxy");
    get(name).or_else(|| get("ALL_PROXY").or_else(|| get("all_proxy")).filter(|_| is_last))
}

/// Whether an interface of this machine has the address. Go exempts only loopback, but the local cluster's kubeconfig
/// names the node's address, which a proxy that is meant for the internet cannot reach.
fn is_own_address(address: IpAddr) -> bool {
    let mut own = nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|interface| interface.address);
    own.any(|own| match address {
        IpAddr::V4(address) => own.as_sockaddr_in().is_some_and(|own| own.ip() == address),
        IpAddr::V6(address) => own.as_sockaddr_in6().is_some_and(|own| own.ip() == address),
    })
}

fn choose(target: &Uri, variable: impl Fn(&str) -> Option<String>, is_own: fn(IpAddr) -> bool) -> Option<String> {
    let get = |name: &str| [name, &name.to_lowercase()].into_iter().filter_map(&variable).find(|text| !text.is_empty());
    let proxy = get(if target.scheme_str() == Some("https") { "HTTPS_PROXY" } else { "HTTP_PROXY" })?;
    let host = target.host()?.trim_matches(['[', ']']).to_lowercase();
    let is_local = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback() || is_own(ip));
    let exceptions = get("NO_PROXY").unwrap_or_default().to_lowercase();
    if is_local || exceptions.split(',').any(|entry| is_excluded(entry.trim(), &host, port_of(target))) {
        return None;
    }
    Some(if proxy.contains("://") { proxy } else { format!("http://{proxy}") })
}

/// Matches one entry of `NO_PROXY`: `*`, a CIDR, or an address or domain with an optional port.
fn is_excluded(entry: &str, host: &str, port: u16) -> bool {
    let address = host.parse::<IpAddr>().ok();
    if entry.contains('/') {
        return util::cidr::parse(entry).is_ok_and(|range| address.is_some_and(|address| range.contains(&address)));
    }
    let name = match entry.rsplit_once(':').filter(|_| entry.parse::<IpAddr>().is_err()) {
        Some((name, entry_port)) if entry_port.parse() == Ok(port) => name.trim_matches(['[', ']']),
        Some(_) => return false,
        None => entry,
    };
    match (name, address) {
        ("*", _) => true,
        ("", _) => false,
        (_, Some(address)) => name.parse() == Ok(address),
        (_, None) => host == name || host.ends_with(&format!(".{}", name.trim_start_matches(['*', '.']))),
    }
}

/// The port of a server or a proxy, or the default for its scheme.
pub fn port_of(uri: &Uri) -> u16 {
    uri.port_u16().unwrap_or(match uri.scheme_str() {
        Some("https") => 443,
        Some("socks5" | "socks5h") => 1080,
        _ => 80,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn the_environment_is_read_as_go_reads_it() {
        for (server, no_proxy, is_proxied) in [
            ("https://api.example.com", "", true),
            ("http://api.example.com", "", false),
            ("https://localhost:6443", "", false),
            ("https://127.0.0.2", "", false),
            ("https://[::1]:6443", "", false),
            ("https://192.0.2.1:6443", "", false),
            ("https://api.example.com", "*", false),
            ("https://api.example.com", "other, Example.com", false),
            ("https://api.example.com", "*.example.com", false),
            ("https://example.com", ".example.com", true),
            ("https://badexample.com", "example.com,", true),
            ("https://example.com", "example.com:443", false),
            ("https://example.com:6443", "example.com:443", true),
            ("https://192.0.2.7:6443", "192.0.2.0/24", false),
            ("https://192.0.2.7:6443", "192.0.2.7:6443", false),
            ("https://192.0.2.7:6443", "198.51.100.0/24,2.7", true),
            ("https://[2001:db8::1]:6443", "2001:db8::1", false),
            ("https://[2001:db8::1]:6443", "[2001:db8::1]:6443", false),
        ] {
            let variable = |name: &str| match name {
                "https_proxy" => Some("proxy:3128".to_owned()),
                "NO_PROXY" => Some(no_proxy.to_owned()),
                _ => None,
            };
            let chosen = choose(&server.parse().unwrap(), variable, |own| own == IpAddr::from([192, 0, 2, 1]));
            assert_eq!(chosen.as_deref(), is_proxied.then_some("http://proxy:3128"), "{server} with {no_proxy}");
        }
    }

    #[test]
    fn all_proxy_is_only_a_fallback_and_a_leading_dot_covers_the_domain() {
        for (environment, expected) in [
            ("ALL_PROXY=all", Some("http://all")),
            ("ALL_PROXY=all https_proxy=own", Some("http://own")),
            ("all_proxy=all NO_PROXY=example.com", None),
            ("HTTPS_PROXY=own no_proxy=other,.example.com", None),
            ("ALL_PROXY=socks5://all", Some("socks5://all")),
        ] {
            let get = |name: &str| environment.split(' ').find_map(|it| Some(it.strip_prefix(name)?[1..].to_owned()));
            let chosen = choose(&Uri::from_static("https://example.com"), |name| as_curl_reads(name, &get), |_| false);
            assert_eq!(chosen.as_deref(), expected, "{environment}");
        }
    }
}
