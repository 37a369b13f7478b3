//! The contents of a container's /etc/hosts and /etc/resolv.conf. Pure.

use std::net::IpAddr;

use kubelet_runtime::cri::DnsConfig;
use kubelet_runtime::node_dns::NodeDns;

use crate::resolver::ADDRESS;

/// The start of /etc/hosts in a container with a network namespace of its own.
pub const STANDARD_HOSTS: &str = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n\
    fe00::\tip6-localnet\nff00::\tip6-mcastprefix\nff02::1\tip6-allnodes\nff02::2\tip6-allrouters\n";

/// The line of /etc/hosts for one of the container's own addresses.
pub fn own_host(address: IpAddr, hostname: &str, domain: &str) -> String {
    let full = if domain.is_empty() { hostname.to_owned() } else { format!("{hostname}.{domain}") };
    match full.split_once('.') {
        Some((short, _)) => format!("{address}\t{full} {short}\n"),
        None => format!("{address}\t{full}\n"),
    }
}

/// For a container that resolves no container names: the host's servers that it can reach, which need no running
/// engine, or else the embedded resolver. That also goes before a server for which `is_on_host` holds, because the
/// host's firewall may close it to containers.
pub fn without_names(host: &NodeDns, is_on_host: impl Fn(&str) -> bool) -> DnsConfig {
    let mut config = host.for_pod_network(&[ADDRESS.into()], ADDRESS.into());
    if let Some(index) = config.servers.iter().position(|server| !is_loopback(server) && is_on_host(server)) {
        config.servers.insert(index, ADDRESS.to_string());
    }
    config
}

/// Replaces each list of `config` for which `overrides` has entries. The search domain `.` means none.
pub fn overridden(config: DnsConfig, overrides: &DnsConfig) -> DnsConfig {
    let pick = |own: &Vec<String>, base| if own.is_empty() { base } else { own.clone() };
    let mut searches = pick(&overrides.searches, config.searches);
    searches.retain(|domain| domain != ".");
    let (servers, options) = (pick(&overrides.servers, config.servers), pick(&overrides.options, config.options));
    DnsConfig { servers, searches, options }
}

/// For a container on a user-defined network. A requested server on loopback is in the container, where the embedded
/// resolver cannot reach it, so it follows in the list.
pub fn with_names(host: &NodeDns, overrides: &DnsConfig) -> DnsConfig {
    let mut config = overridden(host.host.clone(), overrides);
    let local = overrides.servers.iter().filter(|server| is_loopback(server) && server.parse() != Ok(ADDRESS));
    config.servers = std::iter::once(ADDRESS.to_string()).chain(local.cloned()).collect();
    // A container's name must be tried before the search domains.
    if !config.options.iter().any(|option| option.starts_with("ndots:")) {
        config.options.push("ndots:0".to_owned());
    }
    config
}

/// Whether the text is a loopback address.
pub fn is_loopback(server: &str) -> bool {
    server.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback())
}

/// Whether the configuration names the embedded resolver.
pub fn uses_resolver(config: &DnsConfig) -> bool {
    config.servers.iter().any(|server| server.parse() == Ok(ADDRESS))
}

/// The text of a resolv.conf.
pub fn resolv_conf(config: &DnsConfig) -> String {
    let mut text: String = config.servers.iter().map(|server| format!("nameserver {server}\n")).collect();
    for (keyword, words) in [("search", &config.searches), ("options", &config.options)] {
        if !words.is_empty() {
            text += &format!("{keyword} {}\n", words.join(" "));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use kubelet_runtime::node_dns::parse;

    use super::*;

    #[test]
    fn resolv_conf_follows_the_host_and_the_flags() {
        let stub = "nameserver 127.0.0.53;search a.test;options edns0";
        for (host, behind_stub, flags, default_bridge, user_defined) in [
            ("nameserver 192.0.2.1", "", "", "nameserver 192.0.2.1", "nameserver 127.0.0.11;options ndots:0"),
            (
                "nameserver 192.0.2.9",
                "",
                "",
                "nameserver 127.0.0.11;nameserver 192.0.2.9",
                "nameserver 127.0.0.11;options ndots:0",
            ),
            ("nameserver 127.0.0.1", "", "", "nameserver 127.0.0.11", "nameserver 127.0.0.11;options ndots:0"),
            (
                stub,
                "192.0.2.2",
                "",
                "nameserver 192.0.2.2;search a.test;options edns0",
                "nameserver 127.0.0.11;search a.test;options edns0 ndots:0",
            ),
            (
                stub,
                "192.0.2.2",
                "nameserver 192.0.2.3;nameserver 127.0.0.1;search b.test;options ndots:2",
                "nameserver 192.0.2.3;nameserver 127.0.0.1;search b.test;options ndots:2",
                "nameserver 127.0.0.11;nameserver 127.0.0.1;search b.test;options ndots:2",
            ),
        ] {
            let read = |text: &str| parse(&text.replace(';', "\n"));
            let show = |config| resolv_conf(&config).trim_end().replace('\n', ";");
            let behind_stub = behind_stub.split_whitespace().map(str::to_owned).collect();
            let (host, flags) = (NodeDns { host: read(host), behind_stub }, read(flags));
            assert_eq!(show(overridden(without_names(&host, |server| server == "192.0.2.9"), &flags)), default_bridge);
            assert_eq!(show(with_names(&host, &flags)), user_defined);
        }
        let no_search = DnsConfig { searches: vec![".".to_owned()], ..DnsConfig::default() };
        assert_eq!(resolv_conf(&overridden(parse("search a.test"), &no_search)), "");
    }

    #[test]
    fn a_qualified_host_name_is_listed_with_its_first_label() {
        for (hostname, domain, names) in [("a", "", "a"), ("a", "b.test", "a.b.test a"), ("a.b", "", "a.b a")] {
            assert_eq!(own_host([10, 0, 0, 2].into(), hostname, domain), format!("10.0.0.2\t{names}\n"));
        }
    }
}
