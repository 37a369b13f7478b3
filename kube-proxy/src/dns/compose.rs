//! Resolves the names of Compose services as Docker's resolver does. Pure.
//!
//! A name may have `_` or `.`, and is hidden from the project's Pods that share no network with its service. One
//! without a dot also resolves for them without a search domain.

use std::net::IpAddr;

use semantics::compose::{Names, service_name};

use super::records::{Endpoint, Records};
use super::zone::{Answer, Data};
use crate::model::Name;

/// `None` unless the name is a Compose service's. `labels` are in lower case.
pub fn lookup(records: &Records, domain: &str, labels: &[&str], client: Option<IpAddr>) -> Option<Answer> {
    if !records.has_compose_names() {
        return None;
    }
    let names_of = |service: &Name| records.service(service)?.compose.as_deref();
    let member = client.and_then(|address| {
        let services = records.with_endpoint_ip(address);
        let mut all = services.filter_map(|(service, _)| Some((service.namespace.as_str(), names_of(service)?)));
        let first = all.next()?;
        // An EndpointSlice can list any address, so one that two namespaces list belongs to neither.
        all.all(|other| other.0 == first.0).then_some(first)
    });
    let zone: Vec<&str> = domain.split('.').collect();
    let (namespace, spelling) = match labels.strip_suffix(zone.as_slice()) {
        Some([own @ .., namespace, "svc"]) if !own.is_empty() => (*namespace, own.join(".")),
        // With a dot, a Service that lists another namespace's Pod could capture its queries for public names.
        None if labels.len() == 1 => (member?.0, labels.join(".")),
        _ => return None,
    };
    let find = |name: String| {
        let service = Name::new(namespace, name);
        let names = names_of(&service)?;
        (service.name == spelling || names.spellings.contains(&spelling)).then_some((service, names))
    };
    let (service, names) = find(spelling.clone()).or_else(|| find(service_name(&spelling)))?;
    match member.filter(|(own, client)| *own == namespace && client.project == names.project) {
        Some((_, client)) if share_a_network(client, names) => Some(addresses(records, &service)),
        // A name with a dot may be a public one too.
        _ if spelling.contains('.') => None,
        Some(_) => Some(Answer::Missing),
        None => Some(addresses(records, &service)),
    }
}

fn share_a_network(first: &Names, second: &Names) -> bool {
    first.networks.iter().any(|network| second.networks.binary_search(network).is_ok())
}

/// Docker resolves a container whatever its health. During a rolling update, only the Pods that serve should count.
fn addresses(records: &Records, service: &Name) -> Answer {
    let all = || records.slices(service).flat_map(|slice| &slice.endpoints);
    let down = records.down.for_service(all().map(|endpoint| endpoint.ip));
    let up: Vec<&Endpoint> = all().filter(|endpoint| !down.excludes(endpoint.ip)).collect();
    let Some(best) = up.iter().map(|endpoint| endpoint.state).min() else { return Answer::Missing };
    let mut addresses: Vec<IpAddr> = up.iter().filter(|it| it.state == best).map(|it| it.ip).collect();
    addresses.sort_unstable();
    addresses.dedup();
    let records = addresses.into_iter().map(Data::Address).collect();
    Answer::Exists { records, additional: Vec::new(), volatile: true }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use k8s_openapi::api::core::v1 as core;
    use k8s_openapi::api::discovery::v1 as discovery;
    use semantics::compose::NAMES_ANNOTATION;
    use serde_json::json;

    use super::*;
    use crate::dns::records::{Service, Slice};

    /// Each Pod is the last byte of its address, and whether it is healthy.
    fn add(records: &mut Records, name: &str, networks: &[&str], spellings: &[&str], pods: &[(u8, bool)]) {
        let names = json!({"project": "shop", "networks": networks, "spellings": spellings}).to_string();
        let metadata = json!({"name": name, "namespace": "ns", "annotations": {NAMES_ANNOTATION: names},
            "labels": {"kubernetes.io/service-name": name}});
        let service = json!({"metadata": metadata, "spec": {"clusterIP": "None"}});
        let service: core::Service = serde_json::from_value(service).unwrap();
        records.set_service(Name::of(&service), Service::from_api(&service));
        let endpoint = |(last, serving): &(u8, bool)| {
            let conditions = json!({"ready": true, "serving": serving});
            json!({"addresses": [format!("10.0.0.{last}")], "conditions": conditions})
        };
        let endpoints: Vec<_> = pods.iter().map(endpoint).collect();
        let slice = json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints});
        let slice: discovery::EndpointSlice = serde_json::from_value(slice).unwrap();
        records.set_slice(Name::of(&slice), Slice::from_api(&slice));
    }

    #[test]
    fn names_resolve_as_under_docker() {
        let mut records = Records::default();
        add(&mut records, "proxy", &["front"], &[], &[(1, true)]);
        add(&mut records, "app", &["front", "back"], &[], &[(2, true), (3, false)]);
        add(&mut records, "my-db", &["back"], &["my_db", "my.db"], &[(4, false)]);
        for (client, name, expected) in [
            (1, "app", "10.0.0.2"),
            (2, "my_db", "10.0.0.4"),
            (2, "my.db.ns.svc.cluster.local", "10.0.0.4"),
            (1, "my_db.ns.svc.cluster.local", "missing"),
            (9, "my_db.ns.svc.cluster.local", "10.0.0.4"),
            (9, "my.db.ns.svc.cluster.local", "other"),
            (9, "app", "other"),
            (2, "my__db", "other"),
            (2, "my.db", "other"),
            (2, "example.com", "other"),
        ] {
            let labels: Vec<&str> = name.split('.').collect();
            let shown = match lookup(&records, "cluster.local", &labels, Some(IpAddr::from([10, 0, 0, client]))) {
                Some(Answer::Exists { records, .. }) => match records[..] {
                    [Data::Address(address)] => address.to_string(),
                    _ => format!("{records:?}"),
                },
                Some(_) => "missing".to_owned(),
                None => "other".to_owned(),
            };
            assert_eq!(shown, expected, "{client} asks for {name}");
        }
    }
}
