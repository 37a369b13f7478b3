//! The lines of `cox status` about the cluster's ranges, its API address and an external store.

use anyhow::{Context, Result};
use client::Api;
use config::external_etcd::ExternalEtcd;
use config::network::ClusterNetwork;
use config::ranges;
use datadir::layout::Layout;
use host::{block, routes};
use join::enlist;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::{Client, ResourceExt as _};
use serde_json::json;

use super::report::Report;

/// Reports the settings, and their collisions with this machine's networks.
pub fn report_settings(report: &mut Report, layout: &Layout) -> Result<()> {
    let network = ClusterNetwork::saved(layout)?.unwrap_or_default();
    let ClusterNetwork { cluster_cidr, service_cidr, cluster_domain, https_port, listen_ipv6, .. } = &network;
    let masks: Vec<String> = network.pod_ranges().iter().map(|(_, mask)| format!("/{mask}")).collect();
    let masks = masks.join(" and ");
    report.line(&format!("network   Pod range {cluster_cidr} ({masks} per node), Service range {service_cidr}"))?;
    report.line(&format!("DNS       {}, domain {cluster_domain}", network.dns_service_ip()))?;
    let settings = json!({"podRange": cluster_cidr.to_string(), "serviceRange": service_cidr.to_string(),
        "dns": network.dns_service_ip().to_string(), "domain": cluster_domain, "apiPort": https_port,
        "listenIPv6": listen_ipv6});
    report.field("network", settings);
    if util::fs::exists(layout.kubeconfig())? {
        let families = if *listen_ipv6 { "" } else { ", IPv4 only (see --listen-ipv6)" };
        report.line(&format!("API       port {https_port}{families}"))?;
    }
    if let Some(etcd) = ExternalEtcd::saved(layout)? {
        report.line(&format!("store     external {etcd}"))?;
        report.field("externalStore", json!(etcd.to_string()));
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let host = block::on(&runtime.context("start the async runtime")?, Box::pin(routes::networks()))?;
    report.problems("network", ranges::collisions_on_node(&network, &host));
    Ok(())
}

/// The names of the servers that are running. An external etcd has no list of those that are not.
pub async fn running_servers(client: &Client, nodes: &[Node]) -> Result<Vec<String>> {
    let slices: Api<EndpointSlice> = Api::namespaced(client.clone(), "default");
    let slice = slices.get("kubernetes").await.context("get the list of servers")?;
    let name = |ip: String| {
        let has_ip = |node: &&Node| {
            node.status.iter().flat_map(|status| status.addresses.iter().flatten()).any(|it| it.address == ip)
        };
        nodes.iter().find(has_ip).map_or_else(|| ip.clone(), Node::name_any)
    };
    Ok(enlist::addresses(&slice).iter().map(|address| name(address.ip().to_string())).collect())
}

/// Reports the nodes of a dual-stack cluster that lack the second family.
pub fn report_families(report: &mut Report, layout: &Layout, nodes: &[Node]) -> Result<()> {
    let Some(range) = ClusterNetwork::saved(layout)?.and_then(|network| network.cluster_cidr.secondary()) else {
        return Ok(());
    };
    let family = config::dual_stack::family(range.addr());
    let problem = |node: &Node| {
        let name = node.name_any();
        let addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
        if node.spec.as_ref()?.pod_cidrs.as_ref()?.len() < 2 {
            let hint = "restart cox there, drain it, and delete the Node, which then registers again";
            return Some(format!("node {name} has no {family} Pod range; hint: {hint}"));
        }
        (addresses.filter(|address| address.type_ == "InternalIP").count() < 2)
            .then(|| format!("node {name} has no {family} address; hint: give it one, and restart cox there"))
    };
    report.problems("network", nodes.iter().filter_map(problem));
    Ok(())
}
