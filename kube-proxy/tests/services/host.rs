//! Services beside the node's own programs: 127.0.0.1, and ports that a program listens on.

use std::net::{TcpListener, UdpSocket};

use super::*;

/// A LoadBalancer Service on a port of the node's address and on node port 30080, with Pod `a` behind it.
fn expose(world: &World, protocol: &str, port: u16, source_ranges: &[&str]) {
    let spec = json!({"type": "LoadBalancer", "clusterIP": "10.96.0.80", "loadBalancerSourceRanges": source_ranges,
        "ports": [{"port": port, "protocol": protocol, "nodePort": 30080}]});
    let status = json!({"loadBalancer": {"ingress": [{"ip": NODE_IP}]}});
    let metadata = json!({"name": "web", "namespace": "default"});
    world.api.put("services", json!({"metadata": metadata, "spec": spec, "status": status}));
    world.endpoints("web", protocol, &[2]);
}

#[test]
#[ignore = "needs root"]
fn ports_respond_on_loopback_also_while_the_proxy_is_stopped() {
    let mut world = World::new();
    expose(&world, "UDP", 80, &[]);
    let client = world.node.udp("127.0.0.1:30080");
    eventually("UDP on loopback", || client.ask().is_ok_and(|reply| reply.server == "a"));
    world.endpoints("web", "UDP", &[3]);
    eventually("UDP to follow its endpoint", || client.ask().is_ok_and(|reply| reply.server == "b"));

    expose(&world, "TCP", 80, &[]);
    answered_by(&world.node, "127.0.0.1:80", &["a"]);
    world.stop();
    answered_by(&world.node, "127.0.0.1:30080", &["a"]);
}

/// As in an unprivileged system container, where newer kernels refuse the rules for 127.0.0.1.
#[test]
#[ignore = "needs root"]
fn services_work_in_a_user_namespace() {
    let output = std::process::Command::new("unshare")
        .args(["--user", "--map-root-user", "--net"])
        // By its path, the program may be out of reach there: in another user's home directory.
        .stdin(std::fs::File::open("/proc/self/exe").unwrap())
        .arg("/proc/self/fd/0")
        .args(["--ignored", "--exact", "endpoints_reach_themselves"])
        .output()
        .unwrap();
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(stdout.contains(" 1 passed"), "{stdout}{stderr}");
}

/// Whether a datagram that `sender` routes to 127.0.0.1 through the node arrives at `target`. A second one follows it
/// to the node's address, so that a negative result needs no timeout.
fn reaches(world: &World, sender: &Netns, port: u16, target: &UdpSocket) -> bool {
    let control = world.node.run(|| UdpSocket::bind((NODE_IP, 0)).unwrap());
    control.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    sender.run(|| {
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        socket.send_to(b"?", ("127.0.0.1", port)).unwrap();
        socket.send_to(b"?", control.local_addr().unwrap()).unwrap();
    });
    control.recv(&mut [0; 8]).unwrap();
    target.set_nonblocking(true).unwrap();
    target.recv(&mut [0; 8]).is_ok()
}

#[test]
#[ignore = "needs root, nft"]
fn neighbours_and_pods_never_reach_loopback() {
    let mut world = World::new();
    let secret = world.node.run(|| UdpSocket::bind("127.0.0.1:5353").unwrap());
    let endpoint = world.pods["b"].run(|| UdpSocket::bind("0.0.0.0:9090").unwrap());
    expose(&world, "UDP", 80, &[]);
    let slice = json!({"metadata": {"name": "web-1", "namespace": "default",
            "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "endpoints": [{"addresses": ["10.244.0.3"]}],
        "ports": [{"name": "", "port": 9090, "protocol": "UDP"}]});
    world.api.put("endpointslices", slice);
    eventually("the node itself to reach the node port", || reaches(&world, &world.node, 30080, &endpoint));
    world.stop();
    while endpoint.recv(&mut [0; 8]).is_ok() {}

    let senders = [(&world.outside, "eth0", NODE_IP), (&world.pods["c"], "pod-c", "10.244.0.1")];
    for (sender, link, gateway) in senders {
        sender.ip("address flush dev lo");
        sender.sysctl("net/ipv4/conf/eth0/route_localnet", "1");
        sender.ip(&format!("route add 127.0.0.1/32 via {gateway} dev eth0"));
        assert!(!reaches(&world, sender, 30080, &endpoint), "{link}");
        assert!(!reaches(&world, sender, 5353, &secret), "{link}");
    }
    world.node.command("nft", "flush ruleset");
    for (sender, link, _) in senders {
        assert!(!reaches(&world, sender, 5353, &secret), "{link}");
        // The same datagram does arrive with the setting that other proxies use.
        world.node.sysctl(&format!("net/ipv4/conf/{link}/route_localnet"), "1");
        eventually("the control datagram", || reaches(&world, sender, 5353, &secret));
        while secret.recv(&mut [0; 8]).is_ok() {}
    }
}

#[test]
#[ignore = "needs root"]
fn a_program_on_the_node_keeps_its_port() {
    let mut world = World::new();
    world.node.serve("before", 21);
    expose(&world, "TCP", 21, &[]);
    answered_by(&world.outside, "192.168.50.1:30080", &["a"]);
    for (from, to) in [(&world.outside, "192.168.50.1:21"), (&world.node, "192.168.50.1:21")] {
        assert_eq!(from.ask_within(to, Duration::from_secs(60)).unwrap().server, "before");
    }

    // The kernel alone protects a program that starts later, even from source ranges that would drop its clients.
    expose(&world, "TCP", 22, &["192.168.51.0/24"]);
    answered_by(&world.node, "127.0.0.1:22", &["a"]);
    world.stop();
    world.node.serve("sshd", 22);
    assert_eq!(world.outside.ask_within("192.168.50.1:22", Duration::from_secs(60)).unwrap().server, "sshd");

    // A listener on 127.0.0.1, as `kubectl port-forward` opens it, takes only that address.
    let local = world.node.run(|| TcpListener::bind("127.0.0.1:23").unwrap());
    local.set_nonblocking(true).unwrap();
    expose(&world, "TCP", 23, &[]);
    world.start();
    answered_by(&world.outside, "192.168.50.1:23", &["a"]);
    let _client = world.node.run(|| TcpStream::connect("127.0.0.1:23").unwrap());
    eventually("the local listener to get the connection", || local.accept().is_ok());
}
