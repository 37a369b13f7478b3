//! A container's /etc/hosts and /etc/resolv.conf, and the DNS server behind the latter. Everything here blocks.
//!
//! The files are bind-mounted, so they are changed in place.

use std::fs::File;
use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;

use docker_network::etc;
use docker_network::resolver::{self, Names, Resolver};
use kubelet_runtime::cri::DnsConfig;
use kubelet_runtime::files;
use kubelet_runtime::node_dns::NodeDns;
use parking_lot::RwLock;

use super::manager::Manager;
use super::options;
use super::record::{BRIDGE, HOST};
use super::state::{Endpoint, Sandbox, State};
use crate::error::{During, Error, Result};

/// A larger hosts file is a blocklist, or a container has filled it.
const MAX_HOSTS_BYTES: u64 = 16 << 20;

impl Manager {
    pub fn write_hosts(&mut self, sandbox: &Sandbox) -> Result<()> {
        let mut text = match sandbox.on(HOST).map(|_| read_hosts(Path::new("/etc/hosts"))) {
            Some(Ok(text)) => format!("{}\n", text.trim_end()),
            Some(Err(_)) | None => etc::STANDARD_HOSTS.to_owned(),
        };
        for entry in &sandbox.request.extra_hosts {
            let (name, address) = options::extra_host(entry)?;
            let address = address.map_or_else(|| self.host_gateway().map(Into::into), Ok)?;
            text += &format!("{address}\t{name}\n");
        }
        text += &self.linked_hosts(sandbox)?;
        text.extend(sandbox.endpoints.iter().flat_map(|endpoint| own_hosts(sandbox, endpoint)));
        files::public(&sandbox.hosts(), text.as_bytes()).during("write the hosts file")
    }

    /// As in Docker, the host's address on the default bridge.
    fn host_gateway(&mut self) -> Result<Ipv4Addr> {
        let network = self.state.read().find(BRIDGE)?.clone();
        Ok(self.ensure_bridge(network)?.1.gateway)
    }

    /// The default bridge has no DNS by name, so its links are lines in the hosts file.
    fn linked_hosts(&self, sandbox: &Sandbox) -> Result<String> {
        let Some(own) = sandbox.on(BRIDGE) else { return Ok(String::new()) };
        // These links are for a user-defined primary network.
        let has_names = sandbox.endpoints.first().is_some_and(Endpoint::has_names);
        let mut links: Vec<&String> = sandbox.request.links.iter().filter(|_| !has_names).collect();
        links.extend(own.settings.links.iter().flatten().filter(|entry| !sandbox.request.links.contains(entry)));
        let (state, mut text) = (self.state.read(), String::new());
        for (name, alias) in links.into_iter().map(|entry| options::link(entry)) {
            let is_meant = |other: &Sandbox| {
                other.request.container_name == name
                    || (name.len() >= 12 && other.request.container_id.starts_with(name))
            };
            let Some((other, endpoint)) = state.members(BRIDGE).find(|(other, _)| is_meant(other)) else {
                let own = &sandbox.request.container_name;
                return Err(Error::failed(format!(
                    "Cannot link to a non running container: /{name} AS /{own}/{alias}"
                )));
            };
            let (address, other) = (&endpoint.settings.ip_address, &other.request);
            let name = (other.container_name != alias).then(|| format!(" {}", other.container_name));
            text += &format!("{address}\t{alias} {}{}\n", other.hostname, name.unwrap_or_default());
        }
        Ok(text)
    }

    /// Writes resolv.conf, and starts the DNS server if the container's networks call for it. Once it runs, it stays.
    pub fn configure_dns(&mut self, sandbox: &mut Sandbox) -> Result<()> {
        if sandbox.has_resolver {
            return Ok(());
        }
        let (host, dns) = (NodeDns::read(&self.settings.resolv_conf), sandbox.request.dns.clone());
        let overrides = DnsConfig { servers: dns.servers, searches: dns.searches, options: dns.options };
        let config = if sandbox.on(HOST).is_some() {
            etc::overridden(host.host, &overrides)
        } else if sandbox.endpoints.iter().any(Endpoint::has_names) {
            etc::with_names(&host, &overrides)
        } else {
            etc::overridden(etc::without_names(&host, resolver::is_on_host), &overrides)
        };
        if etc::uses_resolver(&config) && sandbox.endpoints.iter().any(|endpoint| endpoint.address.is_some()) {
            self.start_resolver(sandbox)?;
            sandbox.has_resolver = true;
        }
        files::public(&sandbox.resolv_conf(), etc::resolv_conf(&config).as_bytes()).during("write resolv.conf")
    }

    pub fn start_resolver(&mut self, sandbox: &Sandbox) -> Result<()> {
        let requested = &sandbox.request.dns.servers;
        let servers: Vec<String> = requested.iter().filter(|server| !etc::is_loopback(server)).cloned().collect();
        let has_upstream = requested.is_empty() || !servers.is_empty();
        let upstream = if servers.is_empty() {
            self.upstream.clone()
        } else {
            let file = sandbox.request.files.join("upstream.conf");
            let text = etc::resolv_conf(&DnsConfig { servers, ..DnsConfig::default() });
            files::private(&file, text.as_bytes()).during("write the container's name servers")?;
            resolver::upstream(file)
        };
        let container = sandbox.request.container_id.clone();
        let names = Arc::new(ContainerNames { state: self.state.clone(), container, has_upstream });
        let runtime = self.runtime.clone();
        let live = self.live(sandbox)?;
        live.resolver = Some(Resolver::start(&live.namespace, names, upstream, &runtime)?);
        Ok(())
    }
}

/// What one container can resolve.
pub(super) struct ContainerNames {
    pub state: Arc<RwLock<State>>,
    pub container: String,
    pub has_upstream: bool,
}

impl Names for ContainerNames {
    fn addresses(&self, name: &str) -> Vec<IpAddr> {
        self.state.read().resolve(&self.container, name)
    }

    fn name_of(&self, address: IpAddr) -> Option<String> {
        self.state.read().name_of(&self.container, address)
    }

    /// Queries must not carry data out of an internal network.
    fn forwards(&self) -> bool {
        self.has_upstream && self.state.read().sandboxes.get(&self.container).is_some_and(|it| it.primary.is_some())
    }
}

fn own_hosts(sandbox: &Sandbox, endpoint: &Endpoint) -> Vec<String> {
    let line = |address| etc::own_host(address, &sandbox.request.hostname, &sandbox.request.domainname);
    endpoint.addresses().map(line).collect()
}

pub(super) fn add_own_host(sandbox: &Sandbox, endpoint: &Endpoint) {
    for line in own_hosts(sandbox, endpoint) {
        edit_hosts(sandbox, |text| format!("{}\n{line}", text.trim_end()));
    }
}

pub(super) fn remove_own_host(sandbox: &Sandbox, endpoint: &Endpoint) {
    for line in own_hosts(sandbox, endpoint) {
        edit_hosts(sandbox, |text| text.split_inclusive('\n').filter(|other| *other != line).collect());
    }
}

/// Preserves the container's own changes. Whatever it has made of the file must not fail a change of its networks.
fn edit_hosts(sandbox: &Sandbox, edit: impl FnOnce(&str) -> String) {
    let path = sandbox.hosts();
    if let Err(error) = read_hosts(&path).and_then(|text| files::public(&path, edit(&text).as_bytes())) {
        tracing::warn!(container = sandbox.request.container_name, %error, "failed to update /etc/hosts");
    }
}

fn read_hosts(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    if File::open(path)?.take(MAX_HOSTS_BYTES).read_to_end(&mut bytes)? as u64 == MAX_HOSTS_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
