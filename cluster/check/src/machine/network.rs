//! Reads this machine's ports, routes, firewall and resolver. It sends packets only to the name servers and to the
//! server that the start would join.

use std::net::IpAddr;
use std::time::Duration;

use config::external_etcd::ExternalEtcd;
use config::mode::Mode;
use futures::future::join_all;
use host::netif;
use jiff::Timestamp;
use join::server_network::host_networks;
use kube_proxy::dns;
use kube_proxy::firewall::{Firewalls, Port};
use kube_proxy::node::VXLAN_PORT;
use startup::machine::Machine;
use startup::node_network::derived_mtu;
use startup::ports::{self, ControlPlane};

use super::plan::network::{Facts, Firewall, Membership, Mtu, NameServer, Resolver, Server};
use crate::settings::Start;

const SERVER_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn gather(start: &Start, machine: &Machine) -> anyhow::Result<Facts> {
    let has_etcd = start.has_etcd_flag || ExternalEtcd::saved(&start.layout)?.is_some();
    let control_plane = match start.mode {
        Mode::Agent => ControlPlane::None,
        Mode::Server if !has_etcd => ControlPlane::ApiAndPeers,
        Mode::Server | Mode::Up => ControlPlane::Api,
    };
    let membership = match start.mode {
        _ if util::fs::exists(start.layout.pki().join("ca.crt"))? => Membership::Member,
        Mode::Agent => Membership::Joining,
        _ if start.server.is_some() => Membership::Joining,
        _ => Membership::Founding,
    };
    let mut resolver = resolver(machine);
    let test = async |server: &mut NameServer| {
        let result = dns::test_name_server(server.address).await;
        // One lost datagram proves nothing.
        let result = if result.is_ok() { result } else { dns::test_name_server(server.address).await };
        server.error = result.err().map(|error| error.to_string());
    };
    join_all(resolver.servers.iter_mut().flatten().map(test)).await;
    let (pod, fitting) = (machine.pod_network.mtu, derived_mtu(machine.pod_network.mode, machine.ip)?);
    Ok(Facts {
        mode: start.mode,
        membership,
        node_ip: machine.ip,
        is_local: netif::is_local(machine.ip)?,
        running: start.layout.running()?,
        ports: ports::survey(machine, control_plane),
        cluster: machine.network.clone(),
        range_flags: start.network.ranges.clone(),
        host_networks: host_networks(machine.ip).await,
        firewall: firewall(machine, control_plane),
        mtu: netif::uplink(machine.ip)?.map(|uplink| Mtu { uplink, pod, fitting }),
        resolver,
    })
}

fn firewall(machine: &Machine, control_plane: ControlPlane) -> anyhow::Result<Firewall> {
    let firewalls = Firewalls::read()?;
    let reachable = ports::reachable(machine, control_plane)?.into_iter();
    let mut needed: Vec<Port> = reachable.map(|(number, user)| Port::tcp(number, user)).collect();
    needed.extend(machine.routes_pods.then(|| Port::udp(VXLAN_PORT, "VXLAN")));
    let blocked = match machine.ip {
        IpAddr::V4(ip) => firewalls.blocked_ports(ip, &needed),
        IpAddr::V6(_) => Vec::new(),
    };
    Ok(Firewall { denying: firewalls.names(), adds_rules: machine.has_firewall_rules, blocked })
}

/// The upstream servers of cluster DNS, untested.
pub fn resolver(machine: &Machine) -> Resolver {
    let path = machine.kubelet.resolv_conf().map_or_else(|| dns::Config::new("").resolv_conf, Into::into);
    let servers = dns::name_servers(&path, &[machine.network.dns_service_ip()]).map_err(|error| error.to_string());
    let untested = |address| NameServer { address, error: None };
    Resolver { servers: servers.map(|servers| servers.into_iter().map(untested).collect()), path }
}

/// Requests `/livez` from the server to join. It sends no credentials, so the server need not be verified.
pub async fn server(start: &Start) -> Option<Server> {
    let url = start.server.clone()?;
    let client = outbound::Builder::new(outbound::Timeout::Total(SERVER_TIMEOUT));
    let client = match client.direct().verifier(trust::Verifier::insecure()).build() {
        Ok(client) => client,
        Err(error) => return Some(Server { url, clock_offset: None, error: Some(error.to_string()) }),
    };
    let response = client.get(format!("{}/livez", url.trim_end_matches('/'))).send().await;
    let date = response.as_ref().ok().and_then(|response| response.headers().get(http::header::DATE)?.to_str().ok());
    let date = date.and_then(|date| jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(date).ok());
    let clock_offset = date.map(|date| Timestamp::now().duration_since(date));
    Some(Server { url, clock_offset, error: response.err().map(|error| client::error::message(&error.without_url())) })
}
