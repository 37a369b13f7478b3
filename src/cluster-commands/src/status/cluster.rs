//! What a server's API says about the cluster: nodes, servers, the API server's checks and the objects' problems.

use std::net::IpAddr;

use anyhow::{Context as _, Result};
use config::external_etcd::ExternalEtcd;
use ctl_cluster::status::api::{Findings, list_nodes, report_nodes};
use datadir::layout::Layout;
use host::identity::Identity;
use join::member;
use kube::Client;
use kube::config::Kubeconfig;
use serde_json::json;

use super::network;
use super::report::Report;

/// `is_server` says that the process runs as `cox server`.
pub async fn report(report: &mut Report, layout: &Layout, is_server: bool) -> Result<()> {
    let client: Client = client::from_kubeconfig(&layout.kubeconfig()).await?;
    let nodes = match list_nodes(&client).await {
        Ok(nodes) => nodes,
        Err(error) => {
            report.problems("api", [format!("cannot {}", client::error::message(&*error))]);
            return Ok(());
        }
    };
    report_nodes(report, &nodes)?;
    network::report_families(report, layout, &nodes)?;
    let kubeconfig = Kubeconfig::read_from(layout.kubeconfig()).context("read the server's kubeconfig")?;
    if let Some(ip) = own_address(&kubeconfig).filter(|_| is_server) {
        let servers = match ExternalEtcd::saved(layout)? {
            Some(_) => network::running_servers(&client, &nodes).await,
            None => member::servers(layout, ip).await,
        };
        match servers {
            Ok(servers) => {
                report.line(&format!("servers   {}", servers.join(", ")))?;
                report.field("servers", json!(servers));
            }
            Err(error) => report.problems("servers", [client::error::message(&*error)]),
        }
    }
    let own_node = Identity::load(layout).ok().flatten().map(|it| it.node_name).unwrap_or_default();
    let findings = Box::pin(Findings::gather(&client, "default")).await;
    findings.report(report, &client, Some(&own_node)).await
}

/// This machine's address, as the administrator's kubeconfig has it.
fn own_address(kubeconfig: &Kubeconfig) -> Option<IpAddr> {
    let server: http::Uri = kubeconfig.clusters.first()?.cluster.as_ref()?.server.as_ref()?.parse().ok()?;
    server.host()?.trim_matches(['[', ']']).parse().ok()
}
