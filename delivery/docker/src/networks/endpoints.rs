//! Connects running containers to networks, and disconnects them. Everything here blocks.

use std::net::{IpAddr, Ipv6Addr};

use docker_network::Target;
use docker_network::namespace::{self, Interface, Namespace};

use super::manager::{Live, Manager, new_id};
use super::options;
use super::record::{Addressing, BRIDGE, HOST, Network};
use super::state::{Endpoint, Sandbox, host_is_exclusive};
use super::types::{Connect, Connected, EndpointSettings, PortRequest};
use crate::error::{Error, Result};

impl Manager {
    /// Sets up everything for a container that is about to start. A failure leaves nothing behind.
    pub fn connect(&mut self, mut request: Connect) -> Result<Connected> {
        self.disconnect(&request.container_id)?;
        let networks = std::mem::take(&mut request.networks);
        self.state.read().check(&networks)?;
        let mut sandbox = Sandbox { id: new_id(), request, ..Sandbox::default() };
        if let Err(error) = self.set_up(&mut sandbox, networks) {
            // The interfaces end with the namespace, which the caller removes.
            _ = self.release(&sandbox.request.container_id);
            return Err(Error::new(error.status, format!("failed to set up container networking: {error}")));
        }
        sandbox.endpoints.iter().for_each(|endpoint| self.announce("connect", &sandbox, endpoint));
        Ok(sandbox.connected())
    }

    fn set_up(&mut self, sandbox: &mut Sandbox, networks: Vec<(String, EndpointSettings)>) -> Result<()> {
        for (term, settings) in networks {
            let network = self.state.read().find(&term)?.clone();
            if sandbox.on(&network.name).is_none() {
                self.add_endpoint(sandbox, network, settings)?;
            }
        }
        self.write_hosts(sandbox)?;
        self.configure_dns(sandbox)?;
        self.route(sandbox)?;
        self.commit(sandbox)
    }

    /// Frees a container's addresses, names and ports. The kernel removes its interfaces with the namespace, in the
    /// background.
    pub fn disconnect(&mut self, container: &str) -> Result<()> {
        let Some(sandbox) = self.state.read().sandboxes.get(container).cloned() else { return Ok(()) };
        let released = self.release(container);
        sandbox.endpoints.iter().for_each(|endpoint| self.announce("disconnect", &sandbox, endpoint));
        released
    }

    fn release(&mut self, container: &str) -> Result<()> {
        self.state.write().sandboxes.remove(container);
        self.live.remove(container);
        self.ports.withdraw(container).map_err(Error::from).and(self.store.remove_sandbox(container))
    }

    /// Adds a network to a running container. A failure leaves the container as it was.
    pub fn attach(&mut self, container: &str, term: &str, settings: EndpointSettings) -> Result<()> {
        let (mut sandbox, network) = (self.sandbox(container)?, self.state.read().find(term)?.clone());
        if network.name == HOST || sandbox.on(HOST).is_some() {
            return Err(host_is_exclusive());
        }
        if sandbox.on(&network.name).is_some() {
            let (name, network) = (&sandbox.request.container_name, &network.name);
            return Err(Error::forbidden(format!("endpoint with name {name} already exists in network {network}")));
        }
        let endpoint = self.add_endpoint(&mut sandbox, network, settings)?;
        let configured = self.route(&mut sandbox).and_then(|()| self.configure_dns(&mut sandbox));
        if let Err(error) = configured.and_then(|()| self.commit(&sandbox)) {
            _ = self.remove_endpoint(&mut sandbox, &endpoint);
            return Err(error);
        }
        super::files::add_own_host(&sandbox, &endpoint);
        self.announce("connect", &sandbox, &endpoint);
        Ok(())
    }

    /// Removes a network from a running container.
    pub fn detach(&mut self, container: &str, term: &str) -> Result<()> {
        let (mut sandbox, name) = (self.sandbox(container)?, self.state.read().find(term)?.name.clone());
        if name == HOST {
            return Err(host_is_exclusive());
        }
        let not_connected = || Error::failed(format!("container {container} is not connected to network {name}"));
        let endpoint = sandbox.on(&name).cloned().ok_or_else(not_connected)?;
        self.remove_endpoint(&mut sandbox, &endpoint)?;
        super::files::remove_own_host(&sandbox, &endpoint);
        self.announce("disconnect", &sandbox, &endpoint);
        Ok(())
    }

    /// Changes the name that other containers resolve.
    pub fn rename(&mut self, container: &str, name: &str) -> Result<()> {
        let Ok(mut sandbox) = self.sandbox(container) else { return Ok(()) };
        name.trim_start_matches('/').clone_into(&mut sandbox.request.container_name);
        self.commit(&sandbox)
    }

    /// Takes over the containers that still run, and forgets the others. A failure for one affects no other.
    pub fn recover(&mut self, running: &[(String, i32)]) -> Result<()> {
        let mut sandboxes = Vec::new();
        for sandbox in self.store.sandboxes()? {
            let container = sandbox.request.container_id.clone();
            if running.iter().any(|(id, _)| *id == container) {
                self.state.write().sandboxes.insert(container, sandbox.clone());
                sandboxes.push(sandbox);
            } else {
                self.store.remove_sandbox(&container)?;
            }
        }
        if let Err(error) = self.adopt_bridges() {
            tracing::error!(%error, "failed to restore the bridges");
        }
        for sandbox in &sandboxes {
            if let Some(target) = self.target(sandbox).filter(|_| !sandbox.ports.is_empty()) {
                self.ports.adopt(&sandbox.request.container_id, target, &sandbox.ports);
            }
            if sandbox.has_resolver
                && let Err(error) = self.start_resolver(sandbox)
            {
                tracing::error!(container = sandbox.request.container_name, %error, "failed to restore DNS");
            }
        }
        if let Err(error) = self.ports.apply(&[]) {
            tracing::error!(error = format!("{error:#}"), "failed to restore the published ports");
        }
        Ok(())
    }

    fn sandbox(&self, container: &str) -> Result<Sandbox> {
        let sandbox = self.state.read().sandboxes.get(container).cloned();
        sandbox.ok_or_else(|| Error::conflict(format!("container {container} is not running")))
    }

    fn commit(&mut self, sandbox: &Sandbox) -> Result<()> {
        self.store.save_sandbox(sandbox)?;
        self.state.write().sandboxes.insert(sandbox.request.container_id.clone(), sandbox.clone());
        Ok(())
    }

    fn announce(&self, action: &str, sandbox: &Sandbox, endpoint: &Endpoint) {
        if let Some(network) = self.state.read().networks.get(&endpoint.settings.network_id) {
            self.emit(action, network, Some(&sandbox.request.container_id));
        }
    }

    pub fn live(&mut self, sandbox: &Sandbox) -> Result<&mut Live> {
        use std::collections::hash_map::Entry;
        Ok(match self.live.entry(sandbox.request.container_id.clone()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert(Live { namespace: Namespace::of(sandbox.request.pid)?, resolver: None })
            }
        })
    }

    fn add_endpoint(
        &mut self,
        sandbox: &mut Sandbox,
        network: Network,
        settings: EndpointSettings,
    ) -> Result<Endpoint> {
        let EndpointSettings { ipam_config, links, aliases, driver_opts, gw_priority, mac_address, .. } = settings;
        let settings = EndpointSettings {
            ipam_config,
            links,
            aliases,
            driver_opts,
            gw_priority,
            mac_address,
            network_id: network.id.clone(),
            endpoint_id: new_id(),
            ..EndpointSettings::default()
        };
        let mut endpoint = Endpoint { network: network.name.clone(), settings, ..Endpoint::default() };
        if network.driver() == BRIDGE {
            self.add_interface(sandbox, network, &mut endpoint)?;
        }
        sandbox.endpoints.push(endpoint.clone());
        Ok(endpoint)
    }

    fn add_interface(&mut self, sandbox: &Sandbox, network: Network, endpoint: &mut Endpoint) -> Result<()> {
        let (network, bridge, link) = self.ensure_bridge(network)?;
        let requested = options::endpoint(&endpoint.settings, Some(&network))?;
        let addressing = network.addressing.as_ref().ok_or_else(|| Error::failed("the network has no subnet"))?;
        let container = &sandbox.request.container_id;
        let IpAddr::V4(address) = self.choose_address(container, &network.name, addressing, requested.address)? else {
            return Err(Error::failed("the network has no IPv4 subnet"));
        };
        let host = address.to_bits() & bridge.subnet.hostmask().to_bits();
        let choose_ipv6 = |it| self.choose_ipv6(container, &network.name, it, requested.ipv6, host);
        endpoint.ipv6 = network.ipv6.as_ref().map(choose_ipv6).transpose()?;
        let is_free = |name: &String| sandbox.endpoints.iter().all(|other| other.interface != *name);
        let mut numbered = (0..=sandbox.endpoints.len()).map(|index| format!("{}{index}", network.interface_prefix()));
        let interface = Interface {
            name: requested.interface.or_else(|| numbered.find(is_free)).unwrap_or_default(),
            is_isolated: bridge.isolates,
            address,
            prefix: bridge.subnet.prefix_len(),
            ipv6: network.ipv6.as_ref().zip(endpoint.ipv6).and_then(|(it, address)| it.with_prefix(address)),
            mac: requested.mac.unwrap_or_else(|| namespace::default_mac(address)),
            hairpin: !sandbox.request.ports.is_empty(),
        };
        self.live(sandbox)?.namespace.plug(link, &interface, None)?;
        self.last_users.insert(address.into(), container.clone());
        (endpoint.address, endpoint.gateway) = (Some(address), (!bridge.is_internal).then_some(bridge.gateway));
        endpoint.ipv6_gateway = bridge.ipv6.filter(|_| !bridge.is_internal).map(|gateway| gateway.addr());
        endpoint.interface = interface.name;
        let settings = &mut endpoint.settings;
        (settings.ip_address, settings.ip_prefix_len) = (address.to_string(), interface.prefix);
        settings.gateway = endpoint.gateway.map(|gateway| gateway.to_string()).unwrap_or_default();
        if let Some(ipv6) = interface.ipv6 {
            (settings.global_ipv6_address, settings.global_ipv6_prefix_len) =
                (ipv6.addr().to_string(), ipv6.prefix_len());
            settings.ipv6_gateway = endpoint.ipv6_gateway.map(|gateway| gateway.to_string()).unwrap_or_default();
        }
        settings.mac_address = options::format_mac(interface.mac);
        Ok(())
    }

    /// Prefers the host number of the IPv4 address, whose lease then covers both addresses.
    fn choose_ipv6(
        &self,
        container: &str,
        network: &str,
        addressing: &Addressing,
        requested: Option<IpAddr>,
        host: u32,
    ) -> Result<IpAddr> {
        let choose = |requested| self.choose_address(container, network, addressing, requested);
        let IpAddr::V6(first) = addressing.range.unwrap_or(addressing.subnet).0.network() else { return choose(None) };
        let matching = IpAddr::V6(Ipv6Addr::from_bits(first.to_bits().saturating_add(host.into())));
        match requested {
            None if addressing.is_assignable(matching) => choose(Some(matching)).or_else(|_| choose(None)),
            _ => choose(requested),
        }
    }

    /// The lowest free address. Taking over one whose last interface still exists is slow, so only the container that
    /// had it does so, unless no other is left.
    fn choose_address(
        &self,
        container: &str,
        network: &str,
        addressing: &Addressing,
        requested: Option<IpAddr>,
    ) -> Result<IpAddr> {
        let used: Vec<IpAddr> = self.state.read().members(network).flat_map(|(_, it)| it.addresses()).collect();
        if let Some(address) = requested {
            let is_taken = used.contains(&address) || addressing.reserves(address);
            return if is_taken { Err(Error::forbidden("Address already in use")) } else { Ok(address) };
        }
        let free = || addressing.assignable().filter(|address| !used.contains(address));
        let was_own = |address: &IpAddr| self.last_users.get(address).is_some_and(|last| last == container);
        let is_leased =
            |address: &IpAddr| matches!(address, IpAddr::V4(address) if namespace::is_leased(*address).unwrap_or(true));
        free().find(|address| was_own(address) || !is_leased(address)).or_else(|| free().next()).ok_or_else(|| {
            let version = if addressing.gateway.is_ipv4() { 4 } else { 6 };
            Error::failed(format!("no available IPv{version} addresses on this network's address pools: {network}"))
        })
    }

    fn remove_endpoint(&mut self, sandbox: &mut Sandbox, endpoint: &Endpoint) -> Result<()> {
        endpoint.address.map(namespace::unplug).transpose()?;
        sandbox.endpoints.retain(|other| other.network != endpoint.network);
        let routed = self.route(sandbox);
        self.commit(sandbox).and(routed)
    }

    /// Moves the default route and the published ports to the best endpoint.
    fn route(&mut self, sandbox: &mut Sandbox) -> Result<()> {
        if let Some(Endpoint { interface, ipv6_gateway: Some(gateway), .. }) = sandbox.best_ipv6_gateway() {
            self.live(sandbox)?.namespace.set_gateway(interface, *gateway)?;
        }
        let best = sandbox.best_gateway().cloned().unwrap_or_default();
        if best.address == sandbox.primary {
            return Ok(());
        }
        if let Some(gateway) = best.gateway {
            self.live(sandbox)?.namespace.set_gateway(&best.interface, gateway.into())?;
        }
        sandbox.primary = best.address;
        let Connect { container_id: container, container_name: name, ports: requests, .. } = &sandbox.request;
        let binding = self.state.read().networks.get(&best.settings.network_id).and_then(Network::host_binding);
        if std::mem::replace(&mut sandbox.host_binding, binding) != binding {
            self.ports.withdraw(container)?;
            sandbox.ports.clear();
        }
        let bound = |request: &PortRequest| PortRequest { host_ip: request.host_ip.or(binding), ..request.clone() };
        let requests: Vec<_> = requests.iter().map(bound).collect();
        let moved = match self.target(sandbox) {
            _ if requests.is_empty() => Ok(Vec::new()),
            None => self.ports.withdraw(container).map(|()| Vec::new()),
            Some(target) if sandbox.ports.is_empty() => self.ports.publish(container, target, &requests),
            Some(target) => {
                self.ports.adopt(container, target, &sandbox.ports);
                self.ports.apply(&sandbox.ports).map(|()| sandbox.ports.clone())
            }
        };
        sandbox.ports = moved.map_err(|error| {
            let id = &best.settings.endpoint_id;
            Error::failed(format!(
                "driver failed programming external connectivity on endpoint {name} ({id}): {error:#}"
            ))
        })?;
        Ok(())
    }

    fn target(&self, sandbox: &Sandbox) -> Option<Target> {
        let address = sandbox.primary?;
        let endpoint = sandbox.endpoints.iter().find(|endpoint| endpoint.address == Some(address))?;
        let bridge = self.state.read().networks.get(&endpoint.settings.network_id)?.bridge(&self.settings)?;
        Some(Target { address, ipv6: endpoint.ipv6, bridge: bridge.link_name().to_owned() })
    }
}
