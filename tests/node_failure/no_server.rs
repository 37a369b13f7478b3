//! While the only server is off, an agent finds out by itself which nodes are dead.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::process::Stdio;

use testkit::kubectl::PATIENCE;
use testkit::wait_for;

use crate::cluster::{Cluster, Size, get, get_on};
use crate::{COX, add_firewall};

const SERVER: usize = 1;
const PEER: usize = 2;
const CLIENT: usize = 3;
const NETFILTER: &str = "/proc/sys/net/netfilter";

/// The Ingress has a headless backend, whose endpoints the Service proxy does not see.
const MANIFEST: &str = "
apiVersion: v1
kind: Service
metadata: {name: members}
spec: {clusterIP: None, selector: {app: web}, ports: [{port: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: sticky}
spec: {sessionAffinity: ClientIP, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: members, port: {number: 8080}}}}
";

#[test]
#[ignore = "long; needs root, 3 nodes, conntrack, nft"]
fn an_agent_avoids_dead_nodes_while_no_server_responds() {
    let mut cluster = Cluster::start(COX, Size { servers: 1, agents: 2 }, &[]);
    cluster.kubectl.apply(MANIFEST).unwrap();
    let (web, ingress) = (cluster.service("web"), SocketAddr::from(([172, 31, 99, 3], 80)));
    let field = |object: &str, path: &str| cluster.kubectl.kubectl(&["get", object, "-o", &format!("jsonpath={path}")]);
    let pods = [SERVER, PEER].map(|number| field(&format!("pod/web-{number}"), "{.status.podIP}").unwrap());
    let [dead_pod, peer_pod] = &pods;
    let ingress_source = field("node/m3", "{.spec.podCIDR}").unwrap().replace("/24", "");
    let timeouts =
        format!("cd {NETFILTER}; cat nf_conntrack_tcp_timeout_established nf_conntrack_tcp_timeout_close_wait");
    assert_eq!(cluster.shell(CLIENT, &timeouts).split_whitespace().collect::<Vec<_>>(), ["86400", "3600"]);

    cluster.shell(
        CLIENT,
        &format!(
            "nft 'add table ip count; add chain ip count output {{ type filter hook output priority 0; }};
             add rule ip count output ip saddr {ingress_source} ip daddr {dead_pod} tcp flags syn counter'"
        ),
    );
    let ingress_connects = |cluster: &Cluster| cluster.shell(CLIENT, "nft list table ip count");
    cluster.wait_for_pod_in_service(CLIENT, ingress, SERVER);
    cluster.wait_for_pod_in_service(CLIENT, ingress, PEER);
    assert!(!ingress_connects(&cluster).contains("packets 0 "));
    wait_for_members(&cluster, &pods, [true, true]);
    wait_for("the rules for session affinity", PATIENCE, || {
        Ok(rules(&cluster).contains(&format!("sticky/tcp/80__{dead_pod}/")).then_some(()))
    })
    .unwrap();
    let open = wait_for("a connection to the server's Pod", PATIENCE, || {
        let connection = cluster.on(CLIENT, || TcpStream::connect(web))?;
        let port = connection.local_addr()?.port();
        let entry = format!("conntrack -L -p tcp --sport {port} --reply-src {dead_pod} 2>/dev/null");
        Ok(cluster.shell(CLIENT, &entry).contains("ESTABLISHED").then_some(connection))
    })
    .unwrap();

    // Only its Pod shows that the peer is alive.
    cluster.cox(PEER, &["down"]);
    add_firewall(&cluster, PEER, "ip protocol tcp drop");
    cluster.shell(PEER, "echo 1 > /proc/sys/net/ipv4/conf/eth0/arp_ignore");
    cluster.cut_power(SERVER);
    wait_until_avoided(&cluster, &["m1"]);
    assert_eq!(get_on(&open, PATIENCE).unwrap_err().kind(), ErrorKind::ConnectionReset);
    let connects = ingress_connects(&cluster);
    for address in [web, ingress] {
        for _ in 0..20 {
            assert_ne!(cluster.on(CLIENT, || get(address, PATIENCE)).unwrap(), "web-1");
        }
        cluster.wait_for_pod_in_service(CLIENT, address, PEER);
    }
    assert_eq!(ingress_connects(&cluster), connects);
    wait_for_members(&cluster, &pods, [false, true]);
    let table = rules(&cluster);
    assert!(!table.contains(&format!("sticky/tcp/80__{dead_pod}/")), "{table}");
    assert!(table.contains("chain service-default/first/"), "the last endpoint must stay: {table}");

    // Now only ARP shows it, to an agent that starts without a server and cannot set its sysctls.
    cluster.cox(CLIENT, &["down"]);
    cluster.shell(
        PEER,
        "echo 0 > /proc/sys/net/ipv4/conf/eth0/arp_ignore
         nft 'add chain ip firewall forward { type filter hook forward priority 0; policy drop; }'",
    );
    cluster.shell(
        CLIENT,
        &format!(
            r#"echo 60 > {NETFILTER}/nf_conntrack_tcp_timeout_close_wait
               mount --bind -o ro {NETFILTER} {NETFILTER}; rm "$DATA/run/network-problems/outage""#
        ),
    );
    let mut restart = cluster.agent(CLIENT).stdout(Stdio::null()).spawn().unwrap();
    wait_until_avoided(&cluster, &["m1"]);
    assert!(rules(&cluster).contains(&format!("sticky/tcp/80__{peer_pod}/")));
    cluster.machines.unplug(PEER).unwrap();
    wait_until_avoided(&cluster, &["m1", "m2"]);
    assert!(!rules(&cluster).contains(&format!("sticky/tcp/80__{peer_pod}/")));
    cluster.shell(PEER, "nft delete table ip firewall");
    cluster.machines.plug(PEER).unwrap();
    cluster.wait_for_pod_in_service(CLIENT, web, PEER);

    cluster.machines.boot(SERVER).unwrap();
    cluster.cox(SERVER, &["server", "--detach"]);
    cluster.wait_for_pod_in_service(CLIENT, web, SERVER);
    wait_until_avoided(&cluster, &[]);
    restart.wait().unwrap();
}

fn rules(cluster: &Cluster) -> String {
    cluster.shell(CLIENT, "nft list ruleset ip")
}

/// Waits until the client reports exactly these nodes for `cox status`, which it does after changing its rules.
fn wait_until_avoided(cluster: &Cluster, nodes: &[&str]) {
    let file = cluster.machines.machine(CLIENT).data().join("run/network-problems/outage");
    wait_for(&format!("m{CLIENT} to avoid {nodes:?}"), PATIENCE, || {
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let is_listed = |node: &&str| text.contains(&format!("node {node} does not respond"));
        Ok((text.lines().count() == nodes.len() && nodes.iter().all(is_listed)).then_some(()))
    })
    .unwrap();
}

/// Waits until the name of the headless Service has, or lacks, each of the addresses.
fn wait_for_members(cluster: &Cluster, addresses: &[String; 2], expected: [bool; 2]) {
    wait_for(&format!("DNS to list {addresses:?} as {expected:?}"), PATIENCE, || {
        let text = cluster.shell(CLIENT, "busybox nslookup -type=a members.default.svc.cluster.local 10.96.0.10 || :");
        let found = addresses.each_ref().map(|address| text.split_whitespace().any(|word| word == address));
        Ok((found == expected).then_some(()))
    })
    .unwrap();
}
