//! Traffic between machines: Pods, Services, DNS, NetworkPolicies, Ingresses, and the commands that test them.

use serde_json::{Value, json};
use testkit::net::run;
use testkit::topology::{AGENT, NODES, ROUTES, Route};

use super::COX;
use super::support::{Lab, eventually_fails, eventually_prints, prints, service};

#[test]
#[ignore = "needs root, cluster"]
fn pods_services_dns_and_policies_work_between_all_roles() {
    let lab = Lab::join();
    lab.start_web(&NODES);
    let fetch = |from: usize, address: &str| {
        lab.exec(&format!("web-{from}"), &format!("busybox timeout 10 wget -qO- http://{address}/"))
    };
    let pod_ip = |node: usize| lab.wait_ready(&format!("web-{node}"))["status"]["podIP"].as_str().unwrap().to_owned();
    for Route { from, to } in ROUTES {
        let name = format!("web-{to}");
        // It takes its port on every node, so no other test may use that one.
        let (mut balancer, port) = (service(&name), 8100 + to);
        balancer["metadata"]["name"] = json!(format!("balancer-{to}"));
        (balancer["spec"]["type"], balancer["spec"]["ports"][0]["port"]) = (json!("LoadBalancer"), json!(port));
        lab.create(&[balancer]);

        let spec = &lab.wait(&format!("service/{name}"), "to exist", |_| true)["spec"];
        let mut addresses = vec![format!("{}:8080", pod_ip(to)), spec["clusterIP"].as_str().unwrap().to_owned()];
        for node in NODES {
            let ip = &lab.machine(node).ip;
            addresses.extend([format!("{ip}:{}", spec["ports"][0]["nodePort"]), format!("{ip}:{port}")]);
        }
        for address in addresses {
            eventually_prints(&mut lab.curl(from, &format!("http://{address}/")), &[&name]);
            eventually_prints(&mut fetch(from, &address), &[&name]);
        }
        eventually_prints(&mut fetch(from, &name), &[&name]);
    }

    let policy = |name: &str, spec: Value| {
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
            "metadata": {"name": name}, "spec": spec})
    };
    let wait_blocked = |from: usize, to: usize| {
        eventually_fails(&mut lab.exec(&format!("web-{from}"), &format!("nc -w 2 {} 8080", pod_ip(to))), "timed out");
    };
    let select = |node: usize| json!({"matchLabels": {"app": format!("web-{node}")}});
    lab.create(&[policy("deny", json!({"podSelector": {}}))]);
    for Route { from, to } in ROUTES {
        wait_blocked(from, to);
        let allow = json!({"podSelector": select(to), "ingress": [{"from": [{"podSelector": select(from)}]}]});
        lab.create(&[policy(&format!("allow-{to}"), allow)]);
        eventually_prints(&mut fetch(from, &format!("web-{to}")), &[&format!("web-{to}")]);
        wait_blocked(NODES.into_iter().find(|node| ![from, to].contains(node)).unwrap(), to);
    }
}

#[test]
#[ignore = "needs root, cluster"]
fn every_node_serves_ingresses_and_sends_load() {
    let lab = Lab::join();
    lab.start_targets();
    for Route { from, to } in ROUTES {
        let (name, host) = (format!("web-{to}"), format!("web-{to}.{}.test", lab.namespace()));
        run(&mut lab.cox(from, &format!("create ingress {name} --rule={host}/*={name}:80"))).unwrap();
        for node in NODES {
            let request = format!("-H Host:{host} http://{}/", lab.machine(node).ip);
            eventually_prints(&mut lab.curl(from, &request), &[&name]);
        }
        let has_address = |ingress: &Value| ingress["status"]["loadBalancer"]["ingress"][0].is_object();
        lab.wait(&format!("ingress/{name}"), "an address", has_address);
        let service = lab.wait(&format!("service/{name}"), "to exist", |_| true);
        eventually_prints(&mut lab.curl(from, service["spec"]["clusterIP"].as_str().unwrap()), &[&name]);
        for kind in ["service", "ingress"] {
            let load = format!("load {kind}/{name} --rate=10 --duration=500ms --timeout=2m -o json");
            let report: Value = serde_json::from_str(&run(&mut lab.cox(from, &load)).unwrap()).unwrap();
            assert_eq!(report["statuses"], json!({"200": 5}), "{report}");
        }
    }
}

#[test]
#[ignore = "needs root, cluster"]
fn the_network_check_passes_on_every_node() {
    let lab = Lab::join();
    let mut check = lab.machine(AGENT).command(COX).unwrap();
    check.args("check --network --timeout=2m -o json --kubeconfig".split(' ')).arg(lab.kubectl(AGENT).kubeconfig);
    let report: Value = serde_json::from_str(&run(&mut check).unwrap()).unwrap();
    assert_eq!([&report["errors"], &report["warnings"]], [0, 0], "{report:#}");
    for node in NODES {
        for path in ["pod-to-pod", "service", "node-to-pod", "dns", "api"] {
            let passed = |it: &Value| it["check"] == path && it["node"] == format!("m{node}") && it["status"] == "ok";
            assert!(report["findings"].as_array().unwrap().iter().any(passed), "{path} from m{node}: {report:#}");
        }
    }
    eventually_prints(&mut lab.local(AGENT, "status"), &["3 of 3 servers reachable and ready"]);
}

#[test]
#[ignore = "needs root, cluster"]
fn an_external_ip_takes_no_traffic_from_another_service() {
    let lab = Lab::join();
    lab.start_web(&[1, 2]);
    let cluster_ip = |name: &str| {
        let found = lab.wait(&format!("service/{name}"), "a cluster IP", |it| it["spec"]["clusterIP"].is_string());
        found["spec"]["clusterIP"].as_str().unwrap().to_owned()
    };
    let taken = cluster_ip("web-2");
    eventually_prints(&mut lab.curl(1, &taken), &["web-2"]);
    let spec = json!({"selector": {"app": "web-1"}, "ports": [{"port": 80, "targetPort": 8080}],
        "externalIPs": [taken]});
    lab.create(&[json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "first-by-name"}, "spec": spec})]);
    eventually_prints(&mut lab.curl(1, &cluster_ip("first-by-name")), &["web-1"]);
    prints(&mut lab.curl(1, &taken), &["web-2"]);
}
