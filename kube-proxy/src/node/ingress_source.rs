//! The source address of the built-in Ingress, by which NetworkPolicies tell it from the node's other processes.
//!
//! It is the network address of the node's Pod CIDR: no Pod has it, and every node routes it here. A local route makes
//! it usable. Unlike an interface address, the kernel never picks that as the source of other connections.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::Context;
use futures::TryStreamExt;
use rtnetlink::packet_route::route::{RouteScope, RouteType};
use rtnetlink::{RouteMessageBuilder, new_connection};
use util::cidr::{IpNet, Ipv4Net};

use super::link_name;

/// The kernel's routing table for this machine's own addresses.
const LOCAL_TABLE: u32 = 255;

/// The address that the Ingress binds on the node with this Pod CIDR.
pub fn address(pod_cidr: Ipv4Net) -> Ipv4Addr {
    pod_cidr.network()
}

/// Makes the address local. The route is on the gateway link, which must exist, and is removed with it.
pub async fn configure(cluster_id: &str, pod_cidrs: &[IpNet]) -> anyhow::Result<()> {
    let (connection, handle, _) = new_connection().context("open rtnetlink")?;
    client::spawn(connection);
    let name = link_name(cluster_id, "gw");
    let mut links = Box::pin(handle.link().dump().match_name(name.clone()).execute());
    let link = links.try_next().await.with_context(|| format!("look up link {name}"))?;
    let link = link.with_context(|| format!("link {name} is missing"))?;
    for source in pod_cidrs.iter().map(IpNet::network) {
        let route = RouteMessageBuilder::<IpAddr>::new_static()
            .destination_prefix(source, IpNet::from(source).prefix_len())
            .output_interface(link.header.index)
            .table_id(LOCAL_TABLE)
            .kind(RouteType::Local)
            .scope(RouteScope::Host)
            .build();
        let added = handle.route().replace(route).execute().await;
        added.with_context(|| format!("add the local route to {source}, the source address of the Ingress"))?;
    }
    Ok(())
}
