//! Decisions from the hosts' addresses: which agents have lost their servers, and whether Pod traffic is public. No IO.

use std::net::{IpAddr, SocketAddr};

use config::shared::plan::Values;

use crate::facts::Facts;
use crate::hosts::Role;
use crate::settings::{self, tunnel_address};

/// With one of these, the user has chosen how Pods are connected.
const POD_NETWORK_KEYS: [&str; 4] = ["cni-conf-dir", "pod-network", "wait-for-cni", "without-pod-network"];
/// The settings with further addresses of the API, which may lead to a server that has moved.
const ALIAS_KEYS: [&str; 2] = ["api-address", "tls-san"];

/// A host with its node address and its effective settings, now or after a plan.
pub struct Located {
    pub ip: Option<IpAddr>,
    pub settings: Values,
}

impl Located {
    /// As the host last started.
    pub fn of(facts: &Facts) -> Self {
        Self { ip: facts.node_ip, settings: settings::import(facts) }
    }

    /// The address at which agents and tunnels reach it.
    pub fn reached_at(&self) -> Option<IpAddr> {
        tunnel_address(&self.settings).or(self.ip)
    }

    fn lists(&self, key: &str, ip: IpAddr) -> bool {
        self.settings.get(key).is_some_and(|values| values.iter().any(|value| value.parse() == Ok(ip)))
    }
}

/// The address in `https://IP[:PORT]`. `None` for a name.
fn ip_in(url: &str) -> Option<IpAddr> {
    let authority = url.trim_start_matches("https://").trim_end_matches('/');
    let with_port = authority.parse::<SocketAddr>().ok().map(|address| address.ip());
    with_port.or_else(|| authority.trim_matches(['[', ']']).parse().ok())
}

/// Whether the host is an agent that knows no address of these servers.
///
/// `is_ready` alone proves nothing, because a Node stays Ready for a while without its kubelet. It only protects a
/// `server` setting that may still work, such as a DNS name.
pub fn is_stranded(agent: &Facts, servers: &[Located], is_ready: bool) -> bool {
    let current: Vec<IpAddr> = servers.iter().filter_map(Located::reached_at).collect();
    let known = &agent.known_servers;
    if agent.role != Some(Role::Agent) || known.is_empty() || current.is_empty() {
        return false;
    }
    if known.iter().any(|ip| current.contains(ip)) {
        return false;
    }
    let Some(url) = agent.record.last_start.get("server").and_then(|setting| setting.value()) else { return true };
    let Some(ip) = ip_in(url) else { return !is_ready };
    if servers.iter().any(|server| server.ip == Some(ip) || server.lists("node-external-ip", ip)) {
        return false;
    }
    let is_alias = servers.iter().any(|server| ALIAS_KEYS.iter().any(|key| server.lists(key, ip)));
    !is_alias || known.contains(&ip) || !is_ready
}

/// Whether these settings choose the host's address in another way than those that it runs with.
pub fn is_moving(facts: &Facts, next: &Values) -> bool {
    let running = settings::import(facts);
    ["bind-address", "node-interface", "node-ip"].into_iter().any(|key| running.get(key) != next.get(key))
}

/// Whether the settings leave the Pod network to its default.
pub fn has_default_pod_network(settings: &Values) -> bool {
    !POD_NETWORK_KEYS.iter().any(|key| settings.contains_key(*key))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use config::setting::{Setting, Source};
    use util::addresses::is_public;

    use super::*;

    const OLD: &str = "10.0.0.1";
    const NEW: &str = "10.0.0.9";

    fn agent(known: &str, url: &str) -> Facts {
        let known_servers = known.split_whitespace().map(|ip| ip.parse().unwrap()).collect();
        let mut facts = Facts { role: Some(Role::Agent), known_servers, ..Facts::default() };
        let setting = Setting { values: vec![format!("https://{url}")], source: Source::Flag };
        facts.record.last_start.insert("server".to_owned(), setting);
        facts
    }

    fn server(settings: &[(&str, &str)]) -> [Located; 1] {
        let settings = settings.iter().map(|(key, value)| ((*key).to_owned(), vec![(*value).to_owned()])).collect();
        [Located { ip: NEW.parse().ok(), settings }]
    }

    #[test]
    fn an_agent_is_stranded_if_it_knows_no_way_to_a_server() {
        let servers = server(&[("api-address", "10.0.0.100"), ("tls-san", OLD)]);
        // The last two columns are for a Ready Node, and for one that is not.
        for (known, url, expected) in [
            (OLD, "10.0.0.1:6443", [true, true]),
            (OLD, "10.0.0.2", [true, true]),
            (OLD, "[fd00::1]:6443/", [true, true]),
            (OLD, "10.0.0.9:6443", [false, false]),
            (OLD, "api.example.com:6443", [false, true]),
            (OLD, "10.0.0.100:6443", [false, true]),
            ("10.0.0.1 10.0.0.9", "10.0.0.1:6443", [false, false]),
            ("", "10.0.0.50:6443", [false, false]),
        ] {
            let found = [true, false].map(|is_ready| is_stranded(&agent(known, url), &servers, is_ready));
            assert_eq!(found, expected, "{known} {url}");
        }
    }

    #[test]
    fn an_agent_in_another_network_needs_the_external_address() {
        let servers = server(&[("tunnel-external-ip", "true"), ("node-external-ip", "203.0.113.2")]);
        for (url, expected) in [("203.0.113.1", true), ("203.0.113.2", false), (NEW, false)] {
            assert_eq!(is_stranded(&agent(NEW, url), &servers, true), expected, "{url}");
        }
    }

    #[test]
    fn private_and_shared_ranges_are_not_public() {
        for ip in ["10.1.2.3", "172.31.99.1", "192.168.0.1", "100.64.0.1", "100.127.0.1", "fd00::1", "fe80::1"] {
            assert!(!is_public(ip.parse().unwrap()), "{ip}");
        }
        for ip in ["203.0.113.1", "172.32.0.1", "100.128.0.1", "2001:db8::1"] {
            assert!(is_public(ip.parse().unwrap()), "{ip}");
        }
    }
}
