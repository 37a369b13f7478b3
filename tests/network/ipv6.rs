//! IPv6 on two nodes: the listeners of an IPv4 cluster, its step to dual stack, and a cluster with only IPv6.

use serde_json::{Value, json};
use testkit::kubectl::PATIENCE;
use testkit::{Kubectl, Machines, Service, images, wait_for};

use crate::{COX, assert_contains, cox, refused, shell};

const DUAL: &str = "--cluster-cidr 10.244.0.0/16,fd00:10:244::/56 --service-cidr 10.96.0.0/12,fd00:10:96::/112";

#[test]
#[ignore = "needs root, 2 nodes"]
fn a_cluster_gains_ipv6_or_has_only_ipv6() {
    let machines = Machines::dual_stack(COX, 2).unwrap();
    let kubectl = machines.kubectl().unwrap();
    let agent = "agent --detach --server https://172.31.99.1:6443";
    cox(&machines, 1, "server --detach --listen-ipv6=false");
    cox(&machines, 2, &format!("{agent} --token {}", cox(&machines, 1, "token create")));
    let api_over_ipv6 = ["get", "--raw=/livez", "--server=https://[fd31:99::1]:6443", "--tls-server-name=m1"];
    assert_contains(&kubectl.kubectl_fails(&api_over_ipv6).unwrap(), "refused");
    cox(&machines, 1, "down");
    cox(&machines, 1, "server --detach --listen-ipv6");
    kubectl.kubectl(&api_over_ipv6).unwrap();

    // The steps of docs/guides/ipv6.md.
    cox(&machines, 1, "down");
    refused(&machines, 1, "server --detach --cluster-cidr 10.244.0.0/16,fd00:10:244::/56", "only one of");
    cox(&machines, 1, &format!("server --detach {DUAL}"));
    let default_range = kubectl.get(&["servicecidr", "kubernetes"]).unwrap();
    assert_eq!(default_range["spec"]["cidrs"], json!(["10.96.0.0/12", "fd00:10:96::/112"]));
    assert_contains(&cox(&machines, 1, "status"), "node m2 has no IPv6 Pod range");
    cox(&machines, 2, "down");
    cox(&machines, 2, agent);
    for number in 1..=2 {
        let name = format!("m{number}");
        kubectl.kubectl(&["drain", &name, "--ignore-daemonsets"]).unwrap();
        kubectl.kubectl(&["delete", "node", &name, "--wait=false"]).unwrap();
        let registered =
            || Ok(kubectl.get(&["node", &name]).ok().filter(|node| node["spec"]["podCIDRs"][1].is_string()));
        let node = wait_for("the node to register again", PATIENCE, registered).unwrap();
        assert_eq!(families(&node["spec"]["podCIDRs"], ""), "46");
        assert_eq!(node["status"]["addresses"][1]["address"], format!("fd31:99::{number}"));
    }
    serves_an_app(&machines, &kubectl, "46");

    for number in [2, 1] {
        cox(&machines, number, "reset --yes");
        shell(&machines, number, "ip -4 address flush dev eth0");
    }
    assert_contains(&cox(&machines, 1, "server --detach --cluster-cidr fd00:10:244::/56"), "https://[fd31:99::1]:6443");
    let token = cox(&machines, 1, "token create --server");
    cox(&machines, 2, &format!("server --detach --server https://[fd31:99::1] --token {token}"));
    serves_an_app(&machines, &kubectl, "6");
}

#[test]
#[ignore = "long; needs root, 2 nodes"]
fn policies_apply_to_the_relayed_clients_of_a_node_port() {
    // The second machine is only a client.
    let machines = Machines::dual_stack(COX, 2).unwrap();
    let kubectl = machines.kubectl().unwrap();
    cox(&machines, 1, "server --detach --listen-ipv6");
    let archive = machines.home().join("web.tar");
    images::web().unwrap().write(&archive).unwrap();
    cox(&machines, 1, &format!("image load {}", archive.display()));
    let container = json!({"name": "web", "image": "web:dev", "imagePullPolicy": "Never", "args": ["8080"]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "labels": {"app": "web"}},
        "spec": {"containers": [container]}});
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec": {
        "type": "NodePort", "selector": {"app": "web"}, "ports": [{"port": 8080, "nodePort": 30080}]}});
    kubectl.apply(&json!({"apiVersion": "v1", "kind": "List", "items": [pod, service]}).to_string()).unwrap();
    let reaches = |from: usize, host: &str| {
        shell(&machines, from, &format!("curl -sg --max-time 2 'http://{host}:30080/' || true")).trim() == "web"
    };
    let block = |cidr: &str| json!({"ipBlock": {"cidr": cidr}});
    let others = json!({"ipBlock": {"cidr": "::/0", "except": ["fd31:99::2/128"]}});
    // Each step changes the outcome for IPv4 or IPv6, which shows that its policy is in force.
    for (rules, expected) in [
        (json!([{}]), [true, true]),
        (json!([]), [false, false]),
        (json!([{"from": [block("fd31:99::2/128")]}]), [false, true]),
        (json!([{"from": [block("0.0.0.0/0"), others]}]), [true, false]),
        (json!([{"from": [block("0.0.0.0/0")]}]), [true, true]),
        (json!([{"from": [block("172.31.99.2/32")]}]), [true, false]),
    ] {
        let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "web"},
            "spec": {"podSelector": {}, "ingress": rules}});
        kubectl.apply(&policy.to_string()).unwrap();
        let holds = || Ok((["172.31.99.1", "[fd31:99::1]"].map(|host| reaches(2, host)) == expected).then_some(()));
        wait_for(&format!("{expected:?} under {rules}"), PATIENCE, holds).unwrap();
        assert!(reaches(1, "[::1]") && reaches(1, "127.0.0.1"), "the node itself, under {rules}");
    }
}

#[test]
#[ignore = "needs root, 1 node, dnsmasq"]
fn forwarding_keeps_the_address_and_route_from_router_advertisements() {
    let machines = Machines::new(COX, 1).unwrap();
    let on_router = |line: &str| {
        let (program, arguments) = line.split_once(' ').unwrap();
        let mut command = machines.on_switch(program);
        command.args(arguments.split(' '));
        command
    };
    testkit::net::run(&mut on_router("ip address add fd31:77::1/64 dev switch nodad")).unwrap();
    // A router that does not forward clears the router flag in its neighbour advertisements. The host then deletes its
    // default route at the first reachability probe, some 5 s after it learned the route.
    let forward = "echo 1 >/proc/sys/net/ipv6/conf/switch/forwarding";
    testkit::net::run(machines.on_switch("sh").args(["-ec", forward])).unwrap();
    let dnsmasq = "/usr/sbin/dnsmasq --no-daemon --conf-file=/dev/null --port=0 --leasefile-ro --enable-ra \
                   --dhcp-range=fd31:77::,ra-only";
    let _router = Service::start(&mut on_router(dnsmasq), &machines.home().join("dnsmasq")).unwrap();
    let routes = || shell(&machines, 1, "ip -6 route show default proto ra");
    let address = || {
        let list = shell(&machines, 1, "ip -6 -brief address show dev eth0 scope global -tentative");
        Ok(list.split([' ', '/']).find(|word| word.starts_with("fd31:77:")).map(str::to_owned))
    };
    let address = wait_for("an advertised address", PATIENCE, address).unwrap();
    assert_contains(&routes(), "dev eth0");

    cox(&machines, 1, &format!("server --detach {DUAL}"));
    let forwards =
        || Ok((shell(&machines, 1, "cat /proc/sys/net/ipv6/conf/all/forwarding").trim() == "1").then_some(()));
    wait_for("forwarding", PATIENCE, forwards).unwrap();
    assert_contains(&routes(), "dev eth0");
    let node = machines.kubectl().unwrap().get(&["node", "m1"]).unwrap();
    assert_eq!(node["status"]["addresses"][1]["address"], address);
}

/// The families of a list's addresses, as in `46`. `field` names the address in an item that is an object.
fn families(list: &Value, field: &str) -> String {
    let address = |item: &Value| item.get(field).unwrap_or(item).as_str().unwrap().to_owned();
    list.as_array().unwrap().iter().map(|item| if address(item).contains(':') { '6' } else { '4' }).collect()
}

fn url(address: &Value, port: &Value) -> String {
    let address = address.as_str().unwrap();
    if address.contains(':') { format!("http://[{address}]:{port}/") } else { format!("http://{address}:{port}/") }
}

/// A Pod on the second node is reached from the first in every way, in each of the `expected` families.
fn serves_an_app(machines: &Machines, kubectl: &Kubectl, expected: &str) {
    let archive = machines.home().join("web.tar");
    images::web().unwrap().write(&archive).unwrap();
    for (number, name) in [(1, "client"), (2, "web")] {
        cox(machines, number, &format!("image load {}", archive.display()));
        let container = json!({"name": name, "image": "web:dev", "imagePullPolicy": "Never", "args": ["8080"],
            "ports": [{"containerPort": 8080, "hostPort": 8088}],
            "readinessProbe": {"httpGet": {"port": 8080}, "periodSeconds": 1}});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}},
            "spec": {"nodeName": format!("m{number}"), "containers": [container]}});
        kubectl.apply(&pod.to_string()).unwrap();
    }
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec": {
        "type": "NodePort", "ipFamilyPolicy": "PreferDualStack", "selector": {"app": "web"},
        "ports": [{"port": 8080}]}});
    kubectl.apply(&service.to_string()).unwrap();
    kubectl.kubectl(&["create", "ingress", "web", "--rule=/*=web:8080"]).unwrap();
    kubectl.wait_ready("client").unwrap();
    let (pod, service) = (kubectl.wait_ready("web").unwrap(), kubectl.get(&["service", "web"]).unwrap());
    let (pod_ips, cluster_ips) = (&pod["status"]["podIPs"], &service["spec"]["clusterIPs"]);
    let host_ips = &pod["status"]["hostIPs"];
    assert_eq!([pod_ips, host_ips, cluster_ips].map(|list| families(list, "ip")), [expected; 3]);

    let port = json!(8080);
    let mut urls = vec!["http://web:8080/".to_owned()];
    for index in 0..expected.len() {
        kubectl.get(&["ipaddress", cluster_ips[index].as_str().unwrap()]).unwrap();
        urls.extend([url(&pod_ips[index]["ip"], &port), url(&cluster_ips[index], &port)]);
        urls.push(url(&host_ips[index]["ip"], &service["spec"]["ports"][0]["nodePort"]));
        urls.extend([80, 8088].map(|port| url(&host_ips[index]["ip"], &json!(port))));
    }
    for url in urls {
        let fetch = ["exec", "client", "--", "busybox", "timeout", "5", "busybox", "wget", "-qO-", &url];
        assert_eq!(wait_for(&url, PATIENCE, || Ok(kubectl.kubectl(&fetch).ok())).unwrap().trim(), "web");
    }
    if expected.contains('6') {
        let curl = "curl -sg --max-time 10 'http://[::1]:8088/'";
        assert_eq!(shell(machines, 2, &format!("{curl} --interface fd31:99::2")).trim(), "web");
        assert_eq!(shell(machines, 2, &format!("{curl} || echo $?")).trim(), "7", "the source ::1 is refused at once");
    }
    assert_contains(&cox(machines, 1, "check --network"), "0 errors");
    let connect = "busybox nc -w 5 $KUBERNETES_SERVICE_HOST 443 -e true";
    kubectl.kubectl(&["exec", "web", "--", "sh", "-ec", connect]).unwrap();
}
