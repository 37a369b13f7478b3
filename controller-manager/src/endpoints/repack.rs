//! Pure: the canonical form of the subsets of an Endpoints object.

use std::collections::{BTreeMap, HashMap};

use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset};

/// Pods on the host network share an IP address, so the UID tells them apart.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Identity<'a> {
    ip: &'a str,
    uid: Option<&'a str>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Port<'a> {
    name: Option<&'a str>,
    number: i32,
    protocol: Option<&'a str>,
    app_protocol: Option<&'a str>,
}

impl<'a> Port<'a> {
    fn of(port: &'a EndpointPort) -> Self {
        let (protocol, app_protocol) = (port.protocol.as_deref(), port.app_protocol.as_deref());
        Self { name: port.name.as_deref(), number: port.port, protocol, app_protocol }
    }

    fn into_api(self) -> EndpointPort {
        EndpointPort {
            name: self.name.map(str::to_owned),
            port: self.number,
            protocol: self.protocol.map(str::to_owned),
            app_protocol: self.app_protocol.map(str::to_owned),
        }
    }
}

/// The addresses that offer a port, and whether each is ready.
type Members<'a> = BTreeMap<Identity<'a>, bool>;

/// Lists each port once, with all addresses that offer it. Ports with the same addresses share a subset. An address
/// that is listed as both ready and not ready is not ready. The result is sorted.
pub fn repack(subsets: &[EndpointSubset]) -> Vec<EndpointSubset> {
    let mut addresses: HashMap<Identity<'_>, &EndpointAddress> = HashMap::new();
    // `None` stands for a subset without ports, which a headless Service may have.
    let mut by_port: BTreeMap<Option<Port<'_>>, Members<'_>> = BTreeMap::new();
    for subset in subsets {
        let ports = subset.ports.as_deref().unwrap_or_default();
        let ready = subset.addresses.iter().flatten().map(|address| (address, true));
        let unready = subset.not_ready_addresses.iter().flatten().map(|address| (address, false));
        for (address, is_ready) in ready.chain(unready) {
            let uid = address.target_ref.as_ref().and_then(|target| target.uid.as_deref());
            let identity = Identity { ip: &address.ip, uid };
            addresses.entry(identity).or_insert(address);
            for port in ports.iter().map(|port| Some(Port::of(port))).chain(ports.is_empty().then_some(None)) {
                *by_port.entry(port).or_default().entry(identity).or_insert(true) &= is_ready;
            }
        }
    }
    let mut by_members: BTreeMap<Members<'_>, Vec<Port<'_>>> = BTreeMap::new();
    for (port, members) in by_port {
        by_members.entry(members).or_default().extend(port);
    }
    // No port is in two subsets, so these keys are distinct.
    let sorted: BTreeMap<_, _> = by_members.into_iter().map(|(members, ports)| (ports, members)).collect();
    let subsets = sorted.into_iter().map(|(ports, members)| {
        let list = |is_ready: bool| {
            let listed = members.iter().filter(|(_, ready)| **ready == is_ready);
            non_empty(listed.filter_map(|(identity, _)| addresses.get(identity).copied().cloned()).collect())
        };
        let ports = non_empty(ports.into_iter().map(Port::into_api).collect());
        EndpointSubset { addresses: list(true), not_ready_addresses: list(false), ports }
    });
    subsets.collect()
}

fn non_empty<T>(list: Vec<T>) -> Option<Vec<T>> {
    (!list.is_empty()).then_some(list)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    /// Parses `READY/UNREADY:PORTS`, in which each digit is an address or a port.
    fn parse(text: &str) -> Vec<EndpointSubset> {
        let addresses = |digits: &str| non_empty(digits.chars().map(|it| json!({"ip": format!("::{it}")})).collect());
        let subset = |text: &str| {
            let parts: Vec<&str> = text.split(['/', ':']).collect();
            let ports = non_empty(parts[2].chars().map(|it| json!({"port": it.to_digit(10)})).collect());
            json!({"addresses": addresses(parts[0]), "notReadyAddresses": addresses(parts[1]), "ports": ports})
        };
        serde_json::from_value(text.split_whitespace().map(subset).collect()).unwrap()
    }

    #[test]
    fn each_port_is_listed_once() {
        for (subsets, expected) in [
            ("2/:8 1/3:8", "12/3:8"),
            ("1/:9 1/:8", "1/:89"),
            ("1/:79 2/:89", "1/:7 2/:8 12/:9"),
            ("11/:8 /1:8", "/1:8"),
            ("1/:8 /1:9", "1/:8 /1:9"),
            ("1/: 2/:", "12/:"),
            ("/:8", ""),
        ] {
            assert_eq!(repack(&parse(subsets)), parse(expected), "{subsets}");
        }
    }
}
