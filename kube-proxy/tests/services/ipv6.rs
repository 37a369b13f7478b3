//! Services over IPv6: in a dual-stack cluster, by neighbour discovery, and relayed to a cluster that has only IPv4.

use std::net::{TcpListener, UdpSocket};

use super::*;

const NODE_IPV6: &str = "2001:db8::1";
const BALANCED: &str = "[2001:db8::200]:80";

/// Adds an address that is usable at once.
fn add_address(namespace: &Netns, link: &str, address: &str) {
    namespace.ip(&format!("addr add {address} dev {link} nodad"));
}

/// Gives the node and the outside client IPv6 addresses, and restarts the proxy with `config`.
fn with_ipv6_lan(config: kube_proxy::Config) -> World {
    let mut world = World::new();
    world.stop();
    add_address(&world.node, "eth0", &format!("{NODE_IPV6}/64"));
    add_address(&world.outside, "eth0", "2001:db8::2/64");
    world.proxy = Proxy::start(&world.node, config, &world.api);
    world
}

fn dual_stack_config(name: &str, address: &str) -> kube_proxy::Config {
    let mut config = kube_proxy::Config { node_name: name.to_owned(), manage_node_network: false, ..config() };
    config.node_ips.push(address.parse().unwrap());
    config.pod_cidrs.push("fd00:244::/56".parse().unwrap());
    config.service_cidrs.push("fd00:96::/112".parse().unwrap());
    config
}

/// The Pods also have fd00:244::2 to ::4, and serve port 8081 there.
fn dual_stack() -> World {
    let world = with_ipv6_lan(dual_stack_config("node-1", NODE_IPV6));
    world.node.sysctl("net/ipv6/conf/all/forwarding", "1");
    world.node.ip("route add fd00:96::/112 dev eth0");
    for (host, (name, pod)) in (2..).zip(&world.pods) {
        add_address(&world.node, &format!("pod-{name}"), "fe80::1/64");
        world.node.ip(&format!("route add fd00:244::{host}/128 dev pod-{name}"));
        add_address(pod, "eth0", &format!("fd00:244::{host}/128"));
        pod.ip("-6 route add default via fe80::1 dev eth0");
        pod.serve_on("::", name, 8081);
    }
    world
}

fn ipv6_endpoints(world: &World, protocol: &str, hosts: &[u8]) {
    let endpoint = |host| json!({"addresses": [format!("fd00:244::{host}")], "nodeName": "node-1"});
    let metadata = json!({"name": "web-6", "namespace": "default", "labels": {"kubernetes.io/service-name": "web"}});
    let slice = json!({"metadata": metadata, "addressType": "IPv6", "ports": [{"port": 8081, "protocol": protocol}],
        "endpoints": hosts.iter().map(endpoint).collect::<Value>()});
    world.api.put("endpointslices", slice);
}

fn dual_stack_spec(protocol: &str) -> Value {
    json!({"type": "LoadBalancer", "clusterIP": "10.96.0.80", "clusterIPs": ["10.96.0.80", "fd00:96::80"],
        "ports": [{"port": 80, "protocol": protocol, "nodePort": 30080}]})
}

fn put_balanced(world: &World, spec: &Value) {
    let condition = json!({"type": client::load_balancer::CONDITION, "reason": client::load_balancer::FROM_RANGE,
        "status": "True", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"});
    let entry = json!({"ip": "2001:db8::200", "ports": [{"port": 80, "protocol": "TCP"}]});
    let status = json!({"loadBalancer": {"ingress": [entry]}, "conditions": [condition]});
    let metadata = json!({"name": "web", "namespace": "default"});
    world.api.put("services", json!({"metadata": metadata, "spec": spec, "status": status}));
}

#[test]
#[ignore = "needs root"]
fn dual_stack_services_work_in_both_families() {
    let world = dual_stack();
    let (client, mut spec) = (&world.pods["c"], dual_stack_spec("TCP"));
    world.service("web", spec.clone());
    world.endpoints("web", "TCP", &[2]);
    answered_by(client, "10.96.0.80:80", &["a"]);
    eventually("refused", || client.ask("[fd00:96::80]:80").is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused));
    ipv6_endpoints(&world, "TCP", &[2, 3]);
    for from in [client, &world.node, &world.pods["a"]] {
        answered_by(from, "[fd00:96::80]:80", &["a", "b"]);
    }
    answered_by(&world.outside, "[2001:db8::1]:30080", &["a", "b"]);

    spec["externalTrafficPolicy"] = "Local".into();
    spec["sessionAffinity"] = "ClientIP".into();
    spec["healthCheckNodePort"] = 31999.into();
    world.service("web", spec);
    let ask = || world.outside.ask("[2001:db8::1]:30080").unwrap();
    eventually("the client's own address", || ask().client.to_string() == "2001:db8::2");
    assert_eq!((0..20).map(|_| ask().server).collect::<BTreeSet<_>>().len(), 1);
    eventually("the health check port", || world.outside.run(|| TcpStream::connect((NODE_IPV6, 31999)).is_ok()));

    world.service("web", dual_stack_spec("UDP"));
    let flow = client.udp("[fd00:96::80]:80");
    for (host, name) in [(2, "a"), (3, "b")] {
        ipv6_endpoints(&world, "UDP", &[host]);
        eventually("the flow follows the endpoint", || flow.ask().is_ok_and(|reply| reply.server == name));
    }
}

#[test]
#[ignore = "needs root"]
fn an_ipv6_load_balancer_address_is_announced_restricted_and_released() {
    let mut world = dual_stack();
    let mut spec = dual_stack_spec("TCP");
    ipv6_endpoints(&world, "TCP", &[2]);
    // The takeover must replace what the client knows of an earlier holder.
    world.outside.ip("neigh add 2001:db8::200 lladdr 02:00:00:00:00:99 dev eth0 nud stale");
    put_balanced(&world, &spec);
    let known = || world.outside.command("ip", "neigh show 2001:db8::200");
    eventually("an unsolicited advertisement", || !known().contains("02:00:00:00:00:99"));
    answered_by(&world.outside, BALANCED, &["a"]);
    world.outside.ip("neigh flush dev eth0");
    answered_by(&world.outside, BALANCED, &["a"]);
    answered_by(&world.node, BALANCED, &["a"]);

    for (range, is_open) in [("192.168.50.0/24", false), ("2001:db8::/64", true), ("fd00::/8", false), ("::/0", true)] {
        spec["loadBalancerSourceRanges"] = json!([range]);
        put_balanced(&world, &spec);
        eventually(range, || {
            world.outside.ask_connecting_within(BALANCED, Duration::from_millis(300)).is_ok() == is_open
        });
    }

    // A new process releases what the last one held.
    world.stop();
    world.api.delete("services", "default/web");
    world.proxy = Proxy::start(&world.node, dual_stack_config("node-1", NODE_IPV6), &world.api);
    eventually("the release", || !world.node.command("ip", "link").contains("cox0badcafelb"));
    assert_eq!(world.node.command("ip", "-6 neigh show proxy"), "");
}

#[test]
#[ignore = "needs root"]
fn a_standby_takes_an_ipv6_address_only_once_its_holder_is_gone() {
    let mut world = dual_stack();
    put_balanced(&world, &dual_stack_spec("TCP"));
    let holds = |node: &Netns| node.command("ip", "-6 neigh show proxy").contains("2001:db8::200");
    eventually("the first holder", || holds(&world.node));
    world.proxy.stop();

    world.outside.sysctl("net/ipv6/conf/all/forwarding", "1");
    world.api.put("nodes", json!({"metadata": {"name": "node-2"}}));
    let _standby = Proxy::start(&world.outside, dual_stack_config("node-2", "2001:db8::2"), &world.api);
    let replies = || {
        let counters = world.node.command("cat", "/proc/net/dev_snmp6/eth0");
        let count = counters.lines().find_map(|line| line.strip_prefix("Icmp6OutNeighborAdvertisements"));
        count.unwrap().trim().parse::<u32>().unwrap()
    };
    let before = replies();
    eventually("the stopped holder's kernel replies", || replies() >= before + 2);
    assert!(!holds(&world.outside));
    world.node.ip("neigh del proxy 2001:db8::200 dev eth0");
    eventually("the takeover", || holds(&world.outside));
}

#[test]
#[ignore = "needs root"]
fn an_ipv4_cluster_relays_node_ports_from_ipv6() {
    let world = with_ipv6_lan(kube_proxy::Config { relay_ipv6: true, ..config() });
    let (to, mut spec) = ("[2001:db8::1]:30080", cluster_ip("10.96.0.80", "TCP"));
    spec["type"] = "NodePort".into();
    spec["ports"][0]["nodePort"] = 30080.into();
    world.service("web", spec.clone());
    world.endpoints("web", "TCP", &[2, 3]);
    eventually("the rules", || world.outside.ask("192.168.50.1:30080").is_ok());
    answered_by(&world.outside, to, &["a", "b"]);

    // Another port starts a scan, which must not take the first relay for a program that has the node port.
    let mut other = cluster_ip("10.96.0.53", "UDP");
    other["ports"][0]["nodePort"] = 30053.into();
    world.service("dns", other);
    world.endpoints("dns", "UDP", &[2]);
    // The kernel would choose the same source address for both responses.
    add_address(&world.node, "eth0", "2001:db8::100/64");
    for to in ["[2001:db8::1]:30053", "[2001:db8::100]:30053"] {
        let flow = world.outside.udp(to);
        eventually(to, || flow.ask().is_ok_and(|reply| reply.server == "a"));
    }
    assert!(world.outside.ask("192.168.50.1:30080").is_ok() && world.outside.ask(to).is_ok());

    spec["externalTrafficPolicy"] = "Local".into();
    world.service("web", spec);
    world.api.delete("services", "default/dns");
    let are_free = || TcpListener::bind("[::]:30080").is_ok() && UdpSocket::bind("[::]:30053").is_ok();
    eventually("the ports are closed", || world.node.run(are_free));
}
