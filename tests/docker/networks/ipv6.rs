//! Networks with `enable_ipv6`: addresses, names, masquerading, isolation and published ports.

use super::site::{BRIEF_CURL, CURL, HOST, OUTSIDE, Site};

const COMPOSE_FILE: &str = "
services:
  app:
    image: web:dev
    command: ['8080']
    hostname: app
    ports: ['8000:8080']
    networks: {lan: {ipv6_address: 'fd00:9::7'}}
networks:
  lan:
    enable_ipv6: true
    ipam: {config: [{subnet: 'fd00:9::/64'}]}
";

#[test]
#[ignore = "needs root, busybox, docker, docker-compose, iptables, nft"]
fn networks_have_ipv6_on_request() {
    let mut site = Site::new("172.31.99.2");
    site.shell(HOST, "ip address add 2001:db8::1/64 dev eth0 nodad; ip6tables-nft -P FORWARD DROP");
    let outside = "ip address add 2001:db8::2/64 dev eth0 nodad; ip route add fd00:9::/64 via 2001:db8::1
        cd /run/www; busybox httpd -p [2001:db8::2]:81 >/dev/null 2>&1";
    site.shell(OUTSIDE, outside);
    let file = site.machines.home().join("compose.yaml");
    std::fs::write(&file, COMPOSE_FILE).unwrap();
    site.docker(&format!("compose -p six -f {} up -d", file.display()));
    site.start_web("peer", "--network six_lan");
    site.wait_in("peer", "wget -qO- http://[fd00:9::7]:8080", "app");
    assert!(site.exec("peer", "nslookup -type=aaaa app").contains("fd00:9::7"));
    assert!(site.exec("peer", "nslookup fd00:9::7").contains("six-app-1.six_lan"));
    assert_eq!(site.exec("six-app-1", "tail -1 /etc/hosts"), "fd00:9::7\tapp");
    let endpoint = &site.inspect("six-app-1")["NetworkSettings"]["Networks"]["six_lan"];
    assert!(endpoint["GlobalIPv6Address"] == "fd00:9::7" && endpoint["IPv6Gateway"] == "fd00:9::1", "{endpoint}");
    assert_eq!(site.exec("peer", "wget -qO- http://[2001:db8::2]:81"), "client [2001:db8::1]");
    site.assert_refused("run --rm --network six_lan --ip6 fd00:9::7 web:dev", "Address already in use");
    site.assert_refused("network create --ipv6 --subnet 2001:db8::/48 n", "route to 2001:db8::");

    site.docker("network create --ipv6 other");
    assert!(site.inspect("other")["IPAM"]["Config"][1]["Subnet"].as_str().unwrap().starts_with("fdc0:"));
    site.start_web("late", "--network bridge");
    site.docker("network connect other late");
    let isolated = "wget -qO- http://[2001:db8::1]:8000; ! ping -c1 -W1 fd00:9::7 >/dev/null";
    assert_eq!(site.exec("late", isolated), "app");
    assert_eq!(site.shell(HOST, &format!("{CURL} -g [::1]:8000")), "app");

    // The kernel translates the published port, so it needs no engine.
    let published = format!("{CURL} -g [2001:db8::1]:8000");
    site.cox(&["docker-engine", "stop", "--keep-containers"]);
    assert_eq!(site.shell(OUTSIDE, &format!("{published}; ! {BRIEF_CURL} -g [fd00:9::7]:8080")), "app");
    site.start_engine();
    site.wait_in("peer", "nslookup -type=aaaa app", "fd00:9::7");
    site.shell(HOST, "nft flush ruleset ip6");
    site.wait_in("peer", "timeout 5 wget -qO- http://[2001:db8::2]:81", "client [2001:db8::1]");
    site.cox(&["reset", "--yes"]);
    assert_eq!(site.shell(HOST, "nft list ruleset; ip link show type bridge"), "");
}
