//! Gathers the facts about `--api-address`. It sends packets only on the address's subnet, about the address itself and
//! to the other servers. A cloud is recognized by the firmware's strings, never by a metadata service.

use std::net::IpAddr;

use anyhow::{Result, bail};
use config::api_address::{self, CHOOSE_ANOTHER};
use config::network::ClusterNetwork;
use config::ranges;
use join::server_network::host_networks;
use kube_proxy::address_survey as survey;
use startup::machine::Machine;

use super::plan::api_address::{CHECK, Facts, Peer, cloud, judge};
use crate::report::Finding;
use crate::settings::Start;

/// Returns no findings if the start has no API address.
pub async fn check(start: &Start, machine: &Machine, peers: &[IpAddr]) -> Vec<Finding> {
    let Some(address) = start.api_address else { return Vec::new() };
    match gather(start, machine, address, peers).await {
        Ok(facts) => judge(&facts),
        Err(error) => vec![Finding::refusal(CHECK, &error)],
    }
}

async fn gather(start: &Start, machine: &Machine, address: IpAddr, peers: &[IpAddr]) -> Result<Facts> {
    api_address::check_load_balancer_range(address, start.load_balancer_range.as_deref())?;
    if let Some(network) = network(start, machine).await {
        let mut machine = machine.clone();
        machine.set_network(network)?;
        startup::api_address::destination(address, &machine)?;
    }
    if peers.contains(&address) {
        bail!("the API address {address} is another server's own address\nhint: {CHOOSE_ANOTHER}");
    }
    let subnet = survey::subnet(address)?;
    let is_current = api_address::saved(&start.layout)?.is_some_and(|saved| saved.ip() == address);
    let own: Vec<IpAddr> = host::netif::interfaces()?.into_values().flatten().collect();
    let peers: Vec<IpAddr> = peers.iter().copied().filter(|peer| !own.contains(peer)).collect();
    let near: Vec<IpAddr> = peers.iter().copied().filter(|peer| subnet.network.contains(peer)).collect();
    let (owner, direct) =
        tokio::try_join!(survey::owner(&subnet, address), survey::exchange(&subnet, subnet.ip, &near))?;
    // Sending from an address that is in use would draw its traffic here.
    let is_free = owner.is_none() && (!is_current || kube_proxy::api_address::is_held(&start.layout.cluster_id()));
    let moved = survey::exchange(&subnet, address, if is_free { &near } else { &[] }).await?;
    let peer = |ip: &IpAddr| Peer { ip: *ip, direct: direct.get(ip).copied(), moved: moved.get(ip).copied() };
    let firmware = ["sys_vendor", "product_name", "bios_version", "chassis_asset_tag"]
        .map(|name| std::fs::read_to_string(format!("/sys/class/dmi/id/{name}")).unwrap_or_default());
    Ok(Facts {
        address,
        subnet: subnet.network.trunc(),
        owner,
        may_be_held: is_current || start.server.is_some(),
        was_probed: is_free,
        peers: peers.iter().map(peer).collect(),
        cloud: cloud(&firmware.concat()),
    })
}

/// The ranges that the start would use. `None` before a join, and for wrong flags, which another check reports.
async fn network(start: &Start, machine: &Machine) -> Option<ClusterNetwork> {
    let flags = &start.network.ranges;
    match ClusterNetwork::saved(&start.layout).ok()? {
        Some(saved) => ranges::extend(flags, &saved, &[]).ok(),
        None if start.server.is_some() => None,
        None => Some(ranges::choose(flags, &host_networks(machine.ip).await.ok()?).ok()?.network),
    }
}
