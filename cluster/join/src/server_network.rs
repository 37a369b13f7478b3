//! Works out a server's network settings as it starts: provisionally before its store is open, then from the store.

use std::net::IpAddr;

use anyhow::{Result, bail};
use config::args::network::{ListenArgs, NetworkArgs, RangeArgs};
use config::args::node::NodeArgs;
use config::network::ClusterNetwork;
use config::ranges;
use datadir::layout::Layout;
use host::progress::Progress;
use host::routes::{self, HostNetwork};
use startup::cluster_record::{self, ClusterRecord, Stored};
use startup::machine::{self, Machine};
use store::Kv;

use crate::datastore::Datastore;

/// How often the record is read again after another server has changed it.
const ATTEMPTS: usize = 3;
/// Each running API server has a key here, named by its address.
const SERVER_LEASES: &str = "/registry/masterleases";

/// Describes this machine as a server, with the default `network`.
pub async fn machine(node: &NodeArgs, flags: &ListenArgs) -> Result<Machine> {
    let listen = flags.listen();
    let bound = flags.single_address();
    let node_ip = node.node_ip.or(bound.map(Into::into));
    let mut machine = machine::machine(&NodeArgs { node_ip, ..node.clone() })?;
    machine.listen = listen;
    machine.listen.tls_sans.extend(machine.external_ip.map(|ip| ip.to_string()));
    if let Some(bound) = bound.filter(|bound| *bound != machine.ip) {
        let host = routes::networks().await?;
        let is_node_address =
            |used: &HostNetwork| matches!(used, HostNetwork::Address { address, .. } if machine.ip == address.addr());
        // An address that is on no link is forwarded here by NAT.
        if bound.is_loopback() || host.iter().any(is_node_address) {
            bail!(
                "--bind-address {bound} differs from --node-ip {}, where the cluster connects to this machine\n\
                 hint: set only one of them",
                machine.ip
            );
        }
    }
    Ok(machine)
}

/// Gives `machine` the settings to use until the store is open and [`resolve`] can be called.
///
/// Refuses the flags that can be judged without the store, which may first have to wait for other servers.
pub async fn provisional(layout: &Layout, machine: &mut Machine, flags: &NetworkArgs) -> Result<()> {
    let has_store = store::has_data(&layout.store())?;
    let saved = ClusterNetwork::saved(layout)?;
    let is_guess = has_store && (saved.is_none() || !store::is_there(&layout.store())?);
    let network = match saved {
        // A store that was just restored has no log yet, and may be of another cluster than the copy.
        Some(saved) if store::is_there(&layout.store())? => ranges::extend(&flags.ranges, &saved, &[])?,
        Some(saved) => saved,
        None if has_store || util::fs::exists(layout.pki().join("ca.crt"))? => ClusterNetwork::default(),
        // A new cluster: wrong flags must not leave a store behind.
        None => ranges::choose(&flags.ranges, &host_networks(machine.ip).await?)?.network,
    };
    machine.network = ranges::with_listeners(&flags.listen, network)?;
    if is_guess { Ok(()) } else { machine.set_network(machine.network.clone()) }
}

/// Gives `machine` the settings that [`resolve`] returned.
///
/// # Errors
/// The store was opened for an address of the wrong IP family, as can happen at the first start after a restore.
pub fn adopt(machine: &mut Machine, network: ClusterNetwork) -> Result<()> {
    let before = (machine.ip, machine.listen.clone());
    machine.set_network(network)?;
    if machine.ip != before.0 || (machine.ip.is_ipv6() && machine.listen != before.1) {
        bail!(
            "the store's cluster uses the ranges {}, which this start did not know; they are saved now\n\
             hint: run the command again",
            machine.network.cluster_cidr
        );
    }
    Ok(())
}

/// Returns the cluster's settings from its store, or chooses and stores them if the store is empty.
///
/// # Errors
/// A flag contradicts the cluster, the node's address is inside its ranges, or the store is another cluster's.
pub async fn resolve(
    datastore: &Datastore,
    layout: &Layout,
    machine: &Machine,
    flags: &NetworkArgs,
    progress: &Progress,
) -> Result<ClusterNetwork> {
    let (kv, host) = (datastore.kv(), host_networks(machine.ip).await?);
    for _ in 0..ATTEMPTS {
        let stored = Stored::read(&*kv).await?;
        let ca_key_hash = datastore.claim(layout, &stored).await?;
        let (network, notices) = match stored.record() {
            None => {
                // A new cluster adopts the kubelet's domain, so that other nodes learn it.
                let cluster_domain = flags.ranges.cluster_domain.clone().or_else(|| machine.kubelet.cluster_domain());
                let choice = ranges::choose(&RangeArgs { cluster_domain, ..flags.ranges.clone() }, &host)?;
                (choice.network, choice.notices)
            }
            Some(ClusterRecord { network, .. }) => {
                let network = ranges::extend(&flags.ranges, &network, &host)?;
                ranges::check_outside(&network, "node address", machine.ip)?;
                if has_other_servers(datastore, &*kv, machine.ip).await? {
                    ranges::check_same_port(flags.listen.https_port, &network)?;
                }
                // A machine that is joining was warned before it was admitted.
                let has_run = util::fs::exists(layout.kubeconfig())?;
                let collisions = if has_run { ranges::collisions_on_node(&network, &host) } else { Vec::new() };
                (network, collisions.into_iter().map(|collision| format!("warning: {collision}")).collect())
            }
        };
        let network = ranges::with_listeners(&flags.listen, network)?;
        // The record cannot be taken back, so this machine must be able to run with it.
        machine.clone().set_network(network.clone())?;
        let record = ClusterRecord { network, ca_key_hash };
        if !stored.replace(&*kv, &record).await? {
            continue;
        }
        datastore.claimed(layout)?;
        record.network.save(layout)?;
        notices.iter().for_each(|notice| progress.reached(notice));
        if machine.listen.bind_address.is_loopback() {
            progress
                .reached("warning: the API server listens on loopback only, so Pods and other nodes cannot reach it");
        }
        let bound = machine.listen.bind_address;
        if flags.listen.listen_ipv6 == Some(true) && machine.listen.is_explicit && bound.is_ipv4() {
            progress.reached(&format!(
                "warning: this server listens only on --bind-address {bound}; --listen-ipv6 applies to other machines"
            ));
        }
        return Ok(record.network);
    }
    bail!("cannot store the cluster's settings: other servers keep changing them\nhint: start one server at a time")
}

/// Whether the cluster has another server. On an external etcd only running ones count.
pub async fn has_other_servers(datastore: &Datastore, kv: &dyn Kv, own: IpAddr) -> Result<bool> {
    if let Some(store) = datastore.embedded() {
        return Ok(!store.newest()?.cluster.is_alone(store.ids().member));
    }
    Ok(cluster_record::keys(kv, SERVER_LEASES, 2).await?.iter().any(|address| *address != own.to_string()))
}

/// The networks of this machine, including its node address.
pub async fn host_networks(node_ip: IpAddr) -> Result<Vec<HostNetwork>> {
    let mut networks = routes::networks().await?;
    networks.push(HostNetwork::NodeAddress(node_ip));
    Ok(networks)
}
