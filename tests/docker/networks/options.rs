//! A bridge network's options, and containers that mount Docker's socket, across a restart of the engine.

use super::ping;
use super::site::{CURL, HOST, OUTSIDE, Site};

const OPTION: &str = "-o com.docker.network.bridge";

/// Sends a request through the socket as the container has it mounted.
fn assert_reaches_engine(site: &Site, container: &str) {
    let pid = &site.inspect(container)["State"]["Pid"];
    assert_eq!(site.shell(HOST, &format!("{CURL} --unix-socket /proc/{pid}/root/api.sock localhost/_ping")), "OK");
}

#[test]
#[ignore = "needs root, busybox, docker"]
fn bridge_options_and_a_mounted_socket_outlast_the_engine() {
    let mut site = Site::new("172.31.99.2");
    // The machine has its own /run, without a real Docker's socket.
    site.shell(HOST, "test ! -e /var/run/docker.sock");
    let local = format!("{OPTION}.name=br-local {OPTION}.host_binding_ipv4=127.0.0.1");
    site.docker(&format!("network create {local} -o com.docker.network.container_iface_prefix=lan local"));
    site.shell(HOST, "ip link show br-local type bridge");
    site.assert_refused(&format!("network create {local} other"), "has the bridge name br-local");
    site.assert_refused(&format!("network create {OPTION}.name=eth0 other"), "the host has a link with that name");
    site.docker(&format!("network create {OPTION}.enable_icc=false other"));

    let socket = "-v /var/run/docker.sock:/api.sock";
    site.start_web("web", &format!("--network local -p 8000:8080 -p 0.0.0.0:8001:8080 {socket}:ro"));
    site.start_web("always", &format!("--network other --restart always {socket}"));
    site.start_web("lonely", "--network name=other,driver-opt=com.docker.network.endpoint.ifname=uplink");
    site.exec("web", "test -e /sys/class/net/lan0");
    site.exec("lonely", "test -e /sys/class/net/uplink");
    site.docker("stop -t 0 always");
    site.cox(&["docker-engine", "stop", "--keep-containers"]);
    site.start_engine();

    assert_reaches_engine(&site, "web");
    assert_reaches_engine(&site, "always");
    assert_eq!(site.exec("web", "awk '$5 == \"/api.sock\" { print substr($6, 1, 2) }' /proc/self/mountinfo"), "ro");
    assert_eq!(site.shell(HOST, &format!("{CURL} 127.0.0.1:8000")), "web");
    assert_eq!(site.shell(OUTSIDE, &format!("{CURL} 172.31.99.1:8001; ! {CURL} 172.31.99.1:8000")), "web");
    assert_eq!(site.exec("lonely", "wget -qO- outside.test"), "client 172.31.99.1");
    assert_eq!(site.exec("lonely", &ping(&site.address("always", "other"))), "closed");
    assert_eq!(site.exec("lonely", &ping(&site.address("web", "local"))), "closed");

    site.docker(&format!("network create {OPTION}.name=br-removed removed"));
    site.docker("network rm removed");
    site.shell(HOST, "! ip link show br-removed");
    site.cox(&["reset", "--yes"]);
    assert_eq!(site.shell(HOST, "ip link show type bridge"), "");
}
