//! NetworkPolicies on two nodes, with real packets. The isolated Pods run on the agent, which has only a node's rights.

#![allow(clippy::unwrap_used)]

mod lab;
mod webhook;

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use lab::{ATTEMPT, Host, Lab, wait_allowed};
use serde_json::{Value, json};
use testkit::kubectl::PATIENCE;
use testkit::{sctp, wait_for};

const HTTP: u16 = 8080;
const ADMIN: u16 = 8081;
const HOST_PORT: u16 = 8088;
const NODE_PORT: u16 = 30080;
const SERVICE_IP: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 80);

/// `web` is the isolated server. Policies allow the Pods with `app=client`, and not `other`.
struct Pods {
    web: Host,
    near_client: Host,
    far_client: Host,
    near_other: Host,
    far_other: Host,
}

#[test]
#[ignore = "needs root, 2 nodes, conntrack, nft"]
fn policies_isolate_pods_across_two_nodes() {
    let lab = Lab::start();
    let pods = start_pods(&lab);
    let [http, _admin] = [pods.web.listen(HTTP), pods.web.listen(ADMIN)];
    wait_allowed("any client while no policy exists", || pods.far_other.reaches((SERVICE_IP, 80).into()));
    assert_eq!([lab.table(1), lab.table(2)], [None, None]);

    a_pod_is_isolated_from_its_first_packet(&lab, &pods);
    ingress_rules_hold_on_every_path(&lab, &pods);
    udp_and_sctp_ports_are_matched(&lab, &pods);
    forged_sources_and_ipv6_are_dropped(&lab, &pods);
    the_ingress_needs_a_rule_but_probes_do_not(&lab, &pods, &http);
    a_deleted_pod_leaves_no_connection(&lab, &pods);
    nodes_read_only_the_addresses_of_other_pods(&lab);
    rules_survive_restarts_and_flushes(&lab, &pods);
    the_table_is_removed_when_it_is_not_needed(&lab, &pods);
}

fn start_pods(lab: &Lab) -> Pods {
    let mut web = lab.manifest("web", 2, "web", "");
    web["spec"]["containers"][0]["ports"] = json!([{"name": "http", "containerPort": HTTP, "hostPort": HOST_PORT}]);
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
        "spec": {"type": "NodePort", "clusterIP": SERVICE_IP, "selector": {"app": "web"},
            "ports": [{"port": 80, "targetPort": "http", "nodePort": NODE_PORT}]},
    });
    lab.apply(&[
        service,
        web,
        lab.manifest("near-client", 2, "client", ""),
        lab.manifest("far-client", 1, "client", ""),
        lab.manifest("near-other", 2, "other", ""),
        lab.manifest("far-other", 1, "other", ""),
    ]);
    Pods {
        web: lab.pod("web"),
        near_client: lab.pod("near-client"),
        far_client: lab.pod("far-client"),
        near_other: lab.pod("near-other"),
        far_other: lab.pod("far-other"),
    }
}

fn policy(name: &str, app: &str, mut spec: Value) -> Value {
    spec["podSelector"] = json!({"matchLabels": {"app": app}});
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": name}, "spec": spec})
}

/// The cluster's first policy and its Pod come from one `kubectl apply`.
fn a_pod_is_isolated_from_its_first_packet(lab: &Lab, pods: &Pods) {
    let older = wait_for("a connection", PATIENCE, || Ok(pods.near_other.connect((SERVICE_IP, 80).into()))).unwrap();
    let (server, agent) = (lab.node(1), lab.node(2));
    let listener = pods.near_other.listen(HTTP);
    let _on_the_node = agent.listen(ADMIN);
    let dns = json!({
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}},
        "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}},
    });
    let egress = json!([
        {"to": [dns], "ports": [{"protocol": "UDP", "port": 53}]},
        {"to": [{"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8", format!("{}/32", agent.ip)]}}]},
    ]);
    let script = format!("nc -w 1 {} {HTTP} </dev/null", pods.near_other.ip);
    lab.apply(&[
        policy("locked", "locked", json!({"policyTypes": ["Egress"], "egress": egress})),
        lab.manifest("locked", 2, "locked", &script),
    ]);
    let locked = lab.pod("locked");
    assert!(listener.accept().is_err(), "the Pod's first connection got through");
    lab.wait_denied("egress to a Pod", &locked.egress_chain(), || locked.reaches(pods.near_other.at(HTTP)));
    lab.wait_denied("egress to its node", &locked.egress_chain(), || locked.reaches(agent.at(ADMIN)));
    wait_allowed("the API through its Service", || locked.reaches(([10, 96, 0, 1], 443).into()));
    wait_allowed("the API at its address", || locked.reaches(server.at(6443)));
    wait_allowed("cluster DNS", || resolves(&locked));
    assert!(!locked.reaches(([10, 96, 0, 10], 53).into()), "DNS over TCP");
    let port = older.local_addr().unwrap().port().to_string();
    let tracked = lab.on(2, "conntrack", &["-L", "-p", "tcp", "--sport", &port]).unwrap();
    assert!(tracked.contains(&SERVICE_IP.to_string()), "the first policy disturbed an open connection: {tracked}");
}

fn udp_socket(host: &Host, port: u16) -> UdpSocket {
    let socket = host.within(|| UdpSocket::bind(host.at(port)).unwrap());
    socket.set_read_timeout(Some(ATTEMPT)).unwrap();
    socket
}

fn resolves(pod: &Host) -> bool {
    let query = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x03web\x07default\x03svc\x07cluster\x05local\0\0\x01\0\x01";
    let (socket, mut response) = (udp_socket(pod, 0), [0; 512]);
    socket.send_to(query, "10.96.0.10:53").unwrap();
    socket.recv(&mut response).is_ok_and(|length| response[..length].ends_with(&SERVICE_IP.octets()))
}

fn ingress_rules_hold_on_every_path(lab: &Lab, pods: &Pods) {
    let ports = json!([
        {"port": "http"}, {"protocol": "UDP", "port": 5000, "endPort": 5010}, {"protocol": "SCTP", "port": 6000},
    ]);
    let from = json!([{"podSelector": {"matchLabels": {"app": "client"}}}]);
    // The Pod connects once, as soon as it starts, and idles only if that succeeds.
    let script = format!("nc -w 100 {} {HTTP} -e true || exec sleep 1000", pods.web.ip);
    lab.apply(&[
        policy("web", "web", json!({"ingress": [{"from": from, "ports": ports}]})),
        lab.manifest("eager", 1, "client", &script),
    ]);
    lab.pod("eager");
    let (chain, agent) = (pods.web.ingress_chain(), lab.node(2));
    println!("packets of a new client that were dropped: {}", lab.denied(&chain).unwrap_or_default());
    let service = SocketAddr::from((SERVICE_IP, 80));
    for (client, other) in [(&pods.near_client, &pods.near_other), (&pods.far_client, &pods.far_other)] {
        for target in [pods.web.at(HTTP), service, agent.at(NODE_PORT), agent.at(HOST_PORT)] {
            lab.wait_denied(&format!("{} to {target}", other.ip), &chain, || other.reaches(target));
            wait_allowed(&format!("{} to {target}", client.ip), || client.reaches(target));
        }
    }
    wait_allowed("a node port of the client's own node", || pods.far_client.reaches(lab.node(1).at(NODE_PORT)));
    lab.wait_denied("another port", &chain, || pods.far_client.reaches(pods.web.at(ADMIN)));
    lab.wait_denied("another node", &chain, || lab.node(1).reaches(pods.web.at(HTTP)));
    for target in [service, agent.at(NODE_PORT), agent.at(HOST_PORT)] {
        wait_allowed(&format!("the Pod itself through {target}"), || pods.web.reaches(target));
    }
}

fn udp_and_sctp_ports_are_matched(lab: &Lab, pods: &Pods) {
    let delivers = |port| {
        let server = udp_socket(&pods.web, port);
        udp_socket(&pods.far_client, 0).send_to(b"x", pods.web.at(port)).unwrap();
        server.recv(&mut [0; 8]).is_ok()
    };
    wait_allowed("the last UDP port of a range", || delivers(5010));
    lab.wait_denied("the next UDP port", &pods.web.ingress_chain(), || delivers(5011));

    let [client, server] = [&pods.far_client, &pods.web].map(|pod| pod.within(|| sctp::Raw::open().unwrap()));
    let associates = |port| {
        client.ask(7000, (pods.web.ip, port), std::time::Duration::ZERO).unwrap();
        server.answer(port, ATTEMPT).unwrap()
    };
    wait_allowed("an SCTP port", || associates(6000));
    lab.wait_denied("another SCTP port", &pods.web.ingress_chain(), || associates(6001));
}

fn forged_sources_and_ipv6_are_dropped(lab: &Lab, pods: &Pods) {
    let (sender, forged) = (&pods.near_other, pods.far_client.ip);
    let server = udp_socket(&pods.web, 5000);
    sender.run(&["ip", "address", "add", &format!("{forged}/32"), "dev", "lo"]);
    let socket = sender.within(|| UdpSocket::bind((forged, 0)).unwrap());
    lab.wait_denied("a forged source", "check-source", || {
        socket.send_to(b"x", pods.web.at(5000)).unwrap();
        server.recv(&mut [0; 8]).is_ok()
    });
    sender.run(&["ip", "address", "del", &format!("{forged}/32"), "dev", "lo"]);

    let on_the_node = lab.node(2).within(|| UdpSocket::bind("[::]:5000").unwrap());
    on_the_node.set_read_timeout(Some(ATTEMPT)).unwrap();
    let link = sender.within(|| nix::net::if_::if_nametoindex("eth0").unwrap());
    let socket = sender.within(|| UdpSocket::bind("[::]:0").unwrap());
    // Sending fails until the Pod's link-local address is ready.
    let send = || socket.send_to(b"x", format!("[ff02::1%{link}]:5000"));
    wait_for("a link-local address", PATIENCE, || Ok(send().ok())).unwrap();
    lab.wait_denied("IPv6 to the node", "check-source", || send().is_ok() && on_the_node.recv(&mut [0; 8]).is_ok());
}

fn the_ingress_needs_a_rule_but_probes_do_not(lab: &Lab, pods: &Pods, web: &TcpListener) {
    wait_allowed("the Pod's own node", || lab.node(2).reaches(pods.web.at(ADMIN)));
    lab.apply(&[json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "web"},
        "spec": {"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}},
    })]);
    // Whether a request to the node makes its proxy connect to the Pod.
    let is_forwarded = |node: &Host| {
        while web.accept().is_ok() {}
        let Some(mut client) = node.connect(node.at(80)) else { return false };
        client.write_all(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n").unwrap();
        client.set_read_timeout(Some(ATTEMPT * 4)).unwrap();
        // It returns at once if the proxy is denied.
        _ = client.read(&mut [0]);
        web.accept().is_ok()
    };
    let nodes = [lab.node(1), lab.node(2)];
    for node in &nodes {
        lab.wait_denied("the Ingress", &pods.web.ingress_chain(), || is_forwarded(node));
    }
    lab.kubectl.apply(include_str!("../../manifests/network-policy/allow-ingress.yaml")).unwrap();
    for node in &nodes {
        wait_allowed("the Ingress", || is_forwarded(node));
    }
}

fn a_deleted_pod_leaves_no_connection(lab: &Lab, pods: &Pods) {
    let eager = lab.pod("eager");
    let address = eager.ip.to_string();
    let _open = wait_for("a connection", PATIENCE, || Ok(eager.connect(pods.web.at(HTTP)))).unwrap();
    let tracked = || lab.on(2, "conntrack", &["-L", "-s", &address]).unwrap().contains("ESTABLISHED");
    assert!(tracked());
    lab.kubectl.kubectl(&["delete", "pod", "eager"]).unwrap();
    wait_for("the server's node to forget the connection", PATIENCE, || Ok((!tracked()).then_some(()))).unwrap();
}

fn nodes_read_only_the_addresses_of_other_pods(lab: &Lab) {
    let as_node = |path| ["get", "--raw", path, "--as=system:node:m2", "--as-group=system:nodes"];
    let view = lab.kubectl.kubectl(&as_node("/api/v1/podaddresses")).unwrap();
    assert!(view.contains("far-client") && !view.contains("MARKER"), "{view}");
    let refusal = lab.kubectl.kubectl_fails(&as_node("/api/v1/pods")).unwrap();
    assert!(refusal.contains("forbidden"), "{refusal}");
}

fn rules_survive_restarts_and_flushes(lab: &Lab, pods: &Pods) {
    let other_connects = || pods.far_other.reaches(pods.web.at(HTTP));
    let chain = pods.web.ingress_chain();
    let listener = pods.far_client.listen(HTTP);
    let mut client = wait_for("a connection", PATIENCE, || Ok(pods.web.connect(pods.far_client.at(HTTP)))).unwrap();
    let (mut server, _) = wait_for("its other end", PATIENCE, || Ok(listener.accept().ok())).unwrap();

    lab.kill_agent();
    lab.wait_denied("a client while cox is down", &chain, other_connects);
    wait_allowed("a client while cox is down", || pods.far_client.reaches(pods.web.at(HTTP)));
    lab.kubectl.kubectl(&["label", "pod", "near-other", "app=client", "--overwrite"]).unwrap();
    std::thread::scope(|scope| {
        let restart = scope.spawn(|| {
            lab.start_agent(&[]);
            wait_allowed("a Pod that was relabelled meanwhile", || pods.near_other.reaches(pods.web.at(HTTP)));
        });
        while !restart.is_finished() {
            assert!(!other_connects(), "the restart opened the Pod");
        }
    });
    // The reply direction of a connection that no ingress rule would allow.
    server.write_all(b"x").unwrap();
    client.set_read_timeout(Some(PATIENCE)).unwrap();
    client.read_exact(&mut [0]).unwrap();

    lab.on(2, "nft", &["delete", "table", "inet", &lab.table(2).unwrap()]).unwrap();
    lab.wait_denied("a client after the table was deleted", &chain, other_connects);
    let log = lab.machines.machine(2).log();
    assert!(!log.contains("failed to update the NetworkPolicy rules"), "{log}");
}

fn the_table_is_removed_when_it_is_not_needed(lab: &Lab, pods: &Pods) {
    let wait_table = |number, exists: bool| {
        let what = format!("machine {number} to {} its table", if exists { "create" } else { "remove" });
        wait_for(&what, PATIENCE, || Ok((lab.table(number).is_some() == exists).then_some(()))).unwrap();
    };
    let wait_report = |number, text: &str| {
        let status = || lab.machines.cox(number, &["status"])?.output().map_err(anyhow::Error::from);
        wait_for(text, PATIENCE, || Ok(String::from_utf8_lossy(&status()?.stdout).contains(text).then_some(())))
            .unwrap();
    };
    std::fs::write(lab.machines.home().join("cni/10-other.conf"), "{}").unwrap();
    lab.kubectl.kubectl(&["delete", "networkpolicy", "locked"]).unwrap();
    wait_report(2, "cox does not enforce NetworkPolicies on node m2");
    let what = "a client of a Pod that is older than the CNI configuration";
    lab.wait_denied(what, &pods.web.ingress_chain(), || pods.far_other.reaches(pods.web.at(ADMIN)));
    std::fs::remove_file(lab.machines.home().join("cni/10-other.conf")).unwrap();

    lab.kill_agent();
    lab.start_agent(&["--disable", "network-policy"]);
    wait_table(2, false);
    wait_allowed("any client", || pods.far_other.reaches(pods.web.at(ADMIN)));

    lab.kubectl.kubectl(&["delete", "networkpolicies", "--all"]).unwrap();
    wait_table(1, false);
    lab.apply(&[policy("deny", "web", json!({}))]);
    wait_table(1, true);
    lab.cox(1, &["reset", "--yes"]);
    assert_eq!(lab.table(1), None);
}
