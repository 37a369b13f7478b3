//! `/api/v1/podaddresses`: a list and watch of Pods that shows only their names, labels, addresses and named ports.
//!
//! Every node needs these of all Pods to enforce NetworkPolicies. The view is authorized as a resource of its own, so
//! a node still cannot read the commands, variables and volumes of other nodes' Pods. It is not in discovery.

use json::RawValue;
use serde::{Deserialize, Serialize};
use views::{PodPhase, RestartPolicy};

use crate::http::route::Target;

pub const KIND: &str = "PodAddress";
pub const LIST_KIND: &str = "PodAddressList";

/// Whether the request lists or watches the view.
pub fn is_requested(target: &Target<'_>, verb: &str) -> bool {
    target.resource == "podaddresses"
        && target.group.is_empty()
        && target.name.is_empty()
        && matches!(verb, "list" | "watch")
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Pod<'a> {
    #[serde(borrow)]
    metadata: Metadata<'a>,
    spec: Spec,
    status: Status,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata<'a> {
    name: String,
    namespace: String,
    uid: String,
    resource_version: String,
    #[serde(borrow)]
    labels: Option<&'a RawValue>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    node_name: String,
    host_network: bool,
    containers: Option<Vec<Container>>,
    init_containers: Option<Vec<Container>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Container {
    restart_policy: String,
    ports: Option<Vec<Port>>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
struct Port {
    name: String,
    container_port: i64,
    protocol: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    phase: String,
    #[serde(rename = "podIP")]
    pod_ip: String,
    #[serde(rename = "podIPs")]
    pod_ips: Option<Vec<PodIp>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PodIp {
    ip: String,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PodAddress<'a> {
    kind: &'static str,
    api_version: &'static str,
    metadata: Metadata<'a>,
    node_name: String,
    /// Empty if the Pod has no address of its own: it uses the host's network, has not started, or has finished.
    address: String,
    /// The address of the other IP version, if the Pod has both.
    #[serde(skip_serializing_if = "Option::is_none")]
    secondary_address: Option<String>,
    ports: Vec<Port>,
}

/// Appends the view of a stored Pod.
pub fn put(out: &mut Vec<u8>, pod: &[u8]) {
    let Pod { metadata, spec, status } = json::from_slice(pod).unwrap_or_else(|error| {
        tracing::error!(%error, "failed to read the address of a cached Pod");
        Pod::default()
    });
    let has_address =
        !spec.host_network && !matches!(PodPhase::parse(&status.phase), Some(PodPhase::Succeeded | PodPhase::Failed));
    let sidecars =
        spec.init_containers.into_iter().flatten().filter(|init| init.restart_policy == RestartPolicy::Always.as_str());
    let containers = spec.containers.into_iter().flatten().chain(sidecars);
    let ports = containers.flat_map(|container| container.ports).flatten().filter(|port| !port.name.is_empty());
    let view = PodAddress {
        kind: KIND,
        api_version: "v1",
        metadata,
        node_name: spec.node_name,
        address: if has_address { status.pod_ip } else { String::new() },
        secondary_address: status.pod_ips.into_iter().flatten().nth(1).filter(|_| has_address).map(|it| it.ip),
        ports: ports.collect(),
    };
    if let Err(error) = json::to_writer(out, &view) {
        tracing::error!(%error, "failed to encode the address of a Pod");
    }
}
