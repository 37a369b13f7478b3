//! Resolves the Service of a webhook or an extension API server to its Pods' addresses, from the watch cache.
//!
//! Connecting to a Pod directly needs no Service rules on this machine, and lets the client fail over between Pods.

use std::sync::{Arc, Weak};

use api::{Object, object};
use apiserver_webhook::{Endpoint, Resolver, ServiceRef};
use views::ServiceType;
use views::core::v1::{Service, ServicePort};
use views::discovery::v1::EndpointSlice;

use crate::cache::{Cached, ResourceCache};
use crate::server::Shared;

const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

/// A resolver that reads the server's caches. It holds no strong reference to them.
pub fn resolver(server: &Shared) -> Arc<dyn Resolver> {
    let rows = server.rows.load();
    let cache = |group, plural| rows.find(group, "v1", plural).map_or_else(Weak::new, |row| Arc::downgrade(&row.cache));
    Arc::new(CacheResolver { services: cache("", "services"), slices: cache("discovery.k8s.io", "endpointslices") })
}

struct CacheResolver {
    services: Weak<ResourceCache>,
    slices: Weak<ResourceCache>,
}

impl Resolver for CacheResolver {
    fn resolve(&self, wanted: &ServiceRef) -> Result<Vec<Endpoint>, String> {
        let (namespace, name) = (&wanted.namespace, &wanted.name);
        let service = self.services.upgrade().and_then(|cache| cache.get(&format!("{namespace}/{name}")));
        let service = service.ok_or_else(|| format!("service {name:?} not found"))?;
        let service = service.decoded().map_err(|error| format!("cannot decode service {name:?}: {error}"))?;
        let snapshot = self.slices.upgrade().map(|cache| cache.snapshot(0));
        let is_of_service = |slice: &&Arc<Cached>| slice.facts.label(SERVICE_NAME_LABEL) == Some(name);
        let slices = snapshot.iter().flat_map(|snapshot| snapshot.range(namespace, "")).filter(is_of_service);
        let slices: Vec<&Object> = slices.filter_map(|slice| slice.decoded().ok()).map(|slice| &**slice).collect();
        endpoints(service, wanted.port, &slices)
    }
}

/// The ready endpoints of the Service's primary address family, or else of any. If none is ready, the terminating ones
/// that still serve, as for traffic to the cluster IP.
fn endpoints(service: &Object, port: u16, slices: &[&Object]) -> Result<Vec<Endpoint>, String> {
    let name = object::name(service);
    let spec = Service::of_map(service).spec();
    if spec.type_() == Some(ServiceType::ExternalName) {
        return Ok(vec![Endpoint { host: spec.external_name().to_owned(), port }]);
    }
    let is_wanted =
        |entry: &ServicePort<'_>| entry.port() == Some(port.into()) && matches!(entry.protocol(), "" | "TCP");
    let service_port = spec.ports().iter().find(is_wanted);
    let service_port = service_port.ok_or_else(|| format!("no service port {port} found for service {name:?}"))?;
    let port_name = service_port.name();
    let primary_family = spec.ip_families().first();

    let mut found = Vec::new();
    for slice in slices.iter().copied().map(EndpointSlice::of_map) {
        let named = slice.ports().iter().find(|port| port.name() == port_name);
        let Some(port) = named.and_then(|port| u16::try_from(port.port()?).ok()) else { continue };
        let is_secondary = primary_family.is_some_and(|family| family != slice.address_type());
        for endpoint in slice.endpoints() {
            let conditions = endpoint.conditions();
            let is_ready = conditions.ready() != Some(false);
            let is_draining = conditions.serving() == Some(true) && conditions.terminating() == Some(true);
            if let Some(address) = endpoint.addresses().first().filter(|_| is_ready || is_draining) {
                found.push(((!is_ready, is_secondary), Endpoint { host: address.to_owned(), port }));
            }
        }
    }
    found.sort();
    found.dedup();
    let best = found.first().ok_or_else(|| format!("no endpoints available for service {name:?}"))?.0;
    Ok(found.into_iter().take_while(|(rank, _)| *rank == best).map(|(_, endpoint)| endpoint).collect())
}

#[cfg(test)]
mod tests {
    use json::{Value, json};

    use super::*;

    fn resolved(spec: &Value, port: u16, slices: &[Value]) -> String {
        let service = json!({"metadata": {"name": "hook"}, "spec": spec}).as_object().cloned().unwrap_or_default();
        let slices: Vec<&Object> = slices.iter().filter_map(Value::as_object).collect();
        let text = |found: Vec<Endpoint>| found.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        endpoints(&service, port, &slices).map_or_else(|error| error, text)
    }

    fn slice(address: &str, conditions: &Value) -> Value {
        json!({
            "addressType": if address.contains(':') { "IPv6" } else { "IPv4" },
            "ports": [{"name": "metrics", "port": 8080}, {"name": "https", "port": 9443}],
            "endpoints": [{"addresses": [address], "conditions": conditions}],
        })
    }

    #[test]
    fn picks_the_best_endpoints_of_the_named_port() {
        let spec = json!({"ipFamilies": ["IPv4", "IPv6"], "ports": [{"name": "https", "port": 443}]});
        let (ready, unknown) = (slice("10.0.0.1", &json!({"ready": true})), slice("10.0.0.2", &json!({})));
        let unready = slice("10.0.0.3", &json!({"ready": false}));
        let draining = slice("10.0.0.4", &json!({"ready": false, "serving": true, "terminating": true}));
        let v6 = slice("fd00::1", &json!({"ready": true}));
        let all = [v6.clone(), draining.clone(), unready.clone(), unknown, ready.clone(), ready];
        assert_eq!(resolved(&spec, 443, &all), "10.0.0.1:9443 10.0.0.2:9443");
        assert_eq!(resolved(&spec, 443, &[v6, draining.clone()]), "[fd00::1]:9443");
        assert_eq!(resolved(&spec, 443, &[unready.clone(), draining]), "10.0.0.4:9443");
        assert_eq!(resolved(&spec, 443, &[unready]), r#"no endpoints available for service "hook""#);
        assert_eq!(resolved(&spec, 444, &all), r#"no service port 444 found for service "hook""#);
    }

    #[test]
    fn an_external_name_keeps_the_port() {
        let spec = json!({"type": "ExternalName", "externalName": "hook.example.com"});
        assert_eq!(resolved(&spec, 8443, &[]), "hook.example.com:8443");
    }
}
