//! The node's Lease in kube-node-lease, renewed at a quarter of its life: how others know that the node lives.

use std::sync::Arc;
use std::time::Duration;

use client::Api;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta, OwnerReference};
use kube::api::{Patch, PatchParams, PostParams};
use serde_json::json;

use crate::agent::Agent;

const NAMESPACE: &str = "kube-node-lease";
/// Between tries while the API is away.
const RETRY: Duration = Duration::from_secs(1);
/// The controllers take a kubelet for stopped soon after it has missed a renewal at this period.
const LONGEST_PERIOD: Duration = Duration::from_secs(10);

pub(super) async fn run(agent: &Arc<Agent>) {
    let seconds = u64::try_from(agent.config.lease_duration_seconds).unwrap_or(40).max(4);
    let period = Duration::from_secs(seconds / 4).min(LONGEST_PERIOD);
    let api: Api<Lease> = Api::namespaced(agent.client.clone(), NAMESPACE);
    let mut known = false;
    loop {
        match renew(agent, &api, known).await {
            Ok(()) => {
                known = true;
                client::beat::next(period).await;
            }
            Err(client::Error::Api(status)) if status.code == 404 && known => known = false,
            Err(error) => {
                tracing::debug!(%error, "renewing the node's lease failed");
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

async fn renew(agent: &Agent, api: &Api<Lease>, known: bool) -> client::Result<()> {
    let name = &agent.config.node_name;
    let now = MicroTime(jiff::Timestamp::now());
    let mut renewal = json!({"spec": {"renewTime": now, "holderIdentity": name,
        "leaseDurationSeconds": agent.config.lease_duration_seconds}});
    if known {
        return api.patch(name, &PatchParams::default(), &Patch::Merge(&renewal)).await.map(drop);
    }
    // It goes with the Node, which has to be there first.
    let uid =
        agent.node.subscribe().wait_for(Option::is_some).await.ok().and_then(|node| node.clone()?.metadata.uid.clone());
    let owner = OwnerReference {
        api_version: "v1".to_owned(),
        kind: "Node".to_owned(),
        name: name.clone(),
        uid: uid.unwrap_or_default(),
        ..OwnerReference::default()
    };
    let lease = Lease {
        metadata: ObjectMeta {
            name: Some(name.clone()),
            namespace: Some(NAMESPACE.to_owned()),
            owner_references: Some(vec![owner.clone()]),
            ..ObjectMeta::default()
        },
        spec: Some(LeaseSpec {
            holder_identity: Some(name.clone()),
            lease_duration_seconds: Some(agent.config.lease_duration_seconds),
            renew_time: Some(now),
            ..LeaseSpec::default()
        }),
    };
    match api.create(&PostParams::default(), &lease).await {
        Err(client::Error::Api(status)) if status.code == 409 => {
            renewal["metadata"] = json!({"ownerReferences": [owner]});
            api.patch(name, &PatchParams::default(), &Patch::Merge(&renewal)).await.map(drop)
        }
        result => result.map(drop),
    }
}
