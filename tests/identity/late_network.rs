//! Starts before the network is there: a late DHCP lease beside Docker's bridge, a late server, and no network at all.

use std::os::unix::net::UnixDatagram;
use std::sync::mpsc::{self, Receiver};

use testkit::kubectl::PATIENCE;
use testkit::{Machines, Service, wait_for};

use crate::support::{COX, SERVER, cox, sh, token, wait_node_at};

const LEASE_SCRIPT: &str = r#"#!/bin/sh
[ "$1" = bound ] || exit 0
ip address add "$ip/$mask" dev "$interface"
ip route replace default via "$router"
"#;

/// A command that runs as under systemd.
struct Unit {
    notifications: Receiver<String>,
    _process: Service,
}

impl Unit {
    fn start(machines: &Machines, number: usize, name: &str, words: &[&str]) -> Self {
        let socket = machines.home().join(name);
        let (listener, (sender, notifications)) = (UnixDatagram::bind(&socket).unwrap(), mpsc::channel());
        // A socket that nobody reads would block the process.
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(length) = listener.recv(&mut buffer) {
                drop(sender.send(String::from_utf8_lossy(&buffer[..length]).into_owned()));
            }
        });
        let mut command = machines.cox(number, words).unwrap();
        let process = Service::start(command.env("NOTIFY_SOCKET", &socket), &socket.with_extension("log")).unwrap();
        Self { notifications, _process: process }
    }

    fn wait_for_notification(&self, prefix: &str) {
        while !self.notifications.recv_timeout(PATIENCE).expect(prefix).starts_with(prefix) {}
    }
}

fn assert_status_has(machines: &Machines, number: usize, part: &str) {
    let status = cox(machines, number, &["status"]).unwrap();
    assert!(status.contains(part), "{status}");
}

/// Starts a DHCP server on the switch, and returns when the first machine has its lease.
fn lease(machines: &Machines) {
    let home = machines.home().display();
    let settings = format!(
        "interface switch\nstart 172.31.99.1\nend 172.31.99.1\nmax_leases 1\noption subnet 255.255.255.0\n\
         option router 172.31.99.254\nlease_file {home}/leases\npidfile {home}/udhcpd.pid\n"
    );
    std::fs::write(machines.home().join("udhcpd.conf"), settings).unwrap();
    std::fs::write(machines.home().join("lease"), LEASE_SCRIPT).unwrap();
    let serve = format!("ip address add 172.31.99.254/24 dev switch; exec busybox udhcpd -f {home}/udhcpd.conf");
    let log = machines.home().join("udhcpd.log");
    let _server = Service::start(machines.on_switch("sh").args(["-ec", &serve]), &log).unwrap();
    sh(machines, 1, &format!("chmod +x {home}/lease; busybox udhcpc -f -q -n -t 120 -T 1 -i eth0 -s {home}/lease"));
}

#[test]
#[ignore = "needs root, 2 nodes"]
fn a_server_waits_for_its_lease_and_an_agent_for_the_server() {
    let machines = Machines::new(COX, 2).unwrap();
    sh(
        &machines,
        1,
        "ip address flush dev eth0; ip address add 169.254.7.7/16 dev eth0
         ip link add docker0 up type bridge; ip address add 172.17.0.1/16 dev docker0
         ip link add apps up type bridge; ip address add 172.18.0.1/16 dev apps",
    );
    // This leaves the data of a server that an earlier version started on the bridge.
    cox(&machines, 1, &["server", "--detach", "--node-ip", "172.17.0.1"]).unwrap();
    let token = token(&machines, &[]);
    cox(&machines, 1, &["down"]).unwrap();
    cox(&machines, 1, &["settings", "unset", "node-ip"]).unwrap();

    let waiting = "waiting for a network address";
    let stopped = Unit::start(&machines, 1, "stopped", &["server"]);
    stopped.wait_for_notification(&format!("STATUS={waiting}"));
    assert_status_has(&machines, 1, &format!("problems: {waiting}"));
    assert!(std::fs::read_to_string(machines.home().join("stopped.log")).unwrap().contains(waiting));
    sh(&machines, 1, "kill -TERM $(cat $DATA/cox.pid)");
    let has_ended = || Ok(cox(&machines, 1, &["status"])?.contains("no cluster is running").then_some(()));
    wait_for("SIGTERM to end the wait", PATIENCE, has_ended).unwrap();

    let server = Unit::start(&machines, 1, "server", &["server"]);
    let agent = Unit::start(&machines, 2, "agent", &["agent", "--server", SERVER, "--token", &token]);
    server.wait_for_notification(&format!("STATUS={waiting}"));
    agent.wait_for_notification("STATUS=waiting for the server");
    assert_status_has(&machines, 2, "problems: waiting for the server");

    lease(&machines);
    let kubectl = machines.kubectl().unwrap();
    let has_moved = || Ok(std::fs::read_to_string(&kubectl.kubeconfig)?.contains(SERVER).then_some(()));
    wait_for("the server to take its lease", PATIENCE, has_moved).unwrap();
    wait_node_at(&kubectl, "m1", "172.31.99.1");
    wait_node_at(&kubectl, "m2", "172.31.99.2");
    server.wait_for_notification("READY=1");
    assert!(!cox(&machines, 1, &["status"]).unwrap().contains(waiting));
}

#[test]
#[ignore = "needs root, 1 node"]
fn an_offline_machine_runs_and_a_remembered_address_is_waited_for() {
    let machines = Machines::new(COX, 1).unwrap();
    sh(&machines, 1, "ip address flush dev eth0; ip address add 192.168.255.1/32 dev lo");
    let started = cox(&machines, 1, &["up", "--detach"]).unwrap();
    assert!(started.contains("https://192.168.255.1:6443"), "{started}");
    cox(&machines, 1, &["down"]).unwrap();

    let add = "ip address add 10.8.0.1/24 dev eth0";
    sh(&machines, 1, add);
    cox(&machines, 1, &["up", "--detach", "--node-ip", "10.8.0.1"]).unwrap();
    cox(&machines, 1, &["down"]).unwrap();
    sh(&machines, 1, "ip address flush dev eth0");
    let unit = Unit::start(&machines, 1, "late", &["up"]);
    unit.wait_for_notification("STATUS=waiting for --node-ip 10.8.0.1");
    sh(&machines, 1, add);
    unit.wait_for_notification("READY=1");
    wait_node_at(&machines.kubectl().unwrap(), "m1", "10.8.0.1");
    assert!(cox(&machines, 1, &["settings"]).unwrap().contains("10.8.0.1"));
}
