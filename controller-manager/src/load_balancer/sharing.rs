//! Which Services may have the same address from the range, by the rules of MetalLB's `allow-shared-ip`; pure.

use std::collections::BTreeMap;
use std::net::IpAddr;

use client::informer::key_of;
use client::load_balancer::is_granted;
use k8s_openapi::api::core::v1::Service;

use super::plan::{self, Range};
use super::ports::{self, Port};
use super::request;

const ANNOTATION: &str = "allow-shared-ip";

fn sharing_key(service: &Service) -> Option<&str> {
    request::annotation(service, ANNOTATION)
}

/// The Pods that decide which nodes may announce the address. `None` if any node may.
fn local_pods(service: &Service) -> Option<impl PartialEq> {
    let spec = service.spec.as_ref().filter(|spec| spec.external_traffic_policy.as_deref() == Some("Local"))?;
    // Without a selector, it has endpoints of its own.
    Some((&service.metadata.namespace, spec.selector.as_ref().ok_or(&service.metadata.name)))
}

/// Why two Services cannot have one address.
fn obstacle(service: &Service, other: &Service) -> Option<String> {
    if sharing_key(service).is_none() || sharing_key(service) != sharing_key(other) {
        return Some(format!("they need the same value in the annotation metallb.io/{ANNOTATION}"));
    }
    if let Some(port) = ports::of(service).map(Port::of).find(|port| ports::of(other).any(|it| Port::of(it) == *port)) {
        return Some(format!("both have {port}"));
    }
    (local_pods(service) != local_pods(other))
        .then(|| "they need externalTrafficPolicy Cluster, or both Local and the same selector".to_owned())
}

/// Whether a Service's status lists a port at an address.
fn has_port(service: &Service, ip: IpAddr, port: Port<'_>) -> bool {
    let mut at_address = plan::entries(service).iter().filter(|entry| entry.ip == Some(ip.to_string()));
    at_address.any(|entry| is_granted(entry, port.protocol, port.number))
}

struct Holder<'a> {
    service: &'a Service,
    /// Whether this pass has given it the address. Otherwise only its status shows it.
    is_confirmed: bool,
}

/// The Services on each address, during one pass.
pub struct Holders<'a>(BTreeMap<IpAddr, Vec<Holder<'a>>>);

impl<'a> Holders<'a> {
    pub fn new(services: &[&'a Service]) -> Self {
        let mut holders = Self(BTreeMap::new());
        for service in services {
            for ip in plan::current(service) {
                holders.0.entry(ip).or_default().push(Holder { service, is_confirmed: false });
            }
        }
        holders
    }

    pub fn confirm(&mut self, service: &'a Service, ip: IpAddr) {
        self.0.entry(ip).or_default().push(Holder { service, is_confirmed: true });
    }

    fn others(&self, service: &Service, ip: IpAddr) -> impl Iterator<Item = &Holder<'a>> {
        self.0.get(&ip).into_iter().flatten().filter(move |holder| !std::ptr::eq(holder.service, service))
    }

    /// Whether a Service keeps its address. Of two that no longer fit, the one that added the other's port leaves, or
    /// else the one that is asked later.
    pub fn may_keep(&self, service: &Service, ip: IpAddr) -> bool {
        self.others(service, ip).all(|Holder { service: other, is_confirmed }| {
            let is_others = |port: Port<'_>| {
                !has_port(service, ip, port)
                    && has_port(other, ip, port)
                    && ports::of(other).any(|it| Port::of(it) == port)
            };
            if *is_confirmed {
                obstacle(service, other).is_none()
            } else {
                !ports::of(service).map(Port::of).any(is_others)
            }
        })
    }

    /// Whether other Services have the address, and this one fits in with all of them.
    pub fn may_join(&self, service: &Service, ip: IpAddr) -> bool {
        self.others(service, ip).next().is_some()
            && self.others(service, ip).all(|it| obstacle(service, it.service).is_none())
    }

    /// The first address that a Service can join.
    pub fn find(&self, service: &Service, range: Range) -> Option<IpAddr> {
        sharing_key(service)?;
        self.0.keys().copied().find(|ip| range.contains(*ip) && self.may_join(service, *ip))
    }

    /// Why a Service that allows sharing did not get an address.
    pub fn refusal(&self, service: &Service, ip: IpAddr) -> Option<String> {
        sharing_key(service)?;
        self.others(service, ip).find_map(|Holder { service: other, .. }| {
            Some(format!("it cannot share {ip} with Service {}: {}", key_of(*other), obstacle(service, other)?))
        })
    }
}
