//! The leader's writes for the Gateway API: the class `cox`, statuses, and the Services behind Gateways' own addresses.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use api::NamespacedName;
use client::Api;
use client::error::has_code;
use client::objects::{self, Body, Method, Objects};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Client;
use kube::api::{DeleteParams, ListParams};
use serde_json::{Value, json};
use views::gateway::{GatewayClass, Status};

use super::{Leader, apply, ignore_not_found};
use crate::controller::planning::blocking;
use crate::controller::state::NAME;
use crate::controller::watches::MANAGED_BY;
use crate::plan::gateway::{CONTROLLER, Findings, GROUP, Kind, LOCAL_PORTS, NAMESPACE, OwnAddress, SERVICE_PREFIX};
use crate::plan::nodes::Node;
use crate::plan::{Objects as _, Problem};

const CLASS: &str = "cox";
/// The API's limit for the endpoints of a slice.
const MAX_ENDPOINTS: usize = 1000;
/// One namespace's share of the [`LOCAL_PORTS`].
const NAMESPACE_PORTS: usize = 750;

/// What was last written for a Gateway's own address. The informers may not show it yet.
#[derive(Default)]
pub(super) struct Written {
    /// The local port for each of the listeners' ports.
    ports: BTreeMap<u16, u16>,
    objects: [Value; 2],
}

impl Leader {
    /// Passes to the plan what the statuses of Gateways depend on.
    pub(super) fn report_to_gateways(&self, nodes: Vec<Arc<Node>>, port_holders: BTreeMap<u16, NamespacedName>) {
        // A listener without a certificate is not served at all, so what an Ingress falls back on does not apply.
        let cause = |problem: &Problem| problem.cause().to_owned();
        let copy_problems =
            self.findings.lock().copy_problems.iter().map(|(copy, it)| (copy.clone(), cause(it))).collect();
        if self.shared.planner.lock().set_gateway_findings(Some(Findings { nodes, port_holders, copy_problems })) {
            self.shared.watches.inbox.wake.notify_one();
        }
    }

    pub(super) async fn sync_gateway_class(&self) -> Result<()> {
        let versions = self.shared.watches.gateways.versions();
        let is_missing = !self.shared.planner.lock().has_gateway_class(CLASS);
        let Some(version) = versions.get(&Kind::GatewayClass).filter(|_| is_missing) else {
            return Ok(());
        };
        let class = json::json!({
            "apiVersion": format!("{GROUP}/{version}"), "kind": "GatewayClass", "metadata": {"name": CLASS},
            "spec": {"controllerName": CONTROLLER, "description": "The proxy that is built into every node"},
        });
        let path = objects::with_query(&class_path(version), "fieldManager", NAME);
        // Without force, so that another controller's class of this name stays as it is.
        let created = Objects::new(self.client.clone()).send(Method::PATCH, &path, Body::Apply(&class)).await;
        ignore_outdated(created).context("create GatewayClass cox")
    }

    pub(super) async fn sync_gateway_statuses(&self) -> Result<()> {
        let now = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        let versions = self.shared.watches.gateways.versions();
        if versions.is_empty() {
            return Ok(());
        }
        let changes = blocking(|| self.shared.planner.lock().gateway_statuses(&now));
        // One object that cannot be written must not hold up the others.
        let mut result = Ok(());
        for (object, status) in changes {
            let (kind, key) = (object.id.kind, &object.id.key);
            let Some(version) = versions.get(&kind) else {
                continue;
            };
            let namespace = (kind != Kind::GatewayClass).then_some(key.namespace.as_str());
            let path = objects::path(&format!("{GROUP}/{version}"), namespace, kind.plural(), &key.name) + "/status";
            let write = async |status: &json::Value| {
                let patch = json::json!({"metadata": {"resourceVersion": object.resource_version}, "status": status});
                ignore_outdated(Objects::new(self.client.clone()).merge_patch(&path, &patch).await)
            };
            let mut written = write(&status).await;
            // Older definitions have this field in another form.
            if written.is_err() && kind == Kind::GatewayClass {
                written = write(&json::json!({"conditions": Status::of(&status).conditions().json()})).await;
            }
            result = result.and(written.with_context(|| format!("write the status of {}", object.id)));
        }
        result
    }

    pub(super) async fn sync_gateway_addresses(&self) -> Result<()> {
        let addresses = self.shared.planner.lock().gateway_addresses().to_vec();
        let watches = &self.shared.watches;
        let is_needed = |name: &str| addresses.iter().any(|address| address.service.name == name);
        let mut result = Ok(());
        for service in watches.services.filter_in(NAMESPACE, |it| it.key.name.starts_with(SERVICE_PREFIX)) {
            if !is_needed(&service.key.name) {
                result = result.and(delete_service(&self.client, &service.key.name).await);
            }
        }
        self.findings.lock().own_addresses.retain(|name, _| is_needed(name));
        for address in &addresses {
            let name = &address.service.name;
            let ports = choose_ports(address, &addresses, &mut self.findings.lock().own_addresses);
            let objects = self.manifests(address, &ports);
            let exists = watches.service(&address.service).is_some() && !watches.slices(&address.service).is_empty();
            if exists && self.findings.lock().own_addresses.get(name).is_some_and(|it| it.objects == objects) {
                continue;
            }
            let written = async {
                let [service, slice] = objects.clone();
                apply(&Api::<Service>::namespaced(self.client.clone(), NAMESPACE), name, service).await?;
                apply(&Api::<EndpointSlice>::namespaced(self.client.clone(), NAMESPACE), name, slice).await
            };
            let written = written.await.with_context(|| format!("write Service {}", address.service));
            if written.is_ok() {
                self.findings.lock().own_addresses.insert(name.clone(), Written { ports, objects });
            }
            result = result.and(written);
        }
        result
    }

    /// The Service for an address, and its EndpointSlice, which lists the nodes.
    fn manifests(&self, address: &OwnAddress, ports: &BTreeMap<u16, u16>) -> [Value; 2] {
        let name = &address.service.name;
        let nodes = self.nodes.filter(|node| node.serves_gateways);
        // The Service has the cluster's primary family, which is that of every node's first address.
        let is_ipv6 = self.nodes.list().iter().find_map(|node| node.internal.first()).is_some_and(|ip| ip.is_ipv6());
        let endpoints = nodes.iter().take(MAX_ENDPOINTS).filter_map(|node| {
            Some(
                json!({"addresses": [node.internal.iter().find(|ip| ip.is_ipv6() == is_ipv6)?], "nodeName": node.name}),
            )
        });
        let (mut public, mut local) = (Vec::new(), Vec::new());
        for (port, target) in ports {
            let name = OwnAddress::port_name(*port);
            public.push(json!({"name": name, "protocol": "TCP", "port": port, "targetPort": target}));
            local.push(json!({"name": name, "protocol": "TCP", "port": target}));
        }
        let annotations = json!({"coxswain/gateway": address.gateway.to_string()});
        let mut service = json!({
            "apiVersion": "v1", "kind": "Service",
            "metadata": {"name": name, "labels": {MANAGED_BY: NAME}, "annotations": annotations},
            // The local policy keeps the client's address.
            "spec": {
                "type": "LoadBalancer", "externalTrafficPolicy": "Local", "allocateLoadBalancerNodePorts": false,
                "ports": public,
            },
        });
        if let Some(requested) = &address.requested {
            service["spec"]["loadBalancerIP"] = requested.as_str().into();
        }
        let labels = json!({"kubernetes.io/service-name": name, "endpointslice.kubernetes.io/managed-by": NAME});
        let slice = json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": {"name": name, "labels": labels},
            "addressType": if is_ipv6 { "IPv6" } else { "IPv4" }, "ports": local,
            "endpoints": endpoints.collect::<Vec<Value>>(),
        });
        [service, slice]
    }
}

/// Gives each port of an address a local port that no other has, and records the choice.
fn choose_ports(
    address: &OwnAddress,
    all: &[OwnAddress],
    written: &mut HashMap<String, Written>,
) -> BTreeMap<u16, u16> {
    let planned = all.iter().flat_map(|other| other.ports.values().flatten());
    let taken: Vec<u16> = planned.chain(written.values().flat_map(|other| other.ports.values())).copied().collect();
    let count = |it: &OwnAddress| {
        it.ports.values().flatten().count().max(written.get(&it.service.name).map_or(0, |it| it.ports.len()))
    };
    let used: usize = all.iter().filter(|it| it.gateway.namespace == address.gateway.namespace).map(count).sum();
    let mut free = LOCAL_PORTS.filter(|port| !taken.contains(port)).take(NAMESPACE_PORTS.saturating_sub(used));
    let chosen = &mut written.entry(address.service.name.clone()).or_default().ports;
    let mut local = |port: &u16, known: &Option<u16>| known.or(chosen.get(port).copied()).or_else(|| free.next());
    *chosen = address.ports.iter().filter_map(|(port, known)| Some((*port, local(port, known)?))).collect();
    chosen.clone()
}

fn class_path(version: &str) -> String {
    objects::path(&format!("{GROUP}/{version}"), None, Kind::GatewayClass.plural(), CLASS)
}

/// An object that has changed or gone comes back through its watch.
fn ignore_outdated(result: client::Result<json::Value>) -> client::Result<()> {
    match result {
        Err(error) if has_code(&error, 409) => Ok(()),
        other => ignore_not_found(other.map(drop)),
    }
}

/// Deletes the slice first, so that a Service that is left over leads to it.
async fn delete_service(client: &Client, name: &str) -> Result<()> {
    let (slices, services) = (Api::<EndpointSlice>::namespaced, Api::<Service>::namespaced);
    let deleted = async {
        ignore_not_found(slices(client.clone(), NAMESPACE).delete(name, &DeleteParams::default()).await)?;
        ignore_not_found(services(client.clone(), NAMESPACE).delete(name, &DeleteParams::default()).await)
    };
    deleted.await.with_context(|| format!("delete Service {NAMESPACE}/{name}"))
}

/// Deletes the Services of all Gateways.
pub(super) async fn remove_addresses(client: &Client) -> Result<()> {
    let only = ListParams::default().labels(&format!("{MANAGED_BY}={NAME}"));
    let services = Api::<Service>::namespaced(client.clone(), NAMESPACE).list(&only).await;
    for service in services.with_context(|| format!("list the Services in {NAMESPACE}"))? {
        delete_service(client, service.metadata.name.as_deref().unwrap_or_default()).await?;
    }
    Ok(())
}

/// Deletes the class `cox` if it is ours. `client` is an administrator's.
pub(in crate::controller) async fn remove_class(client: &Client) -> Result<()> {
    let (objects, path) = (Objects::new(client.clone()), class_path("v1"));
    // Most clusters do not have the kind.
    let class = objects.get_opt(&path).await.context("read GatewayClass cox")?;
    if class.is_some_and(|class| GatewayClass::of(&class).spec().controller_name() == CONTROLLER) {
        objects.delete(&path).await.context("delete GatewayClass cox")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use api::NamespacedName;

    use super::*;

    #[test]
    fn a_namespace_cannot_take_all_local_ports() {
        let all =
            [("a", "one", 500), ("a", "two", 500), ("b", "three", 1)].map(|(namespace, name, ports)| OwnAddress {
                service: NamespacedName::new(NAMESPACE, name),
                gateway: NamespacedName::new(namespace, name),
                requested: None,
                ports: (1..=ports).map(|port| (port, None)).collect(),
            });
        let mut written = HashMap::new();
        assert_eq!(all.each_ref().map(|address| choose_ports(address, &all, &mut written).len()), [500, 250, 1]);
    }
}
