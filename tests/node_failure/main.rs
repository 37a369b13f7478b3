//! Node failure detection: a dead machine leaves its Services, and a live one stays whatever else goes wrong.

#![allow(clippy::unwrap_used)]

mod cluster;
mod no_server;
mod outage;

use std::io::ErrorKind;
use std::net::TcpStream;
use std::time::Duration;

use cluster::{Cluster, Size, get, get_on};
use testkit::kubectl::PATIENCE;
use testkit::wait_for;

const COX: &str = env!("CARGO_BIN_EXE_cox");

#[test]
#[ignore = "needs root, 4 nodes, nft"]
fn a_dead_leader_leaves_its_services_before_it_is_replaced() {
    let flags = ["--default-unreachable-toleration-seconds=900", "--default-not-ready-toleration-seconds=800"];
    let mut cluster = Cluster::start(COX, Size { servers: 3, agents: 1 }, &flags);
    let seconds = ["get", "pod", "web-1", "-o=jsonpath={.spec.tolerations[*].tolerationSeconds}"];
    assert_eq!(cluster.kubectl.kubectl(&seconds).unwrap(), "800 900");
    let (web, first) = (cluster.service("web"), cluster.service("first"));
    cluster.wait_for_pod_in_service(4, first, 1);
    let open = cluster.on(4, || TcpStream::connect(first).unwrap());
    wait_until_probed(&cluster, 1, &[2, 3]);

    // With this lease duration no other server can take over, so the EndpointSlices stay as they are.
    let lease = ["-n", "kube-system", "patch", "lease", "kube-controller-manager", "--type=merge", "-p"];
    let patch_lease = |cluster: &Cluster, spec: &str| {
        let patch = format!(r#"{{"spec":{spec}}}"#);
        wait_for("the store to accept a write", PATIENCE, || {
            Ok(cluster.kubectl.kubectl(&[&lease[..], &[patch.as_str()]].concat()).ok())
        })
        .unwrap();
    };
    cluster.cut_power(1);
    patch_lease(&cluster, r#"{"holderIdentity":"m1_dead","leaseDurationSeconds":3600}"#);
    assert_eq!(cluster.wait_for_ready("node/m1", "Unknown"), "NodeUnreachable");
    let event = cluster.wait_for_event("m1", "NodeUnreachable");
    assert!(event.contains("does not respond to probes from m"), "{event}");

    // The open connection is reset instead of hanging, and new ones avoid the dead Pod.
    assert_eq!(get_on(&open, PATIENCE).unwrap_err().kind(), ErrorKind::ConnectionReset);
    for _ in 0..30 {
        assert_ne!(cluster.on(4, || get(web, PATIENCE)).unwrap(), "web-1");
    }
    assert_eq!(cluster.leader(), "m1");
    assert!(cluster.is_pod_ready(1), "no controller has run");

    patch_lease(&cluster, r#"{"holderIdentity":""}"#);
    cluster.wait_for_ready("pod/web-1", "False");
    let status = cluster.cox(3, &["status"]);
    assert!(status.contains("node m1 is not Ready: Node m1 does not respond to probes"), "{status}");

    cluster.machines.boot(1).unwrap();
    cluster.cox(1, &[&["server", "--detach"][..], &flags].concat());
    cluster.wait_for_pod_in_service(4, web, 1);
    cluster.wait_for_event("m1", "NodeReachable");
    assert!(cluster.events("NodeUnreachable").iter().all(|event| event.starts_with("m1: ")));

    // Without a quorum nobody can declare a node down, so the remaining server and the agent probe by themselves.
    cluster.cut_power(1);
    cluster.cut_power(2);
    for client in [3, 4] {
        wait_for(&format!("m{client} to avoid the dead servers"), PATIENCE, || {
            Ok(cluster.on(client, || (0..30).all(|_| get(web, Duration::from_secs(2)).is_ok())).then_some(()))
        })
        .unwrap();
    }
}

/// Waits until each server has completed a probe of the node, which is when it starts to trust failed ones.
fn wait_until_probed(cluster: &Cluster, node: usize, servers: &[usize]) {
    cluster.shell(
        node,
        "nft 'add table ip probes; add set ip probes seen { type ipv4_addr; flags dynamic; };
              add chain ip probes input { type filter hook input priority -10; };
              add rule ip probes input tcp dport 10250 tcp flags rst add @seen { ip saddr }'",
    );
    wait_for(&format!("the servers to probe m{node}"), PATIENCE, || {
        let seen = cluster.shell(node, "nft list set ip probes seen");
        Ok(servers.iter().all(|server| seen.contains(&cluster.machines.machine(*server).ip)).then_some(()))
    })
    .unwrap();
}

fn add_firewall(cluster: &Cluster, node: usize, rule: &str) {
    let chain = "add chain ip firewall input { type filter hook input priority 0; }";
    cluster.shell(node, &format!("nft 'add table ip firewall; {chain}; add rule ip firewall input {rule}'"));
}

#[test]
#[ignore = "long; needs root, 7 nodes, nft"]
fn live_machines_are_not_declared_down() {
    const PARTITIONED: usize = 3;
    const FIREWALLED: usize = 4;
    const FROZEN: usize = 5;
    const STOPPED: usize = 6;
    const WITHOUT_PODS: usize = 7;
    let cluster = Cluster::start(COX, Size { servers: 1, agents: 6 }, &[]);
    let web = cluster.service("web");
    (2..=7).for_each(|node| wait_until_probed(&cluster, node, &[1]));

    // The peers of the partitioned node reach it only through the Pod network.
    add_firewall(&cluster, PARTITIONED, "ip saddr 172.31.99.1 drop");
    add_firewall(&cluster, PARTITIONED, "ip daddr 172.31.99.3 tcp dport 10250 drop");
    add_firewall(&cluster, FIREWALLED, "tcp dport { 9, 10250 } drop");
    cluster.shell(FROZEN, r#"kill -STOP "$(cat "$DATA/cox.pid")""#);
    cluster.cox(STOPPED, &["down"]);
    // No kubelet reports that these Pods have stopped. As after a reboot, the machine responds but has no Pod network.
    cluster.cox(WITHOUT_PODS, &["down"]);
    cluster.cox(WITHOUT_PODS, &["down", "--pods", "--timeout=1"]);
    let event = cluster.wait_for_event("m4", "NodeProbesBlocked");
    assert!(event.contains("Allow TCP port 10250"), "{event}");
    // Now nothing shows that this machine is alive, but its probes are known to mean nothing.
    cluster.cox(FIREWALLED, &["down"]);

    for node in [PARTITIONED, FIREWALLED, FROZEN, STOPPED, WITHOUT_PODS] {
        assert_eq!(cluster.wait_for_ready(&format!("node/m{node}"), "Unknown"), "NodeStatusUnknown", "m{node}");
    }
    // As in Kubernetes, Pods leave their Services when the Lease expires, unless there is a sign that they serve.
    cluster.wait_for_ready("pod/web-4", "False");
    cluster.wait_for_ready("pod/web-7", "False");
    cluster.wait_for_event("m3", "NodePartitioned");
    for node in [PARTITIONED, FROZEN, STOPPED] {
        cluster.wait_for_event(&format!("m{node}"), "NodeEndpointsKept");
        assert!(cluster.is_pod_ready(node), "m{node}");
        cluster.wait_for_pod_in_service(2, web, node);
    }
    assert_eq!(cluster.events("NodeUnreachable"), [""; 0]);
    // The server's own proxy leaves out the endpoint that it cannot reach.
    cluster.shell(
        PARTITIONED,
        "nft 'add chain ip firewall forward { type filter hook forward priority 0; };
        add rule ip firewall forward ip saddr { 172.31.99.1, 10.244.0.0/24 } drop'",
    );
    wait_for("the server to avoid the partitioned node", PATIENCE, || {
        Ok(cluster.on(1, || (0..60).all(|_| get(web, Duration::from_secs(5)).is_ok())).then_some(()))
    })
    .unwrap();

    // A node that was kept is still declared down once its peers lose it too, and returns when the network does.
    cluster.machines.unplug(PARTITIONED).unwrap();
    cluster.wait_for_ready("pod/web-3", "False");
    assert_eq!(cluster.wait_for_ready("node/m3", "Unknown"), "NodeUnreachable");
    cluster.shell(PARTITIONED, "nft delete table ip firewall");
    cluster.machines.plug(PARTITIONED).unwrap();
    cluster.wait_for_ready("pod/web-3", "True");
    cluster.wait_for_pod_in_service(2, web, PARTITIONED);
}
