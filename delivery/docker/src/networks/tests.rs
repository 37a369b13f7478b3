//! Table tests of the pure parts.

#![allow(clippy::unwrap_used)]

use serde_json::{Value, json};

use super::record::{CreateRequest, Network};
use super::state::{Endpoint, Sandbox, State};
use super::*;

fn create(body: Value) -> Result<Network> {
    serde_json::from_value::<CreateRequest>(body).unwrap().validate()
}

fn last_byte(address: std::net::IpAddr) -> u8 {
    address.to_string().rsplit('.').next().unwrap().parse().unwrap()
}

fn with_pool(pool: Value) -> Value {
    json!({ "Name": "n", "IPAM": { "Config": [pool] } })
}

#[test]
fn bad_and_unsupported_networks_are_refused() {
    let with_ipv6 = |pools: Value| json!({ "Name": "n", "EnableIPv6": true, "IPAM": { "Config": pools } });
    let with_option = |name: &str, value: &str| json!({ "Name": "n", "Options": { name: value } });
    for (body, status, message) in [
        (json!({ "Name": " " }), 400, "invalid name"),
        (json!({ "Name": "host" }), 403, "predefined host network"),
        (json!({ "Name": "n", "Driver": "host" }), 403, "only one instance"),
        (json!({ "Name": "n", "Driver": "macvlan" }), 501, "driver \"macvlan\""),
        (json!({ "Name": "n", "EnableIPv4": false, "EnableIPv6": true }), 501, "without IPv4"),
        (with_pool(json!({ "Subnet": "fd00::/64" })), 400, "needs --ipv6"),
        (with_ipv6(json!([{ "Subnet": "fd00::/64" }, { "Subnet": "fd01::/64" }])), 501, "more than one subnet"),
        (with_ipv6(json!([{ "Subnet": "fe80::/64" }])), 400, "cannot be assigned"),
        (with_ipv6(json!([{ "Subnet": "fd00::/127" }])), 400, "from 16 to 126"),
        (with_ipv6(json!([{ "Subnet": "fd00::/64", "Gateway": "10.1.0.1" }])), 400, "invalid gateway"),
        (with_pool(json!({ "Subnet": "10.1.0.1/24" })), 400, "it should be 10.1.0.0/24"),
        (with_pool(json!({ "Subnet": "10.1.0.0/31" })), 400, "prefix length"),
        (with_pool(json!({ "Subnet": "127.1.0.0/24" })), 400, "cannot be assigned"),
        (with_pool(json!({ "Gateway": "10.1.0.1" })), 400, "invalid subnet"),
        (with_pool(json!({ "Subnet": "10.1.0.0/24", "Gateway": "10.1.0.255" })), 400, "invalid gateway"),
        (with_pool(json!({ "Subnet": "10.1.0.0/24", "IPRange": "10.1.0.0/16" })), 400, "invalid ip-range"),
        (with_option("com.docker.network.driver.mtu", "3"), 400, "from 68"),
        (with_option("com.docker.network.bridge.enable_icc", "no"), 400, "true or false"),
        (with_option("com.docker.network.bridge.name", "a-name-of-16-byt"), 400, "at most 15"),
        (with_option("com.docker.network.bridge.name", "eth*"), 400, "at most 15"),
        (with_option("com.docker.network.bridge.name", "cox0"), 400, "does not begin with cox"),
        (with_option("com.docker.network.bridge.host_binding_ipv4", "localhost"), 400, "an IP address"),
        (with_option("com.docker.network.bridge.gateway_mode_ipv4", "routed"), 501, "gateway_mode_ipv4=routed"),
        (with_option("unknown", "1"), 501, "option unknown"),
    ] {
        let error = create(body.clone()).unwrap_err();
        assert!(error.status == status && error.message.contains(message), "{body}: {error}");
    }
}

#[test]
fn addresses_come_from_the_range_without_the_reserved_ones() {
    let subnet = "10.1.0.0/29";
    for (pool, gateway, assignable) in [
        (json!({ "Subnet": subnet }), 1, vec![2, 3, 4, 5, 6]),
        (json!({ "Subnet": subnet, "Gateway": "10.1.0.6", "IPRange": null }), 6, vec![1, 2, 3, 4, 5]),
        (json!({ "Subnet": subnet, "IPRange": "10.1.0.4/30" }), 4, vec![5, 6]),
        (json!({ "Subnet": subnet, "AuxiliaryAddresses": { "a": "10.1.0.1", "b": "10.1.0.4" } }), 2, vec![3, 5, 6]),
    ] {
        let network = create(with_pool(pool.clone())).unwrap();
        assert_eq!(serde_json::from_value::<Network>(json!(network)).unwrap(), network);
        let addressing = network.addressing.unwrap();
        let found: Vec<u8> = addressing.assignable().map(last_byte).collect();
        assert_eq!((last_byte(addressing.gateway), found), (gateway, assignable), "{pool}");
    }
}

#[test]
fn bindings_become_port_requests() {
    let requests = |port: &str, ip: &str, host: &str, all| {
        let bindings = serde_json::from_value(json!({ port: [{ "HostIp": ip, "HostPort": host }] })).unwrap();
        let show = |it: types::PortRequest| {
            format!("{}/{} {:?} {:?}", it.container_port, it.protocol, it.host_ip, it.host_ports)
        };
        port_requests(["80/tcp", "53/udp"], &bindings, all)
            .map_or_else(|error| error.message, |list| list.into_iter().map(show).collect::<Vec<_>>().join(", "))
    };
    for (port, ip, host, all, expected) in [
        ("80/tcp", "", "8080", false, "80/tcp None Some(8080..=8080)"),
        ("80", "::1", "1-3", true, "80/tcp Some(::1) Some(1..=3), 53/udp None None"),
        ("80/udp", "", "0", false, "80/udp None None"),
        ("80/tcp", "", "3-1", false, "invalid port specification: \"3-1\""),
        ("80/tcp", "", "65536", false, "invalid port specification: \"65536\""),
        ("0/tcp", "", "", false, "invalid port specification: \"0/tcp\""),
        ("80/tcp", "localhost", "", false, "invalid IP address: localhost"),
        ("80/sctp", "", "", false, "publishing the SCTP port 80 is not supported by Coxswain"),
    ] {
        assert_eq!(requests(port, ip, host, all), expected);
    }
}

#[test]
fn endpoints_are_checked_against_their_networks() {
    let mut state = State::default();
    let own = Network { name: "own".into(), ..create(with_pool(json!({ "Subnet": "10.1.0.0/24" }))).unwrap() };
    let predefined = ["bridge", "host", "none"].map(|name| Network { name: name.into(), ..Network::default() });
    state.networks.extend(predefined.into_iter().chain([own]).map(|network| (network.name.repeat(2), network)));
    let address = |text: &str| json!({ "IPAMConfig": { "IPv4Address": text } });
    for (networks, message) in [
        (json!([["own", address("10.1.0.9")], ["default", {}], ["missing", address("10.2.0.9")]]), ""),
        (json!([["own", address("10.2.0.9")]]), "no configured subnet contains"),
        (json!([["own", { "IPAMConfig": { "IPv6Address": "fd00::2" } }]]), "no configured subnet contains"),
        (json!([["own", address("x")]]), "invalid IPv4 address"),
        (json!([["bridge", address("10.1.0.9")]]), "user-defined networks only"),
        (json!([["bridge", { "Aliases": ["a"] }]]), "network-scoped aliases"),
        (json!([["own", { "MacAddress": "01:00:00:00:00:01" }]]), "invalid MAC address"),
        (json!([["own", {}], ["host", {}]]), "host network"),
        (json!([["none", {}], ["own", {}]]), "private (none) mode"),
    ] {
        let result = state.check(&serde_json::from_value::<Vec<_>>(networks.clone()).unwrap());
        let found = result.err().map(|error| error.message).unwrap_or_default();
        assert!(found.contains(message) && found.is_empty() == message.is_empty(), "{networks}: {found}");
    }
}

fn endpoint(network: &str, last: u8, settings: Value) -> Endpoint {
    let (address, settings) = (Some([10, 0, 0, last].into()), serde_json::from_value(settings).unwrap());
    Endpoint { network: network.into(), address, gateway: address, settings, ..Endpoint::default() }
}

#[test]
fn names_resolve_only_on_shared_user_defined_networks() {
    let mut state = State::default();
    let service = || json!({ "Aliases": ["db"] });
    for (name, endpoints) in [
        ("web", vec![endpoint("bridge", 1, json!({})), endpoint("Net", 2, json!({ "Links": ["db_1:first"] }))]),
        ("db_1", vec![endpoint("Net", 3, service())]),
        ("DB_2", vec![endpoint("Net", 4, service()), endpoint("other", 5, service())]),
        ("plain", vec![endpoint("bridge", 6, json!({}))]),
        ("far", vec![endpoint("other", 7, json!({}))]),
    ] {
        let request =
            Connect { container_id: format!("{name:0<64}"), container_name: name.into(), ..Connect::default() };
        state.sandboxes.insert(name.to_lowercase(), Sandbox { request, endpoints, ..Sandbox::default() });
    }
    for (client, name, expected) in [
        ("web", "db", vec![3, 4]),
        ("web", "db_2.net", vec![4]),
        ("web", "db_100000000", vec![3]),
        ("web", "first", vec![3]),
        ("db_2", "first", vec![]),
        ("db_2", "far", vec![7]),
        ("far", "db", vec![5]),
        ("web", "far", vec![]),
        ("web", "plain", vec![]),
        ("plain", "web", vec![]),
    ] {
        let found: Vec<u8> = state.resolve(client, name).into_iter().map(last_byte).collect();
        assert_eq!(found, expected, "{client} resolves {name}");
    }
    assert_eq!(state.name_of("web", [10, 0, 0, 3].into()).as_deref(), Some("db_1.Net"));
    assert_eq!(state.name_of("web", [10, 0, 0, 7].into()), None);
}

#[test]
fn the_gateway_goes_by_priority_then_stays_then_goes_by_name() {
    for (priority, primary, expected) in [(0, None, "a"), (0, Some(1), "b"), (1, None, "b"), (-1, Some(1), "a")] {
        let internal = Endpoint { gateway: None, ..endpoint("0", 3, json!({ "GwPriority": 9 })) };
        let endpoints =
            vec![endpoint("b", 1, json!({ "GwPriority": priority })), endpoint("a", 2, json!({})), internal];
        let sandbox = Sandbox { endpoints, primary: primary.map(|last| [10, 0, 0, last].into()), ..Sandbox::default() };
        assert_eq!(sandbox.best_gateway().unwrap().network, expected, "{priority} {primary:?}");
    }
}
