//! The node's resolver configuration, and the part of it that works inside a Pod's network namespace.

use std::fs::File;
use std::io::Read as _;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use crate::cri::DnsConfig;

/// The C library uses no more name servers.
pub const MAX_SERVERS: usize = 3;
/// Where systemd-resolved lists the servers behind its stub.
const RESOLVED_FILE: &str = "/run/systemd/resolve/resolv.conf";
const RESOLVED_STUBS: [&str; 2] = ["127.0.0.53", "127.0.0.54"];
const MAX_FILE_BYTES: u64 = 64 << 10;

/// The node's resolver configuration.
#[derive(Clone, Debug, Default)]
pub struct NodeDns {
    /// What the node's own programs use. It works for Pods on the host's network.
    pub host: DnsConfig,
    /// systemd-resolved's name servers, if `host` points to its stub.
    pub behind_stub: Vec<String>,
}

impl NodeDns {
    /// Reads a resolv.conf. One that cannot be read counts as empty, as for the C library.
    pub fn read(path: &Path) -> Self {
        let host = parse(&read_file(path));
        let uses_stub = host.servers.iter().any(|server| RESOLVED_STUBS.contains(&server.as_str()));
        let behind_stub = if uses_stub { parse(&read_file(Path::new(RESOLVED_FILE))).servers } else { Vec::new() };
        Self { host, behind_stub }
    }

    /// The configuration for a Pod with a network namespace of its own, where the node's loopback and links are out of
    /// reach. If no server is left, `cluster_dns` stands in: it forwards from the node's namespace.
    ///
    /// The list of servers is empty if there is no usable one.
    pub fn for_pod_network(&self, cluster_dns: &[IpAddr], node_ip: IpAddr) -> DnsConfig {
        let listed = self.behind_stub.iter().chain(&self.host.servers).filter_map(|server| server.parse().ok());
        let (mut servers, other_family): (Vec<IpAddr>, Vec<IpAddr>) =
            listed.filter(is_routable).partition(|ip| ip.is_ipv4() == node_ip.is_ipv4());
        if servers.is_empty() {
            servers.extend(cluster_dns);
        }
        // They work only if a CNI plugin gives Pods both families, so they must not push the others out of the file.
        servers.extend(other_family.into_iter().take(MAX_SERVERS.saturating_sub(servers.len())));
        let mut config = DnsConfig { servers: servers.iter().map(IpAddr::to_string).collect(), ..self.host.clone() };
        // It says that the path to the servers is trusted, which was said of a local one.
        if self.host.servers.iter().any(|server| !config.servers.contains(server)) {
            config.options.retain(|option| option != "trust-ad");
        }
        config
    }
}

fn is_routable(ip: &IpAddr) -> bool {
    let is_link_scoped = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    !ip.to_canonical().is_loopback() && !ip.is_unspecified() && !is_link_scoped
}

fn read_file(path: &Path) -> String {
    let read = || -> std::io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        // Opening a FIFO would block.
        if util::fs::is_file(path)? {
            File::open(path)?.take(MAX_FILE_BYTES).read_to_end(&mut bytes)?;
        }
        Ok(bytes)
    };
    // A Pod keeps the result for its whole life.
    let bytes = crate::transient::retry(read).unwrap_or_else(|error| {
        tracing::warn!(path = %path.display(), %error, "failed to read the node's resolver configuration");
        Vec::new()
    });
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Parses a resolv.conf. The root domain is left out of the search list, because musl stops resolving with it.
pub fn parse(text: &str) -> DnsConfig {
    let mut config = DnsConfig::default();
    let is_address = |word: &&str| word.split('%').next().is_some_and(|ip| ip.parse::<IpAddr>().is_ok());
    for line in text.lines() {
        let mut words = line.split(['#', ';']).next().unwrap_or_default().split_whitespace();
        match words.next() {
            Some("nameserver") => config.servers.extend(words.next().filter(is_address).map(str::to_owned)),
            Some("search" | "domain") => {
                let domains = words.map(|word| word.trim_end_matches('.')).filter(|domain| !domain.is_empty());
                config.searches = domains.map(str::to_owned).collect();
            }
            Some("options") => config.options.extend(words.map(str::to_owned)),
            _ => {}
        }
    }
    config
}

/// What the C library queries if it knows no server.
pub fn local_server() -> String {
    Ipv4Addr::LOCALHOST.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_root_domain_is_never_searched() {
        for (text, expected) in [
            ("search .", ""),
            ("search a.example. . b.example # c\r\n", "a.example b.example"),
            ("search a.example\ndomain b.example", "b.example"),
        ] {
            assert_eq!(parse(text).searches.join(" "), expected, "{text}");
        }
    }

    #[test]
    fn a_pod_gets_only_servers_that_it_can_reach() {
        let ip = |last| IpAddr::from([10, 96, 0, last]);
        for (host, behind_stub, expected) in [
            ("192.0.2.1 169.254.0.2", "", "192.0.2.1 169.254.0.2"),
            ("127.0.0.53", "192.0.2.1 fe80::1%2", "192.0.2.1"),
            ("127.0.0.53", "127.0.0.1", "10.96.0.10"),
            ("127.0.0.1 ::1 0.0.0.0 192.0.2.1", "", "192.0.2.1"),
            ("127.0.0.11 fe80::1 bad", "", "10.96.0.10"),
            ("2001:db8::1 2001:db8::2 2001:db8::3", "", "10.96.0.10 2001:db8::1 2001:db8::2"),
            ("", "", "10.96.0.10"),
        ] {
            let file = |servers: &str| parse(&format!("nameserver {}", servers.replace(' ', "\nnameserver ")));
            let node = NodeDns { host: file(host), behind_stub: file(behind_stub).servers };
            assert_eq!(node.for_pod_network(&[ip(10)], ip(1)).servers.join(" "), expected, "{host}");
        }
    }
}
