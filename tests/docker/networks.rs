//! Docker's networks with the real CLI: addresses, names, isolation, published ports, restarts and firewalls.

mod firewalls;
mod ipv6;
mod options;
mod routing;
mod site;

use site::{BRIEF_CURL, CURL, HOST, OUTSIDE, Site};

/// Prints `closed` unless the address responds to a ping.
fn ping(address: &str) -> String {
    format!("ping -c1 -W1 {address} >/dev/null 2>&1 && echo open || echo closed")
}

fn addresses_of(name: &str) -> String {
    format!("nslookup -type=a {name} | sed -n '/^Name/,$ s/^Address: //p' | sort | xargs")
}

fn check_records(site: &Site) {
    assert_eq!(site.docker("network ls --format {{.Name}}:{{.Driver}}"), "bridge:bridge\nhost:host\nnone:null");
    assert_eq!(site.shell(HOST, "nft list ruleset; ip link show type bridge"), "", "nothing is set up before use");
    // The host has a route to the pool's first subnet.
    assert_eq!(site.inspect("bridge")["IPAM"]["Config"][0]["Subnet"], "10.208.16.0/20");
    site.docker("network create -d bridge --label tier=a front");
    let options = "--ip-range 10.9.0.128/25 --gateway 10.9.0.254 -o com.docker.network.driver.mtu=1300";
    site.docker(&format!("network create --subnet 10.9.0.0/24 {options} back"));
    site.docker("network create --internal inner");
    for (line, message) in [
        ("network rm bridge", "bridge is a pre-defined network and cannot be removed"),
        ("network create front", "network with name front already exists"),
        ("network create --subnet 10.9.0.0/16 n", "Pool overlaps with other one on this address space"),
        ("network create --subnet 172.31.0.0/16 n", "route to 172.31.99.0/24"),
        ("network create --subnet 10.244.1.0/24 n", "the cluster's range 10.244.0.0/16"),
        ("network create --subnet fd00:9::/64 n", "needs --ipv6"),
        ("run --rm --network missing web:dev", "network missing not found"),
    ] {
        site.assert_refused(line, message);
    }
    assert_eq!(site.docker("network ls --format {{.Name}} -f type=custom -f label=tier"), "front");
}

fn check_names(site: &Site) {
    site.start_web("ant", "--network front --link bee:linked --add-host host.test:host-gateway");
    site.start_web("bee", "--network front --network-alias pool");
    site.start_web(
        "cow",
        "--network name=front,alias=pool --network name=back,ip=10.9.0.7,mac-address=02:00:00:00:00:07",
    );
    assert_eq!(
        site.exec("ant", "for name in bee bee.front linked; do wget -qO- $name:8080; done | xargs"),
        "bee bee bee"
    );
    assert_eq!(site.exec("ant", &addresses_of("pool")), "10.208.32.3 10.208.32.4");
    assert!(site.exec("ant", "nslookup 10.208.32.3").contains("bee.front"));
    // The host's only name server is on its loopback.
    assert_eq!(site.exec("ant", "wget -qO- outside.test"), "client 172.31.99.1");
    assert_eq!(site.exec("ant", "cat /etc/resolv.conf"), "nameserver 127.0.0.11\noptions ndots:0");
    assert_eq!(site.exec("ant", "tail -2 /etc/hosts"), "10.208.16.1\thost.test\n10.208.32.2\tant");
    assert_eq!(
        site.exec("cow", "cd /sys/class/net; cat eth0/mtu eth1/mtu eth1/address | xargs"),
        "1400 1300 02:00:00:00:00:07"
    );
    site.assert_refused("run --rm --network back --ip 10.9.0.7 web:dev", "Address already in use");
    let members = site.docker("network inspect front");
    assert!(members.contains(r#""Name": "ant""#) && members.contains(r#""Driver": "bridge""#), "{members}");
    site.assert_refused("network rm front", "has active endpoints");
    site.docker("rename bee renamed");
    assert_eq!(site.exec("ant", "wget -qO- renamed:8080"), "bee");
}

fn check_isolation(site: &Site) {
    site.start_web("dog", "--network bridge -p 8080:8080");
    site.start_web("elk", "--network inner");
    assert_eq!(site.exec("dog", "wget -qO- outside.test"), "client 172.31.99.1");
    assert_eq!(site.exec("dog", &format!("{}; {}", ping("10.208.32.2"), ping("ant"))), "closed\nclosed");
    assert_eq!(site.exec("elk", &format!("{}; {}", ping("172.31.99.2"), addresses_of("outside.test"))), "closed");
    site.shell(OUTSIDE, &format!("{CURL} 172.31.99.1:8080; ! {BRIEF_CURL} 10.208.32.2:8080"));
    assert_eq!(site.shell(HOST, &format!("{CURL} 10.208.32.2:8080")), "ant");

    // The published port moves with the default route, and the container gains DNS by name.
    site.docker("network connect --alias late back dog");
    assert_eq!(site.address("dog", "back"), "10.9.0.128");
    site.docker("network disconnect bridge dog");
    assert_eq!(site.exec("cow", "wget -qO- late:8080"), "dog");
    assert_eq!(site.exec("dog", "wget -qO- cow:8080; wget -qO- outside.test"), "cow\nclient 172.31.99.1");
    assert_eq!(site.shell(OUTSIDE, &format!("{CURL} 172.31.99.1:8080")), "dog");
    site.docker("kill elk");
    site.docker("network connect front elk");
    site.docker("network disconnect inner elk");
    site.docker("start elk");
    site.wait_in("ant", "wget -qO- elk:8080", "elk");
    assert_eq!(site.docker("network prune -f"), "Deleted Networks:\ninner");
}

fn check_restarts(site: &mut Site) {
    site.cox(&["docker-engine", "stop", "--keep-containers"]);
    assert_eq!(site.shell(OUTSIDE, &format!("{CURL} 172.31.99.1:8080")), "dog");
    site.shell(HOST, "nft flush ruleset; ip link delete $(ip route show 10.208.32.0/20 | cut -d' ' -f3)");
    site.start_engine();
    site.wait_in("ant", "wget -qO- renamed:8080; wget -qO- outside.test", "bee\n");
    site.shell(HOST, "nft flush ruleset");
    site.wait_on(OUTSIDE, &format!("{CURL} 172.31.99.1:8080"), "dog");
    site.wait_in("ant", "timeout 5 wget -qO- outside.test", "client 172.31.99.1");
    site.assert_refused("run --rm -p 8080:80 web:dev", "Bind for 0.0.0.0:8080 failed: port is already allocated");

    // After a reboot, the machine's address is in the first subnet that was chosen automatically.
    site.machines.cut_power(HOST);
    site.machines.boot(HOST).unwrap();
    site.shell(
        HOST,
        "ip address add 10.208.32.9/24 dev eth0; printf 'nameserver 172.31.99.2\n' >/run/resolv.conf
                      mount --bind /run/resolv.conf /etc/resolv.conf",
    );
    site.start_engine();
    site.docker("start ant cow");
    assert_eq!((site.address("ant", "front"), site.address("cow", "back")), ("10.208.0.2".into(), "10.9.0.7".into()));
    site.wait_in("ant", "wget -qO- pool:8080", "cow");
}

#[test]
#[ignore = "needs root, busybox, docker, nft"]
fn containers_find_each_other_only_on_their_networks() {
    let mut site = Site::new("127.0.0.53");
    check_records(&site);
    check_names(&site);
    check_isolation(&site);
    check_restarts(&mut site);
    site.cox(&["reset", "--yes"]);
    assert_eq!(site.shell(HOST, "nft list ruleset; ip link show type bridge"), "");
}

/// Sends datagrams from one source port until one returns.
fn udp_request(address: &str) -> String {
    let family = if address.contains(':') { "AF_INET6" } else { "AF_INET" };
    format!(
        "python3 -c \"import socket; s = socket.socket(socket.{family}, socket.SOCK_DGRAM); s.bind(('', 7000))
s.settimeout(0.3); s.sendto(b'datagram', ('{address}', 5353)); print(s.recv(99).decode())\""
    )
}

#[test]
#[ignore = "needs root, busybox, docker, python3"]
fn published_ports_are_reachable_from_everywhere() {
    let site = Site::new("172.31.99.2");
    site.docker("network create other");
    site.start_web("neighbour", "--network bridge");
    site.start_web("remote", "--network other --dns 172.31.99.2 -P --expose 8080");
    // This leaves a conntrack entry that bypasses the port which is published next.
    site.shell(OUTSIDE, &format!("! {} 2>/dev/null", udp_request("172.31.99.1")));
    site.start_web("web", "-p 8000:8080 -p 127.0.0.1:8001:8080 -p 8000-8005:8080 -p 5353:53/udp --link neighbour:n");
    let ports = "53/udp -> 0.0.0.0:5353\n53/udp -> [::]:5353\n8080/tcp -> 0.0.0.0:8000\n8080/tcp -> 0.0.0.0:8002\n\
                 8080/tcp -> 127.0.0.1:8001\n8080/tcp -> [::]:8000\n8080/tcp -> [::]:8002";
    let mut listed: Vec<String> = site.docker("port web").lines().map(str::to_owned).collect();
    listed.sort();
    assert_eq!(listed.join("\n"), ports);

    for target in ["127.0.0.1:8000", "127.0.0.1:8001", "[::1]:8000", "172.31.99.1:8002"] {
        assert_eq!(site.shell(HOST, &format!("{CURL} --globoff {target}")), "web", "{target}");
    }
    assert_eq!(site.shell(OUTSIDE, &format!("{CURL} 172.31.99.1:8000; ! {CURL} 172.31.99.1:8001")), "web");
    for container in ["web", "neighbour", "remote"] {
        assert_eq!(site.exec(container, "timeout 30 wget -qO- 172.31.99.1:8000"), "web", "{container}");
    }
    assert_eq!(site.exec("web", "wget -qO- n:8080; cat /etc/resolv.conf"), "neighbour\nnameserver 172.31.99.2");
    assert_eq!(site.exec("remote", "wget -qO- outside.test"), "client 172.31.99.1");
    let ephemeral = site.docker("port remote 8080");
    assert_eq!(site.shell(HOST, &format!("{CURL} {}", ephemeral.lines().next().unwrap())), "remote");

    let namespace = site.inspect("web")["NetworkSettings"]["SandboxKey"].as_str().unwrap().to_owned();
    let echo = "import socket; s = socket.socket(type=socket.SOCK_DGRAM); s.bind(('', 53))
for _ in range(1000): s.sendto(*s.recvfrom(99))";
    site.shell(HOST, &format!("nsenter --net={namespace} python3 -c \"{echo}\" >/dev/null 2>&1 &"));
    for (machine, address) in [(OUTSIDE, "172.31.99.1"), (HOST, "127.0.0.1"), (HOST, "::1")] {
        site.wait_on(machine, &udp_request(address), "datagram");
    }

    site.shell(HOST, "busybox httpd -p 0.0.0.0:9000 >/dev/null 2>&1");
    let taken = "failed to bind host port 0.0.0.0:9000/tcp: address already in use";
    site.assert_refused("run --rm -p 9001:80 -p 9000:81 web:dev", taken);
    site.assert_refused("run --rm -p 8001:80 web:dev", "Bind for 0.0.0.0:8001 failed: port is already allocated");
    // The echo server keeps the old namespace alive, so the restart must take over its address.
    let address = site.address("web", "bridge");
    site.docker("restart -t 0 web");
    site.wait_on(HOST, &format!("{CURL} 127.0.0.1:8000"), "web");
    assert_eq!(site.address("web", "bridge"), address);
    site.docker("rm -f web");
    site.shell(HOST, "busybox httpd -p 8000 >/dev/null 2>&1; busybox httpd -p 9001 >/dev/null 2>&1");

    let events = site.docker("events --since 0 --until 0s -f type=network -f network=other --format {{.Action}}");
    assert_eq!(events, "create\nconnect");
}
