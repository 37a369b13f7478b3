//! Pure: topology hints, which tell each node's proxy which endpoints to prefer. Only ready endpoints have them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use api::quantity::Quantity;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointHints, EndpointSlice, ForNode, ForZone};
use kube::ResourceExt as _;

/// The reason of the event that says that a Service with [`is_auto`] has hints.
pub const ENABLED: &str = "TopologyAwareHintsEnabled";
/// The reason of the event that says why it has none.
pub const DISABLED: &str = "TopologyAwareHintsDisabled";

const ZONE: &str = "topology.kubernetes.io/zone";
/// The first that is set decides, so the deprecated annotation wins.
const MODE_ANNOTATIONS: [&str; 2] =
    ["service.kubernetes.io/topology-aware-hints", "service.kubernetes.io/topology-mode"];
const SERVER_LABELS: [&str; 2] = [views::CONTROL_PLANE_LABEL, "node-role.kubernetes.io/master"];
/// The most traffic that an endpoint may be expected to get, as a multiple of an even share.
const MAX_LOAD: f64 = 1.2;

/// Each zone's share of the cluster's CPUs, which stands for its share of the traffic. Or why that is unknown.
pub type Shares = Result<BTreeMap<String, f64>, String>;

/// Whether a Service asks for endpoints in proportion to the zones' sizes. This overrides `trafficDistribution`.
pub fn is_auto(service: &Service) -> bool {
    let mode = MODE_ANNOTATIONS.iter().find_map(|key| service.annotations().get(*key));
    mode.is_some_and(|mode| mode == "Auto" || mode == "auto")
}

/// A node's zone. An empty label is none.
pub fn zone(node: &Node) -> Option<&str> {
    node.labels().get(ZONE).map(String::as_str).filter(|zone| !zone.is_empty())
}

/// What a node contributes to [`shares`].
#[derive(Debug, PartialEq, Eq)]
pub struct Capacity<'a> {
    zone: Option<&'a str>,
    millicores: i64,
}

/// `None` for a node that is not expected to send traffic.
///
/// Upstream leaves out all control-plane nodes. Ours usually run Pods too, so one counts if it has a zone and no taint
/// keeps Pods away.
pub fn capacity(node: &Node) -> Option<Capacity<'_>> {
    let is_server = SERVER_LABELS.iter().any(|label| node.labels().contains_key(*label));
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let is_left_out = is_server && (zone(node).is_none() || taints.any(|taint| taint.effect != "PreferNoSchedule"));
    if is_left_out || !client::nodes::is_ready(node) {
        return None;
    }
    let cpu = node.status.as_ref().and_then(|status| status.allocatable.as_ref()?.get("cpu"));
    let millicores = cpu.and_then(|text| Quantity::parse(&text.0).ok()).map_or(0, |cpu| cpu.milli_value());
    Some(Capacity { zone: zone(node), millicores })
}

/// The shares of at least two zones.
pub fn shares(nodes: &[Arc<Node>]) -> Shares {
    let mut zones: BTreeMap<String, f64> = BTreeMap::new();
    for node in nodes {
        let Some(Capacity { zone, millicores }) = capacity(node) else { continue };
        let lacks = |what: &str| format!("Insufficient Node information: node {} has no {what}", node.name_any());
        let zone = zone.ok_or_else(|| lacks(&format!("label {ZONE}")))?;
        if millicores <= 0 {
            return Err(lacks("allocatable CPU"));
        }
        *zones.entry(zone.to_owned()).or_default() += millicores as f64;
    }
    if zones.len() < 2 {
        return Err("Nodes are ready in fewer than two zones".to_owned());
    }
    let total: f64 = zones.values().sum();
    Ok(zones.into_iter().map(|(zone, millicores)| (zone, millicores / total)).collect())
}

fn is_ready(endpoint: &Endpoint) -> bool {
    endpoint.conditions.as_ref().is_some_and(|conditions| conditions.ready == Some(true))
}

/// Hints each endpoint for its own zone or node, as the Service's `trafficDistribution` asks.
pub fn prefer_nearby<'a>(service: &Service, endpoints: impl Iterator<Item = &'a mut Endpoint>) {
    let wants_node = match service.spec.as_ref().and_then(|spec| spec.traffic_distribution.as_deref()) {
        Some("PreferClose" | "PreferSameZone") => false,
        Some("PreferSameNode") => true,
        _ => return,
    };
    for endpoint in endpoints.filter(|endpoint| is_ready(endpoint)) {
        let hints = EndpointHints {
            for_zones: endpoint.zone.clone().map(|name| vec![ForZone { name }]),
            for_nodes: endpoint.node_name.clone().filter(|_| wants_node).map(|name| vec![ForNode { name }]),
        };
        endpoint.hints = (hints != EndpointHints::default()).then_some(hints);
    }
}

/// Divides the endpoints of one IP family among the zones. An endpoint serves its own zone unless another lacks some.
/// One that `existing` already lends to a zone is preferred for that, so that clients keep their endpoints.
///
/// # Errors
/// Why hints would be unsafe. The endpoints then get none.
pub fn allocate<'a>(
    shares: &Shares,
    endpoints: impl Iterator<Item = &'a mut Endpoint>,
    existing: &[Arc<EndpointSlice>],
) -> Result<(), String> {
    let shares = shares.as_ref().map_err(Clone::clone)?;
    let ready: Vec<&mut Endpoint> = endpoints.filter(|endpoint| is_ready(endpoint)).collect();
    let homes: Option<Vec<&str>> = ready.iter().map(|endpoint| endpoint.zone.as_deref()).collect();
    let homes = homes.ok_or("One or more endpoints do not have a zone specified")?;
    let mut loans = Loans::between(shares, &homes)?;

    let previous = hinted_zones(existing);
    let kept = ready.iter().zip(&homes).map(|(endpoint, home)| {
        let zone = *previous.get(endpoint.addresses.as_slice())?;
        loans.take(home, zone).then_some(zone)
    });
    let kept: Vec<Option<&str>> = kept.collect();
    let zones = kept.into_iter().zip(&homes).map(|(kept, home)| {
        let zone = kept.or_else(|| shares.keys().map(String::as_str).find(|zone| loans.take(home, zone)));
        zone.unwrap_or(home).to_owned()
    });
    let zones: Vec<String> = zones.collect();
    for (endpoint, name) in ready.into_iter().zip(zones) {
        endpoint.hints = Some(EndpointHints { for_zones: Some(vec![ForZone { name }]), for_nodes: None });
    }
    Ok(())
}

/// The zone that each endpoint is hinted for, by its addresses.
fn hinted_zones(slices: &[Arc<EndpointSlice>]) -> HashMap<&[String], &str> {
    let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let hinted = endpoints.filter_map(|endpoint| {
        let zone = endpoint.hints.as_ref()?.for_zones.as_ref()?.first()?;
        Some((endpoint.addresses.as_slice(), zone.name.as_str()))
    });
    hinted.collect()
}

/// How many endpoints each zone still has to lend. The number is negative for a zone that borrows.
struct Loans(BTreeMap<String, i32>);

impl Loans {
    /// `homes` has the zone of each ready endpoint.
    fn between(shares: &BTreeMap<String, f64>, homes: &[&str]) -> Result<Self, String> {
        let counts = format!("{} endpoints, {} zones", homes.len(), shares.len());
        if homes.len() < shares.len() {
            return Err(format!("Insufficient number of endpoints ({counts})"));
        }
        let total = homes.len() as f64;
        let minimum = |share: &f64| (share * total * (1.0 / MAX_LOAD)).ceil();
        if shares.values().map(minimum).sum::<f64>() > total {
            return Err(format!("The endpoints cannot be divided among the zones without overloading some ({counts})"));
        }
        let surplus = |(zone, share): (&String, &f64)| {
            homes.iter().filter(|home| **home == zone.as_str()).count() as f64 - (share * total).max(minimum(share))
        };
        let mut surpluses: Vec<f64> = shares.iter().map(surplus).collect();
        let mut loans = vec![0; shares.len()];
        loop {
            let by_surplus = |a: &usize, b: &usize| surpluses[*a].total_cmp(&surpluses[*b]);
            let (richest, poorest) = ((0..shares.len()).max_by(by_surplus), (0..shares.len()).min_by(by_surplus));
            let Some((lender, borrower)) = richest.zip(poorest) else { break };
            let (spare, lacking) = (surpluses[lender], -surpluses[borrower]);
            // A loan must bring both zones closer to their share, and be a whole endpoint for one of them.
            if spare.min(lacking) < 0.5 || spare.max(lacking) < 1.0 {
                break;
            }
            for (zone, lent) in [(lender, 1), (borrower, -1)] {
                surpluses[zone] -= f64::from(lent);
                loans[zone] += lent;
            }
        }
        Ok(Self(shares.keys().cloned().zip(loans).collect()))
    }

    /// Uses up one loan between two zones. Returns whether there was one.
    fn take(&mut self, lender: &str, borrower: &str) -> bool {
        let left = |zone: &str| self.0.get(zone).copied().unwrap_or(0);
        let is_open = left(lender) > 0 && left(borrower) < 0;
        if is_open {
            self.0.entry(lender.to_owned()).and_modify(|left| *left -= 1);
            self.0.entry(borrower.to_owned()).and_modify(|left| *left += 1);
        }
        is_open
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    /// An endpoint for each letter, which is its zone. A capital is not ready, and `-` has no zone.
    fn endpoints(zones: &str) -> Vec<Endpoint> {
        let endpoint = |(index, zone): (usize, char)| {
            json!({"addresses": [format!("10.0.0.{index}")], "conditions": {"ready": !zone.is_uppercase()},
                "nodeName": "n", "zone": (zone != '-').then(|| zone.to_lowercase().to_string())})
        };
        serde_json::from_value(zones.chars().enumerate().map(endpoint).collect()).unwrap()
    }

    /// The hinted zone of each endpoint, or `.`.
    fn hinted(endpoints: &[Endpoint]) -> String {
        let zone = |endpoint: &Endpoint| Some(endpoint.hints.clone()?.for_zones?.remove(0).name);
        endpoints.iter().map(|endpoint| zone(endpoint).unwrap_or_else(|| ".".to_owned())).collect()
    }

    fn node(zone: &str, cpu: u32) -> Value {
        json!({"metadata": {"name": "n", "labels": {ZONE: zone}},
            "status": {"allocatable": {"cpu": cpu.to_string()}, "conditions": [{"type": "Ready", "status": "True"}]}})
    }

    fn shares_of(nodes: impl IntoIterator<Item = Value>) -> Shares {
        shares(&nodes.into_iter().map(|node| Arc::new(serde_json::from_value(node).unwrap())).collect::<Vec<_>>())
    }

    fn zones(cpus: &[u32]) -> Shares {
        shares_of(["a", "b", "c"].into_iter().zip(cpus).map(|(zone, cpu)| node(zone, *cpu)))
    }

    #[test]
    fn the_deprecated_annotation_decides_if_it_is_set() {
        let [old, new] = MODE_ANNOTATIONS;
        for (annotations, expected) in [
            (json!({new: "Auto"}), true),
            (json!({old: "auto"}), true),
            (json!({old: "Disabled", new: "Auto"}), false),
            (json!({new: "example.com/other"}), false),
            (json!({}), false),
        ] {
            let service = serde_json::from_value(json!({"metadata": {"annotations": annotations}})).unwrap();
            assert_eq!(is_auto(&service), expected, "{annotations}");
        }
    }

    #[test]
    fn traffic_distribution_hints_ready_endpoints_for_their_own_place() {
        for (distribution, zones, with_node) in [
            (Some("PreferClose"), "ab..", 0),
            (Some("PreferSameZone"), "ab..", 0),
            (Some("PreferSameNode"), "ab..", 3),
            (None, "....", 0),
        ] {
            let service = serde_json::from_value(json!({"spec": {"trafficDistribution": distribution}})).unwrap();
            let mut all = endpoints("ab-A");
            prefer_nearby(&service, all.iter_mut());
            assert_eq!(hinted(&all), zones, "{distribution:?}");
            assert_eq!(all.iter().filter_map(|it| it.hints.as_ref()?.for_nodes.as_ref()).count(), with_node);
            assert_eq!(all[2].hints.is_some(), with_node > 0, "empty hints are left out");
        }
    }

    #[test]
    fn zones_get_endpoints_in_proportion_to_their_cpus() {
        let cases: [(&[u32], &str, Result<&str, &str>); 11] = [
            (&[1, 1], "abA", Ok("ab.")),
            (&[1, 1], "aaaa", Ok("bbaa")),
            (&[1, 1], "aaabb", Err("overloading")),
            (&[1, 1], "aaaabbb", Ok("aaaabbb")),
            (&[3, 1], "aabb", Ok("aaab")),
            (&[1, 1, 1], "aaaaaa", Ok("bbccaa")),
            (&[1, 1, 1], "abcc", Err("overloading")),
            (&[1, 1], "abc", Err("overloading")),
            (&[1, 1], "aB", Err("(1 endpoints, 2 zones)")),
            (&[1, 1], "ab--", Err("do not have a zone")),
            (&[1], "aa", Err("fewer than two zones")),
        ];
        for (cpus, homes, expected) in cases {
            let mut all = endpoints(homes);
            let result = allocate(&zones(cpus), all.iter_mut(), &[]);
            match expected {
                Ok(zones) => assert_eq!((result, hinted(&all).as_str()), (Ok(()), zones), "{cpus:?} {homes}"),
                Err(why) => {
                    assert!(result.unwrap_err().contains(why), "{cpus:?} {homes}");
                    assert!(all.iter().all(|endpoint| endpoint.hints.is_none()));
                }
            }
        }
    }

    #[test]
    fn a_lent_endpoint_stays_with_its_zone_while_that_needs_it() {
        let mut before = endpoints("AAaa");
        allocate(&zones(&[1, 1]), before.iter_mut(), &[]).unwrap();
        assert_eq!(hinted(&before), "..ba");
        let existing = [Arc::new(EndpointSlice { endpoints: Some(before), ..EndpointSlice::default() })];
        for (homes, expected) in [("aaaa", "baba"), ("bbaa", "bbaa")] {
            let mut after = endpoints(homes);
            allocate(&zones(&[1, 1]), after.iter_mut(), &existing).unwrap();
            assert_eq!(hinted(&after), expected);
        }
    }

    #[test]
    fn only_nodes_that_run_pods_count() {
        let server = |zone: &str, taints: Value| {
            let mut node = node(zone, 1);
            node["metadata"]["labels"][views::CONTROL_PLANE_LABEL] = json!("true");
            node["spec"] = json!({"taints": taints});
            node
        };
        let mut down = node("", 1);
        down["status"]["conditions"][0]["status"] = json!("Unknown");
        for (third, expected) in [
            (node("c", 1), Some(3)),
            (server("c", json!([])), Some(3)),
            (server("c", json!([{"key": "k", "effect": "NoSchedule"}])), Some(2)),
            (server("", json!([])), Some(2)),
            (down, Some(2)),
            (node("", 1), None),
            (node("c", 0), None),
        ] {
            let found = shares_of([node("a", 1), node("b", 1), third.clone()]);
            assert_eq!(found.ok().map(|zones| zones.len()), expected, "{third}");
        }
    }
}
