//! The networks and the running containers on them, and what follows from those: names and gateways. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use docker_network::subnets::{Taken, User};
use serde::{Deserialize, Serialize};

use super::options;
use super::record::{BRIDGE, HOST, NONE, Network};
use super::types::{Connect, Connected, EndpointSettings, PublishedPort};
use crate::error::{Error, Result};

#[derive(Default)]
pub(super) struct State {
    /// By ID.
    pub networks: BTreeMap<String, Network>,
    /// By container ID.
    pub sandboxes: BTreeMap<String, Sandbox>,
}

/// The networking of a running container. It is stored, so that a restarted engine can take it over.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Sandbox {
    pub id: String,
    /// Its `networks` have become `endpoints`.
    pub request: Connect,
    pub endpoints: Vec<Endpoint>,
    /// The address of the endpoint that has the default route and the published ports.
    pub primary: Option<Ipv4Addr>,
    pub ports: Vec<PublishedPort>,
    /// The default address that `ports` were published with.
    pub host_binding: Option<IpAddr>,
    /// Whether its resolv.conf names the embedded DNS server.
    pub has_resolver: bool,
}

/// A container on a network.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Endpoint {
    pub network: String,
    /// With the fields that the engine sets, except `dns_names`.
    pub settings: EndpointSettings,
    /// `None` on `host` and `none`.
    pub address: Option<Ipv4Addr>,
    /// `None` also on an internal network.
    pub gateway: Option<Ipv4Addr>,
    pub ipv6: Option<IpAddr>,
    pub ipv6_gateway: Option<IpAddr>,
    pub interface: String,
}

impl Endpoint {
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.address.map(IpAddr::V4).into_iter().chain(self.ipv6)
    }

    /// Whether its network resolves the names of containers.
    pub fn has_names(&self) -> bool {
        self.address.is_some() && self.network != BRIDGE
    }
}

impl Sandbox {
    pub fn hosts(&self) -> PathBuf {
        self.request.files.join("hosts")
    }

    pub fn resolv_conf(&self) -> PathBuf {
        self.request.files.join("resolv.conf")
    }

    pub fn on(&self, network: &str) -> Option<&Endpoint> {
        self.endpoints.iter().find(|endpoint| endpoint.network == network)
    }

    /// The endpoint that should have the default route. Among equal priorities the current one stays, so that
    /// connecting a network breaks no connection.
    pub fn best_gateway(&self) -> Option<&Endpoint> {
        self.best(|endpoint| endpoint.gateway.is_some())
    }

    /// The same for IPv6. It is the [`Self::best_gateway`] if that has IPv6.
    pub fn best_ipv6_gateway(&self) -> Option<&Endpoint> {
        self.best(|endpoint| endpoint.ipv6_gateway.is_some())
    }

    fn best(&self, has_gateway: fn(&&Endpoint) -> bool) -> Option<&Endpoint> {
        let routed = self.endpoints.iter().filter(has_gateway);
        routed.min_by_key(|it| (Reverse(it.settings.gw_priority), it.address != self.primary, &it.network))
    }

    /// The names under which an endpoint is found.
    fn names<'a>(&'a self, endpoint: &'a Endpoint) -> impl Iterator<Item = &'a str> {
        let Connect { container_id: id, container_name, hostname, .. } = &self.request;
        let aliases = endpoint.settings.aliases.iter().flatten().map(String::as_str);
        let names = [container_name.as_str()].into_iter().chain(aliases).chain([id.get(..12).unwrap_or(id), hostname]);
        names.filter(|name| !name.is_empty())
    }

    pub fn connected(&self) -> Connected {
        let describe = |endpoint: &Endpoint| {
            let mut names: Vec<String> = Vec::new();
            for name in self.names(endpoint) {
                if !names.iter().any(|known| known == name) {
                    names.push(name.to_owned());
                }
            }
            let dns_names = endpoint.has_names().then_some(names);
            (endpoint.network.clone(), EndpointSettings { dns_names, ..endpoint.settings.clone() })
        };
        Connected {
            sandbox_id: self.id.clone(),
            sandbox_key: format!("/proc/{}/ns/net", self.request.pid),
            networks: self.endpoints.iter().map(describe).collect(),
            ports: self.ports.clone(),
            hosts: self.hosts(),
            resolv_conf: self.resolv_conf(),
        }
    }
}

impl State {
    /// Finds a network by its ID, its name, or a prefix of its ID, in that order.
    pub fn find(&self, term: &str) -> Result<&Network> {
        let name = if term == "default" { BRIDGE } else { term };
        let exact = self.networks.get(term).or_else(|| self.networks.values().find(|network| network.name == name));
        let by_prefix = self.networks.values().filter(|network| !term.is_empty() && network.id.starts_with(term));
        match (exact, by_prefix.collect::<Vec<_>>().as_slice()) {
            (Some(network), _) | (None, &[network]) => Ok(network),
            (None, []) => Err(Error::not_found(format!("network {term} not found"))),
            (None, all) => Err(Error::invalid(format!(
                "network {term} is ambiguous ({} matches found based on ID prefix)",
                all.len()
            ))),
        }
    }

    /// The running containers on a network.
    pub fn members<'a>(&'a self, network: &'a str) -> impl Iterator<Item = (&'a Sandbox, &'a Endpoint)> {
        self.sandboxes.values().filter_map(move |sandbox| Some((sandbox, sandbox.on(network)?)))
    }

    /// The subnets of all networks but one.
    pub fn subnets_except(&self, id: &str) -> Vec<Taken> {
        let others = self.networks.values().filter(|network| network.id != id);
        others.flat_map(Network::addressings).map(|it| Taken { range: it.subnet.0, by: User::Network }).collect()
    }

    /// Checks all networks of one container. One that does not exist passes.
    pub fn check(&self, networks: &[(String, EndpointSettings)]) -> Result<()> {
        for (term, settings) in networks {
            let network = self.find(term).ok();
            options::endpoint(settings, network)?;
            match network.filter(|_| networks.len() > 1).map(|network| network.name.as_str()) {
                Some(HOST) => return Err(host_is_exclusive()),
                Some(NONE) => {
                    return Err(Error::invalid(
                        "container cannot be connected to multiple networks with one of the networks in private \
                         (none) mode",
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The addresses that a container gets for `NAME` or `NAME.NETWORK`, from the first of its networks that has any.
    pub fn resolve(&self, container: &str, name: &str) -> Vec<IpAddr> {
        let Some(client) = self.sandboxes.get(container) else { return Vec::new() };
        let in_network = |own: &Endpoint| -> Vec<IpAddr> {
            let links = own.settings.links.iter().flatten().chain(&client.request.links);
            let linked = links.map(|entry| options::link(entry)).find(|(_, alias)| alias.eq_ignore_ascii_case(name));
            let name = linked.map_or(name, |(target, _)| target);
            let short = name.strip_suffix(&own.network.to_ascii_lowercase()).and_then(|rest| rest.strip_suffix('.'));
            let matches = |known: &str| [Some(name), short].iter().flatten().any(|it| it.eq_ignore_ascii_case(known));
            let found = self.members(&own.network).filter(|(sandbox, endpoint)| sandbox.names(endpoint).any(matches));
            found.flat_map(|(_, endpoint)| endpoint.addresses()).collect()
        };
        let own = client.endpoints.iter().filter(|endpoint| endpoint.has_names());
        own.map(in_network).find(|addresses| !addresses.is_empty()).unwrap_or_default()
    }

    /// `NAME.NETWORK` for an address on one of the container's networks.
    pub fn name_of(&self, container: &str, address: IpAddr) -> Option<String> {
        let own = self.sandboxes.get(container)?.endpoints.iter().filter(|endpoint| endpoint.has_names());
        let (sandbox, endpoint) =
            own.flat_map(|it| self.members(&it.network)).find(|it| it.1.addresses().any(|own| own == address))?;
        Some(format!("{}.{}", sandbox.request.container_name, endpoint.network))
    }
}

pub(super) fn host_is_exclusive() -> Error {
    Error::forbidden("container cannot be disconnected from host network or connected to host network")
}
