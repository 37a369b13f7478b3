//! Reads what the Ingress has counted for the canaries of a namespace.

use std::collections::BTreeMap;

use anyhow::Context as _;
use canary::{Comparison, Report};
use extension::Query;
use kube::Client;
use monitor_api::evidence::INGRESS_ROUTE;

/// A server of version 0.5 ignores the parameter. Its response must not pass for a report without requests.
#[derive(serde::Deserialize)]
struct Response {
    canaries: Option<BTreeMap<String, Comparison>>,
    #[serde(default)]
    missing: Vec<String>,
}

/// The sums of all Ready nodes. It needs the right to list the namespace's Ingresses.
///
/// A canary is listed while its Pod has an address and an Ingress or a Gateway's route leads to it. A node's counts
/// start again when the node restarts or the Pod is replaced. The server waits up to 2 s for a node.
pub async fn canaries(client: &Client, namespace: &str) -> anyhow::Result<Report> {
    let query = Query::default().with("namespace", &namespace).with(canary::REPORT_PARAMETER, &true);
    let read = async {
        let Response { canaries, missing } = monitor_api::get_json(client, INGRESS_ROUTE, &query).await?;
        anyhow::Ok(Report { canaries: canaries.context("the server is too old to count them")?, missing })
    };
    read.await.with_context(|| format!("read the requests of the canaries in namespace {namespace}"))
}
