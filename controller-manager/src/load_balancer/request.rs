//! What a Service asks for in `loadBalancerIP` and in MetalLB's annotations, and which of that has no effect; pure.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;

use super::grants::Grant;

/// The current spelling comes first.
const PREFIXES: [&str; 2] = ["metallb.io/", "metallb.universe.tf/"];
const ADDRESSES: &str = "loadBalancerIPs";
/// One for each family.
const MAX_ADDRESSES: usize = 2;

/// The value of one of MetalLB's annotations, in either spelling. An empty one counts as absent.
pub fn annotation<'a>(service: &'a Service, name: &str) -> Option<&'a str> {
    let annotations = service.metadata.annotations.as_ref()?;
    let value = PREFIXES.iter().find_map(|prefix| annotations.get(&format!("{prefix}{name}")))?;
    Some(value.as_str()).filter(|value| !value.is_empty())
}

fn field(service: &Service) -> Option<&str> {
    service.spec.as_ref()?.load_balancer_ip.as_deref().filter(|text| !text.is_empty())
}

/// The addresses in the annotation, or `None` if it is invalid.
fn listed(service: &Service) -> Option<Vec<IpAddr>> {
    let items = annotation(service, ADDRESSES).into_iter().flat_map(|list| list.split(','));
    let addresses: Option<Vec<IpAddr>> = items.map(|item| item.trim().parse().ok()).collect();
    addresses.filter(|addresses| addresses.len() <= MAX_ADDRESSES)
}

/// The address that a Service asks for among those that match. The field wins over the annotation.
pub fn address_among(service: &Service, matches: impl Fn(&IpAddr) -> bool) -> Option<IpAddr> {
    let in_field = field(service).and_then(|text| text.parse().ok());
    in_field.into_iter().chain(listed(service).into_iter().flatten()).find(matches)
}

/// A warning if MetalLB has also given the Service an address. The annotation outlives MetalLB and is copied with the
/// manifest, so it is no reason to leave the Service alone.
pub fn other_controller(service: &Service) -> Option<&'static str> {
    annotation(service, "ip-allocated-from-pool").map(|_| {
        "MetalLB has also assigned an address, and the two load balancers overwrite each other while both run; \
         hint: start the servers with --disable load-balancer, or if MetalLB is gone, remove its annotation \
         ip-allocated-from-pool"
    })
}

/// What a Service that got its addresses has asked for in vain.
pub fn ignored(grant: &Grant<'_>) -> Option<String> {
    let service = grant.service;
    let is_missing = |ip: &IpAddr| grant.entries.iter().all(|entry| entry.ip != Some(ip.to_string()));
    let why = if grant.is_from_range {
        "a Service gets one address for each of its families that has a range, and loadBalancerIP comes first"
    } else {
        "the Service has the nodes' addresses; hint: start the servers with --load-balancer-range"
    };
    let mut parts = Vec::new();
    match field(service).map(str::parse) {
        Some(Ok(ip)) if is_missing(&ip) => parts.push(format!("loadBalancerIP {ip} is ignored: {why}")),
        Some(Err(_)) => parts.push("loadBalancerIP is ignored: expected an IP address".to_owned()),
        _ => {}
    }
    let name = format!("{}{ADDRESSES}", PREFIXES[0]);
    match listed(service) {
        Some(all) => {
            parts.extend(all.into_iter().find(is_missing).map(|ip| format!("{ip} in {name} is ignored: {why}")))
        }
        None => parts.push(format!("{name} is ignored: expected one or two IP addresses, separated by a comma")),
    }
    if annotation(service, "address-pool").is_some() {
        parts.push(format!("{}address-pool is ignored: the only pool is --load-balancer-range", PREFIXES[0]));
    }
    (!parts.is_empty()).then(|| parts.join(". "))
}
