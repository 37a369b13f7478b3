//! Tables: Services, nodes and Pods in, addresses and messages out.
#![allow(clippy::unwrap_used)]

use serde_json::{Value, json};

use super::*;

#[derive(Default)]
struct World {
    services: Vec<Value>,
    nodes: Vec<Value>,
    pods: Vec<Value>,
    /// The endpoints of every Service.
    endpoints: Vec<Value>,
    ingress_ports: Vec<i32>,
    range: Option<Ranges>,
}

fn node(number: u8) -> Value {
    json!({"metadata": {"name": format!("n{number}")}, "status": {
        "conditions": [{"type": "Ready", "status": "True"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": 10249 + i32::from(number)}},
        "addresses": [{"type": "InternalIP", "address": format!("192.0.2.{number}")}]}})
}

/// Ports are written as `80` or `53/UDP`.
fn ports(text: &str) -> Value {
    let port = |text: &str| {
        let (number, protocol) = text.split_once('/').unwrap_or((text, "TCP"));
        json!({"port": number.parse::<i32>().unwrap(), "protocol": protocol})
    };
    text.split(' ').map(port).collect()
}

impl World {
    fn new(nodes: u8) -> Self {
        let mut world = Self { nodes: (1..=nodes).map(node).collect(), ..Self::default() };
        world.add("kubernetes", "443")["spec"] = json!({"ports": [{"port": 443, "targetPort": 7443}]});
        world
    }

    /// Adds a LoadBalancer Service that is younger than the others.
    fn add(&mut self, name: &str, asked: &str) -> &mut Value {
        let version = (self.services.len() + 1).to_string();
        self.services.push(json!({"metadata": {"name": name, "namespace": "default", "resourceVersion": version},
            "spec": {"type": "LoadBalancer", "ports": ports(asked), "selector": {"app": name}}}));
        self.services.last_mut().unwrap()
    }

    fn service(&mut self, name: &str) -> &mut Value {
        self.services.iter_mut().find(|service| service["metadata"]["name"] == name).unwrap()
    }

    /// Writes the statuses, and returns `NAME ADDRESS[!WITHHELD PORT]... (MESSAGE)` for each, without the hint.
    fn pass(&mut self) -> Vec<String> {
        let services: Vec<Arc<Service>> =
            self.services.iter().map(|it| Arc::new(serde_json::from_value(it.clone()).unwrap())).collect();
        let pods: Vec<Arc<Pod>> =
            self.pods.iter().map(|it| Arc::new(serde_json::from_value(it.clone()).unwrap())).collect();
        let nodes: Vec<Node> =
            self.nodes.iter().map(|it| Node::from_api(&serde_json::from_value(it.clone()).unwrap())).collect();
        let (ingress_ports, range) = (self.ingress_ports.clone(), self.range);
        let slice = json!({"addressType": "IPv4", "endpoints": self.endpoints});
        let slices = |_: &Service| vec![Arc::new(serde_json::from_value(slice.clone()).unwrap())];
        let cluster = Cluster {
            services: &services,
            slices: &slices,
            nodes: &nodes,
            pods: &pods,
            ingress_ports: &ingress_ports,
            range,
        };
        let mut lines = Vec::new();
        for grant in grants::decide(&cluster) {
            let mut line = grant.service.name_any();
            self.service(&line)["status"] =
                json!({"loadBalancer": {"ingress": grant.entries}, "conditions": [condition(&grant, None)]});
            for entry in &grant.entries {
                line = format!("{line} {}", entry.ip.as_deref().unwrap_or("-").trim_start_matches("192.0.2"));
                let withheld = entry.ports.iter().flatten().filter(|port| port.error.is_some());
                line.extend(withheld.map(|port| format!("!{}", port.port)));
            }
            line.extend(grant.hides.iter().map(|(other, _)| format!(" hides {}", other.name_any())));
            line.extend(grant.problem.map(|it| format!(" ({})", it.message.split("; hint").next().unwrap())));
            lines.push(line);
        }
        lines
    }

    /// A second pass, as after a restart, must change nothing.
    #[track_caller]
    fn expect(&mut self, lines: &[&str]) {
        assert_eq!(self.pass(), lines);
        assert_eq!(self.pass(), lines);
    }
}

#[test]
fn the_later_service_waits_for_the_port() {
    let mut world = World::new(2);
    world.add("z", "80");
    world.add("a", "80 443");
    world.add("udp", "80/UDP 443");
    let waiting = "a (TCP port 80 is used by Service default/z)";
    assert_eq!(world.pass(), ["z .1 .2", waiting, "udp .1 .2"]);
    world.services.remove(1);
    world.expect(&["a (TCP port 443 is used by Service default/udp)", "udp .1 .2"]);
    world.service("udp")["spec"]["type"] = "ClusterIP".into();
    world.expect(&["a .1 .2"]);
}

#[test]
fn an_update_gains_no_taken_port_and_loses_no_other() {
    let mut world = World::new(1);
    world.add("old", "81");
    world.add("young", "80");
    world.expect(&["old .1", "young .1"]);
    world.service("old")["spec"]["ports"] = ports("80 81");
    world.expect(&["old .1!80 (TCP port 80 is used by Service default/young)", "young .1"]);
    world.service("old")["spec"]["ports"] = ports("80");
    world.expect(&["old (TCP port 80 is used by Service default/young)", "young .1"]);
}

#[test]
fn after_an_upgrade_the_service_that_had_the_traffic_keeps_it() {
    let mut world = World::new(1);
    world.ingress_ports = vec![80];
    for name in ["older", "first-by-name"] {
        world.add(name, "80")["status"] = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
    }
    world.expect(&["older (TCP port 80 is used by Service default/first-by-name)", "first-by-name .1"]);
}

#[test]
fn the_ports_of_the_cluster_are_never_given() {
    let cases = [
        (1, "7443", "s (TCP port 7443 is used by the API server)"),
        (1, "6443 7443/UDP 2380 8472/UDP", "s .1"),
        (2, "10251", "s (TCP port 10251 is used by the kubelet)"),
        (2, "2380", "s (TCP port 2380 is used by the store)"),
        (2, "8472/UDP", "s (UDP port 8472 is used by VXLAN)"),
        (1, "443", "s (TCP port 443 is used by the built-in Ingress)"),
        (1, "443/UDP", "s .1"),
    ];
    for (nodes, asked, expected) in cases {
        let mut world = World::new(nodes);
        world.ingress_ports = vec![443];
        world.add("s", asked);
        world.expect(&[expected]);
    }
}

#[test]
fn node_ports_and_external_ips_keep_their_port_if_they_were_first() {
    let mut world = World::new(2);
    world.add("first", "30001");
    world.pass();
    let node_ports = json!([{"port": 1, "nodePort": 30001}, {"port": 2, "nodePort": 30002}]);
    world.add("np", "1")["spec"] = json!({"type": "NodePort", "ports": node_ports, "externalIPs": ["192.0.2.2"]});
    world.add("later", "30002");
    world.add("external", "2");
    world.expect(&[
        "first .1 .2 hides np",
        "later (TCP port 30002 is used by Service default/np as a node port)",
        "external .1 (TCP port 2 is used by Service default/np as an external IP on node n2)",
    ]);
}

#[test]
fn programs_and_host_ports_cost_only_their_node() {
    let mut world = World::new(2);
    let pod = |app: &str, port: i32, host_ip: &str| {
        json!({"metadata": {"name": "p", "namespace": "default", "labels": {"app": app}}, "spec": {"nodeName": "n1",
            "containers": [{"name": "c", "ports": [{"containerPort": 1, "hostPort": port, "hostIP": host_ip}]}]}})
    };
    world.pods = vec![pod("other", 80, ""), pod("own", 81, ""), pod("other", 82, "127.0.0.1")];
    let report = json!({"default/git": {"TCP/22": "sshd"}}).to_string();
    world.nodes[1]["metadata"]["annotations"] = json!({load_balancer::CONFLICTS_ANNOTATION: report});
    for (name, asked) in [("git", "22"), ("web", "80"), ("own", "81 82")] {
        world.add(name, asked);
    }
    world.expect(&[
        "git .1 (TCP port 22 is used by sshd on node n2)",
        "web .2 (TCP port 80 is used by Pod default/p as a host port on node n1)",
        "own .1 .2",
    ]);
}

#[test]
fn ready_nodes_show_their_external_address() {
    let mut world = World::new(4);
    let external = json!({"type": "ExternalIP", "address": "203.0.113.2"});
    world.nodes[1]["status"]["addresses"].as_array_mut().unwrap().push(external);
    world.nodes[2]["status"]["conditions"][0]["status"] = "Unknown".into();
    world.nodes[3]["metadata"]["labels"] = json!({"node.kubernetes.io/exclude-from-external-load-balancers": ""});
    world.add("other-class", "80")["spec"]["loadBalancerClass"] = "example.com/x".into();
    world.add("web", "80");
    world.expect(&["web .1 203.0.113.2"]);
    world.nodes.drain(..2);
    let excluded = world.nodes.pop().unwrap();
    world.expect(&[]);
    world.nodes.push(excluded);
    world.expect(&["web (There are no available nodes for LoadBalancer)"]);
}

#[test]
fn a_range_has_no_port_conflicts_except_on_a_node_address() {
    let mut world = World::new(1);
    world.range = Ranges::parse("192.0.2.1-192.0.2.3").ok();
    for name in ["a", "b", "c"] {
        world.add(name, "7443");
    }
    world.expect(&["a .2", "b .3", "c (TCP port 7443 is used by the API server)"]);
    assert_eq!(world.service("a")["status"]["conditions"][0]["reason"], FROM_RANGE);
    world.service("c")["spec"]["ports"] = ports("80");
    world.service("a")["spec"]["loadBalancerIP"] = "192.0.2.3".into();
    let refused = "a .2 (The requested address 192.0.2.3 is taken or outside the load balancer range, so the Service \
                   has 192.0.2.2)";
    world.expect(&[refused, "b .3", "c .1"]);
    assert_eq!(world.service("c")["status"]["conditions"][0]["reason"], "NodeAddresses");
    world.services.remove(2);
    world.expect(&["a .3", "c .1"]);
}

#[test]
fn services_with_one_sharing_key_share_an_address_while_their_ports_and_policies_fit() {
    let mut world = World::new(1);
    world.range = Ranges::parse("192.0.2.10-192.0.2.19").ok();
    let mut add = |name: &str, asked: &str, annotation: &str, key: &str| {
        let service = world.add(name, asked);
        service["metadata"]["annotations"] = json!({format!("{annotation}/allow-shared-ip"): key});
        service["spec"]["loadBalancerIP"] = "192.0.2.15".into();
    };
    add("tcp", "53", "metallb.io", "dns");
    add("udp", "53/UDP", "metallb.universe.tf", "dns");
    add("same-port", "53", "metallb.io", "dns");
    add("other-key", "80", "metallb.io", "web");
    add("local", "81", "metallb.io", "dns");
    add("no-key", "82", "example.com", "dns");
    add("any", "83", "metallb.io", "dns");
    world.service("local")["spec"]["externalTrafficPolicy"] = "Local".into();
    world.service("any")["spec"]["loadBalancerIP"] = Value::Null;
    let addresses =
        |lines: &[String]| lines.iter().map(|it| it.split(" (").next().unwrap()).collect::<Vec<_>>().join(", ");
    let lines = world.pass();
    assert_eq!(addresses(&lines), "tcp .15, udp .15, same-port .10, other-key .11, local .12, no-key .13, any .10");
    assert!(
        !lines[1].contains('(') && lines[2].contains("with Service default/tcp: both have TCP port 53"),
        "{lines:?}"
    );
    assert!(lines[3].contains("the same value") && lines[4].contains("externalTrafficPolicy"), "{lines:?}");
    assert_eq!(world.pass(), lines);

    // The older Service does not take a port that the younger one serves.
    world.services.truncate(3);
    world.service("tcp")["spec"]["ports"] = ports("53 53/UDP");
    assert_eq!(addresses(&world.pass()), "tcp .10, udp .15");
    world.service("tcp")["spec"]["ports"] = ports("53");
    for name in ["tcp", "udp"] {
        world.service(name)["spec"]["externalTrafficPolicy"] = "Local".into();
        world.service(name)["spec"]["selector"] = json!({"app": "dns"});
    }
    assert_eq!(addresses(&world.pass()), "tcp .15, udp .15");
    world.service("udp")["spec"]["selector"] = json!({"app": "other"});
    assert_eq!(addresses(&world.pass()), "tcp .15, udp .10");
}

#[test]
fn a_gateways_service_does_not_take_the_nodes_addresses() {
    let mut world = World::new(1);
    world.add("own", "8080")["metadata"]["annotations"] = json!({"coxswain/gateway": "a/gw"});
    assert!(world.pass()[0].starts_with("own (Gateway a/gw has the same port"));
    world.range = Ranges::parse("192.0.2.200-192.0.2.201").ok();
    assert_eq!(world.pass(), ["own .200"]);
}

#[test]
fn a_service_that_metallb_also_manages_names_the_flag() {
    let mut world = World::new(1);
    world.add("a", "80")["metadata"]["annotations"] = json!({"metallb.io/ip-allocated-from-pool": "lan"});
    world.add("b", "80")["metadata"]["annotations"] = json!({"metallb.universe.tf/ip-allocated-from-pool": "lan"});
    world.add("c", "81");
    world.expect(&["a .1", "b (TCP port 80 is used by Service default/a)", "c .1"]);
    let mut message = |name: &str| world.service(name)["status"]["conditions"][0]["message"].clone();
    let (a, b, c) = (message("a"), message("b"), message("c"));
    let (a, b) = (a.as_str().unwrap(), b.as_str().unwrap());
    assert!(a.contains("--disable load-balancer"), "{a}");
    assert!(b.starts_with(a) && b.contains("TCP port 80 is used"), "{b}");
    assert_eq!(c, "");
}

#[test]
fn an_annotation_chooses_the_address_and_a_request_without_effect_is_reported() {
    let (current, old) = ("metallb.io/loadBalancerIPs", "metallb.universe.tf/loadBalancerIPs");
    for (has_range, field, name, value, line, message) in [
        (true, "", current, "192.0.2.15", "a .15", ""),
        (true, "", old, "2001:db8::1, 192.0.2.16", "a .16", "2001:db8::1 in metallb.io/loadBalancerIPs is ignored"),
        (true, "192.0.2.17", current, "192.0.2.15", "a .17", "192.0.2.15 in metallb.io/loadBalancerIPs is ignored"),
        (true, "", current, "web", "a .10", "metallb.io/loadBalancerIPs is ignored: expected"),
        (true, "web", current, "", "a .10", "loadBalancerIP is ignored: expected"),
        (true, "", "metallb.io/address-pool", "lan", "a .10", "metallb.io/address-pool is ignored"),
        (false, "192.0.2.15", current, "", "a .1", "loadBalancerIP 192.0.2.15 is ignored: the Service has the nodes'"),
        (false, "", current, "192.0.2.1", "a .1", ""),
    ] {
        let mut world = World::new(1);
        world.range = Ranges::parse("192.0.2.10-192.0.2.19").ok().filter(|_| has_range);
        let service = world.add("a", "80");
        service["metadata"]["annotations"] = json!({name: value});
        service["spec"]["loadBalancerIP"] = field.into();
        world.expect(&[line]);
        let condition = &world.service("a")["status"]["conditions"][0];
        let found = condition["message"].as_str().unwrap();
        assert!(found.starts_with(message) && found.is_empty() == message.is_empty(), "{value}: {found}");
        assert_eq!(condition["status"], "True");
    }
}

#[test]
fn a_service_gets_an_address_for_each_of_its_families() {
    let (both, lacking) = ("192.0.2.10-192.0.2.19,2001:db8::10-2001:db8::19", "(The load balancer has no range for");
    for (ranges, families, policy, asked, expected) in [
        (both, "IPv4", "SingleStack", "", "a .10"),
        (both, "IPv6", "SingleStack", "", "a 2001:db8::10"),
        (both, "IPv6 IPv4", "RequireDualStack", "", "a 2001:db8::10 .10"),
        (both, "IPv4 IPv6", "PreferDualStack", "2001:db8::15,192.0.2.16", "a .16 2001:db8::15"),
        ("192.0.2.10/32", "IPv4 IPv6", "PreferDualStack", "", "a .10"),
        ("192.0.2.10/32", "IPv4 IPv6", "RequireDualStack", "", &format!("a .10 {lacking}")),
        ("192.0.2.10/32", "IPv6", "SingleStack", "", &format!("a {lacking}")),
    ] {
        let mut world = World::new(1);
        world.range = Ranges::parse(ranges).ok();
        let service = world.add("a", "80");
        service["metadata"]["annotations"] = json!({"metallb.io/loadBalancerIPs": asked});
        service["spec"]["ipFamilies"] = families.split(' ').collect();
        service["spec"]["ipFamilyPolicy"] = policy.into();
        for line in [world.pass().concat(), world.pass().concat()] {
            assert_eq!(line.split(" one of the").next(), Some(expected), "{ranges} {families} {policy}");
        }
    }
    assert!(Ranges::parse("192.0.2.0/28,192.0.2.16/28").is_err() && Ranges::parse("192.0.2.0/28,").is_err());
}

#[test]
fn the_policy_local_lists_only_nodes_with_a_ready_pod_and_keeps_its_ports_without_one() {
    const NO_POD: &str =
        "(No available node has a ready Pod of the Service, which externalTrafficPolicy: Local requires)";
    let on = |node: &str, ready: bool| json!({"addresses": [], "nodeName": node, "conditions": {"ready": ready}});
    let mut world = World::new(3);
    world.add("old", "81");
    world.add("web", "80")["spec"]["externalTrafficPolicy"] = "Local".into();
    world.expect(&["old .1 .2 .3", &format!("web {NO_POD}")]);
    world.endpoints = vec![on("n1", false), on("n2", true)];
    world.expect(&["old .1 .2 .3", "web .2"]);

    let waiting = "old (TCP port 80 is used by Service default/web)";
    world.service("old")["spec"]["ports"] = ports("80");
    world.endpoints.clear();
    world.expect(&[waiting, &format!("web - {NO_POD}")]);
    world.service("web")["spec"]["ports"] = ports("80 7443");
    world.endpoints = vec![on("n3", true)];
    world.expect(&[waiting, "web .3!7443 (TCP port 7443 is used by the API server)"]);
}
