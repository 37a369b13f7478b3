//! Pure: a Service, its Pods and the slices that are there in; the slices to make, change and delete out.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Service, ServicePort};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;
use kube::api::ObjectMeta;

use super::hints::{self, Shares};
use crate::pods::Pod;

pub const SERVICE_NAME: &str = "kubernetes.io/service-name";
pub const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
pub const MANAGER: &str = "endpointslice-controller.k8s.io";
const HEADLESS: &str = "service.kubernetes.io/headless";
/// The reason of the event that says why the slices are not as they should be.
pub const FAILED: &str = "FailedToUpdateEndpointSlices";
/// Endpoints in one slice, at most (upstream's `--max-endpoints-per-slice`).
const MAX_ENDPOINTS: usize = 100;

#[derive(Debug, Default)]
pub struct Plan {
    pub create: Vec<EndpointSlice>,
    pub update: Vec<EndpointSlice>,
    pub delete: Vec<Arc<EndpointSlice>>,
    pub warnings: Vec<Warning>,
}

/// An event about the slices' owner.
#[derive(Debug)]
pub struct Warning {
    pub reason: &'static str,
    pub message: String,
}

impl Plan {
    /// Turns each pair of a creation and a deletion into one update, which needs no quota. A terminating `owner` gets
    /// no new slices, because its deletion may be waiting for the old ones to go.
    pub fn finish(mut self, owner: &ObjectMeta) -> Self {
        for new in std::mem::take(&mut self.create) {
            if let Some(index) = self.delete.iter().position(|old| old.address_type == new.address_type) {
                let ObjectMeta { labels, annotations, owner_references, .. } = new.metadata;
                let old = self.delete.remove(index).metadata.clone();
                let metadata = ObjectMeta { labels, annotations, owner_references, ..old };
                self.update.push(EndpointSlice { metadata, ..new });
            } else if owner.deletion_timestamp.is_none() {
                self.create.push(new);
            }
        }
        self
    }
}

/// Whether a slice is to be deleted with a Service. It is not after a deletion with the policy `Orphan`.
pub fn is_owned(slice: &EndpointSlice) -> bool {
    slice.owner_references().iter().any(|owner| owner.kind == "Service")
}

/// Ports in a form that can be compared and sorted: Pods may resolve a named port differently.
type Ports = Vec<(String, i32, String, Option<String>)>;

/// Computes what to do. `node` finds the Node that a Pod runs on. `shares` is set if [`hints::is_auto`] holds.
pub fn plan(
    service: &Service,
    pods: &[Arc<Pod>],
    existing: &[Arc<EndpointSlice>],
    node: impl Fn(&str) -> Option<Arc<Node>>,
    shares: Option<&Shares>,
) -> Plan {
    let spec = service.spec.clone().unwrap_or_default();
    let families = match spec.ip_families {
        Some(families) if !families.is_empty() => families,
        _ => vec!["IPv4".to_owned()],
    };
    let mut plan = Plan::default();
    let mut placed = Vec::new();
    for pod in pods.iter().filter(|pod| !pod.is_terminal() && !pod.addresses.is_empty()) {
        let found = node(&pod.node);
        if found.is_some() || pod.node.is_empty() || spec.publish_not_ready_addresses == Some(true) {
            placed.push((pod, found));
        } else {
            let message = format!("Pod {} is left out, because its node {} does not exist", pod.name, pod.node);
            plan.warnings.push(Warning { reason: FAILED, message });
        }
    }
    // Adopting a slice would undo the orphaning that the Service's deletion asked for.
    let is_managed = |slice: &&Arc<EndpointSlice>| service.metadata.deletion_timestamp.is_none() || is_owned(slice);
    let existing = || existing.iter().filter(is_managed).cloned();
    for family in &families {
        let mut groups: BTreeMap<Ports, Vec<Endpoint>> = BTreeMap::new();
        for (pod, node) in &placed {
            if let Some(endpoint) = endpoint(service, pod, family, node.as_deref()) {
                groups.entry(ports(service, pod)).or_default().push(endpoint);
            }
        }
        let here: Vec<_> = existing().filter(|slice| slice.address_type == *family).collect();
        let endpoints = groups.values_mut().flatten();
        match shares {
            None => hints::prefer_nearby(service, endpoints),
            Some(shares) => {
                if let Err(why) = hints::allocate(shares, endpoints, &here) {
                    let message = format!("{why}, addressType: {family}");
                    plan.warnings.push(Warning { reason: hints::DISABLED, message });
                }
            }
        }
        reconcile(service, family, groups, here, &mut plan);
    }
    plan.delete.extend(existing().filter(|slice| !families.contains(&slice.address_type)));
    plan.finish(&service.metadata)
}

/// Puts wanted endpoints where they are already, then into free places, then into new slices.
fn reconcile(
    service: &Service,
    family: &str,
    mut groups: BTreeMap<Ports, Vec<Endpoint>>,
    existing: Vec<Arc<EndpointSlice>>,
    plan: &mut Plan,
) {
    if groups.is_empty() {
        // A Service without endpoints keeps one empty slice: its absence would mean "not looked at yet".
        groups.insert(Vec::new(), Vec::new());
    }
    for slice in &existing {
        if !groups.contains_key(&ports_of(slice)) {
            plan.delete.push(Arc::clone(slice));
        }
    }
    for (ports, wanted) in groups {
        let mut wanted: BTreeMap<String, Endpoint> = wanted.into_iter().map(|e| (identity(&e), e)).collect();
        let mine: Vec<_> = existing.iter().filter(|slice| ports_of(slice) == ports).collect();
        let mut filled: Vec<(Arc<EndpointSlice>, Vec<Endpoint>)> = Vec::new();
        for slice in mine {
            let kept = slice.endpoints.iter().flatten().filter_map(|e| wanted.remove(&identity(e))).collect();
            filled.push((Arc::clone(slice), kept));
        }
        for (_, endpoints) in &mut filled {
            while endpoints.len() < MAX_ENDPOINTS {
                let Some((_, endpoint)) = wanted.pop_first() else { break };
                endpoints.push(endpoint);
            }
        }
        let mut kept = 0;
        for (slice, endpoints) in filled {
            if endpoints.is_empty() && (kept > 0 || !wanted.is_empty() || !ports.is_empty()) {
                plan.delete.push(slice);
                continue;
            }
            kept += 1;
            let fresh = with(service, family, &ports, Some(&slice), endpoints);
            if fresh != *slice {
                plan.update.push(fresh);
            }
        }
        let mut rest: Vec<_> = wanted.into_values().collect();
        while !rest.is_empty() || kept == 0 {
            let some = rest.split_off(rest.len().saturating_sub(MAX_ENDPOINTS));
            plan.create.push(with(service, family, &ports, None, some));
            kept += 1;
        }
    }
}

/// What stays the same about an endpoint while its conditions change.
fn identity(endpoint: &Endpoint) -> String {
    let uid = endpoint.target_ref.as_ref().and_then(|target| target.uid.clone()).unwrap_or_default();
    format!("{uid}/{}", endpoint.addresses.join(","))
}

fn with(
    service: &Service,
    family: &str,
    ports: &Ports,
    slice: Option<&EndpointSlice>,
    endpoints: Vec<Endpoint>,
) -> EndpointSlice {
    let name = service.name_any();
    let mut labels = service.labels().clone();
    // Proxies ignore slices with this label.
    labels.remove(HEADLESS);
    labels.insert(SERVICE_NAME.to_owned(), name.clone());
    labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    if service.spec.as_ref().and_then(|spec| spec.cluster_ip.as_deref()) == Some("None") {
        labels.insert(HEADLESS.to_owned(), String::new());
    }
    let owner = OwnerReference {
        api_version: "v1".to_owned(),
        kind: "Service".to_owned(),
        name: name.clone(),
        uid: service.uid().unwrap_or_default(),
        controller: Some(true),
        block_owner_deletion: Some(true),
    };
    let fresh = || ObjectMeta {
        generate_name: Some(format!("{name}-")),
        namespace: service.namespace(),
        ..ObjectMeta::default()
    };
    let metadata = slice.map_or_else(fresh, |slice| slice.metadata.clone());
    let ports = ports.iter().map(|(name, port, protocol, app)| EndpointPort {
        name: Some(name.clone()),
        port: Some(*port),
        protocol: Some(protocol.clone()),
        app_protocol: app.clone(),
    });
    EndpointSlice {
        metadata: ObjectMeta { labels: Some(labels), owner_references: Some(vec![owner]), ..metadata },
        address_type: family.to_owned(),
        ports: Some(ports.collect::<Vec<_>>()).filter(|ports| !ports.is_empty()),
        endpoints: Some(endpoints).filter(|endpoints| !endpoints.is_empty()),
    }
}

fn ports_of(slice: &EndpointSlice) -> Ports {
    let mut ports: Ports = slice
        .ports
        .iter()
        .flatten()
        .map(|port| {
            let text = |t: &Option<String>| t.clone().unwrap_or_default();
            (text(&port.name), port.port.unwrap_or(0), text(&port.protocol), port.app_protocol.clone())
        })
        .collect();
    ports.sort();
    ports
}

/// The Service's ports as this Pod has them; a named port that it has not is left out.
fn ports(service: &Service, pod: &Pod) -> Ports {
    let listed = service.spec.as_ref().and_then(|spec| spec.ports.as_ref());
    let mut ports: Ports = listed
        .into_iter()
        .flatten()
        .filter_map(|port| {
            let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
            let number = target_port(port, pod, &protocol)?;
            Some((port.name.clone().unwrap_or_default(), number, protocol, port.app_protocol.clone()))
        })
        .collect();
    ports.sort();
    ports
}

pub fn target_port(port: &ServicePort, pod: &Pod, protocol: &str) -> Option<i32> {
    match &port.target_port {
        None => Some(port.port),
        Some(IntOrString::Int(0)) => Some(port.port),
        Some(IntOrString::Int(number)) => Some(*number),
        Some(IntOrString::String(name)) => {
            let found = pod.template.ports.iter().find(|port| port.name == *name && port.protocol == protocol);
            found.map(|port| port.number)
        }
    }
}

fn endpoint(service: &Service, pod: &Pod, family: &str, node: Option<&Node>) -> Option<Endpoint> {
    let address = pod.addresses.iter().find(|ip| (family == "IPv6") == ip.contains(':'))?;
    let spec = service.spec.as_ref()?;
    let terminating = pod.deletion.is_some();
    let ready = spec.publish_not_ready_addresses == Some(true) || (pod.ready && !terminating);
    let zone = node.and_then(hints::zone).map(str::to_owned);
    let own_name = service.metadata.name.as_deref() == Some(&pod.template.subdomain);
    Some(Endpoint {
        addresses: vec![address.to_string()],
        conditions: Some(EndpointConditions {
            ready: Some(ready),
            serving: Some(pod.ready),
            terminating: Some(terminating),
        }),
        hostname: (own_name && !pod.hostname.is_empty()).then(|| pod.hostname.to_string()),
        node_name: (!pod.node.is_empty()).then(|| pod.node.to_string()),
        target_ref: Some(pod.target()),
        zone,
        ..Endpoint::default()
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    fn service() -> Service {
        serde_json::from_value(json!({
            "metadata": {"name": "web", "namespace": "ns", "uid": "s"},
            "spec": {"selector": {"app": "web"}, "clusterIP": "10.96.0.9", "ipFamilies": ["IPv4"],
                "ports": [{"name": "http", "port": 80, "targetPort": "http", "protocol": "TCP"}]},
        }))
        .unwrap()
    }

    fn pod(name: &str, ip: Option<&str>, ready: bool, port: i32) -> Arc<Pod> {
        let status = if ready { "True" } else { "False" };
        Arc::new(
            serde_json::from_value(json!({
                "metadata": {"name": name, "namespace": "ns", "uid": name},
                "spec": {"nodeName": "n1", "containers": [{"name": "c", "ports": [
                    {"name": "http", "containerPort": port, "protocol": "TCP"}]}]},
                "status": {"phase": "Running", "podIP": ip, "conditions": [{"type": "Ready", "status": status}]},
            }))
            .unwrap(),
        )
    }

    fn settle(pods: &[Arc<Pod>], existing: &[Arc<EndpointSlice>]) -> Plan {
        plan(&service(), pods, existing, node, None)
    }

    fn node(_name: &str) -> Option<Arc<Node>> {
        let node = json!({"metadata": {"labels": {"topology.kubernetes.io/zone": "a"}}});
        Some(Arc::new(serde_json::from_value(node).unwrap()))
    }

    fn counts(plan: &Plan) -> [usize; 3] {
        [plan.create.len(), plan.update.len(), plan.delete.len()]
    }

    fn stored(plan: Plan) -> Vec<Arc<EndpointSlice>> {
        let named = plan.create.into_iter().enumerate().map(|(i, mut slice)| {
            slice.metadata.name = Some(format!("web-{i}"));
            Arc::new(slice)
        });
        named.collect()
    }

    #[test]
    fn a_plan_applied_leaves_nothing_to_do() {
        let pods: Vec<_> = (0..250).map(|i| pod(&format!("p{i}"), Some(&format!("10.0.0.{i}")), true, 8080)).collect();
        let slices = stored(settle(&pods, &[]));
        assert_eq!(slices.len(), 3);
        let again = settle(&pods, &slices);
        assert!(again.create.is_empty() && again.update.is_empty() && again.delete.is_empty(), "{again:?}");
        let fewer = settle(&pods[1..], &slices);
        assert_eq!((fewer.create.len(), fewer.update.len(), fewer.delete.len()), (0, 1, 0));
    }

    #[test]
    fn readiness_and_named_ports() {
        let pods =
            [pod("a", Some("10.0.0.1"), true, 80), pod("b", Some("10.0.0.2"), false, 81), pod("c", None, true, 80)];
        let slices = stored(settle(&pods, &[]));
        assert_eq!(slices.len(), 2, "one for each resolved port");
        let ready: Vec<_> = slices
            .iter()
            .map(|s| s.endpoints.as_ref().unwrap()[0].conditions.as_ref().unwrap().ready.unwrap())
            .collect();
        assert_eq!(ready, [true, false]);
    }

    #[test]
    fn no_pods_leave_one_empty_slice() {
        let slices = stored(settle(&[], &[]));
        assert_eq!(slices.len(), 1);
        assert!(settle(&[], &slices).create.is_empty());
        let with_pods = settle(&[pod("a", Some("10.0.0.1"), true, 80)], &slices);
        assert_eq!(counts(&with_pods), [0, 1, 0], "a quota may allow no second slice");
        assert_eq!(with_pods.update[0].metadata.name, slices[0].metadata.name);
        assert_eq!(with_pods.update[0].endpoints.as_ref().unwrap().len(), 1);
    }

    #[test]
    fn a_terminating_service_updates_its_slices_but_creates_and_adopts_none() {
        let mut terminating = service();
        terminating.metadata.deletion_timestamp = serde_json::from_value(json!("2026-01-01T00:00:00Z")).unwrap();
        let owned = stored(settle(&[pod("a", Some("10.0.0.1"), true, 80)], &[]));
        let mut orphan = (*owned[0]).clone();
        orphan.metadata.owner_references = None;
        let pods = [pod("a", Some("10.0.0.1"), false, 80)];
        for (existing, expected) in [(owned, [0, 1, 0]), (vec![], [0; 3]), (vec![Arc::new(orphan)], [0; 3])] {
            assert_eq!(counts(&plan(&terminating, &pods, &existing, node, None)), expected);
        }
    }

    #[test]
    fn a_pod_on_a_missing_node_is_left_out_unless_unready_ones_are_published() {
        let (mut service, pods) = (service(), [pod("a", Some("10.0.0.1"), true, 80)]);
        let without = plan(&service, &pods, &[], |_| None, None);
        assert_eq!((&without.create[0].endpoints, without.warnings.len()), (&None, 1));
        service.spec.as_mut().unwrap().publish_not_ready_addresses = Some(true);
        assert!(plan(&service, &pods, &[], |_| None, None).create[0].endpoints.is_some());
    }

    #[test]
    fn the_headless_label_is_not_copied_from_the_service() {
        let mut service = service();
        service.labels_mut().insert(HEADLESS.to_owned(), String::new());
        assert!(!plan(&service, &[], &[], node, None).create[0].labels().contains_key(HEADLESS));
    }

    #[test]
    fn hints_follow_the_service_and_the_annotation_overrides_the_field() {
        let (mut nearby, pods) = (service(), [pod("a", Some("10.0.0.1"), true, 80)]);
        nearby.spec.as_mut().unwrap().traffic_distribution = Some("PreferSameZone".to_owned());
        let has_hints = |slice: &EndpointSlice| slice.endpoints.as_ref().unwrap()[0].hints.is_some();
        let slices = stored(plan(&nearby, &pods, &[], node, None));
        assert!(has_hints(&slices[0]));
        assert_eq!(counts(&plan(&nearby, &pods, &slices, node, None)), [0; 3]);
        assert!(!has_hints(&settle(&pods, &slices).update[0]));
        let auto = plan(&nearby, &pods, &slices, node, Some(&Err("no zones".to_owned())));
        assert!(!has_hints(&auto.update[0]));
        assert_eq!(auto.warnings[0].message, "no zones, addressType: IPv4");
    }
}
