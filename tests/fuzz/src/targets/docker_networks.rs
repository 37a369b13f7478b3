//! The Docker API's request to create a network, and containers' DNS queries.

use super::{JSON, Target, seen};

pub const TARGETS: &[Target] = &[
    Target { name: "docker-network", words: JSON, inputs: 1000, corpus: requests, run: plan },
    Target { name: "docker-dns", words: &[], inputs: 2000, corpus: queries, run: resolve },
];

fn requests() -> Vec<Vec<u8>> {
    let request = r#"{"Name":"net","Driver":"bridge","Options":{"com.docker.network.driver.mtu":"1400"},
        "IPAM":{"Config":[{"Subnet":"10.1.0.0/24","IPRange":"10.1.0.8/29","Gateway":"10.1.0.1",
        "AuxiliaryAddresses":{"a":"10.1.0.9"}}]},"MacAddress":"02:00:00:00:00:01",
        "IPAMConfig":{"IPv4Address":"10.1.0.7"}}"#;
    vec![request.into()]
}

fn plan(input: &[u8]) {
    seen(docker::plan_network(input));
}

/// A query for an address, and one for the name of 10.0.0.2.
fn queries() -> Vec<Vec<u8>> {
    let query = |name: &[u8], kind| [&[0x12, 0x34, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0], name, &[0, 0, kind, 0, 1]].concat();
    vec![query(b"\x03web\x03net", 1), query(b"\x012\x010\x010\x0210\x07in-addr\x04arpa", 12)]
}

fn resolve(input: &[u8]) {
    seen(docker::resolve_query(input));
}
