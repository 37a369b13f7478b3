//! Containers and build steps on machines with a firewall.

use testkit::firewall::{self, DOCKER, DROP_POLICIES};

use super::site::{BRIEF_CURL, CURL, HOST, OUTSIDE, Site};

fn start_containers(site: &Site) {
    site.docker("network create net");
    site.start_web("ant", "--network net -p 8000:8080");
    site.start_web("bee", "--network net");
}

fn assert_traffic(site: &Site) {
    site.wait_in("bee", "timeout 3 wget -qO- ant:8080 && timeout 3 wget -qO- outside.test", "client 172.31.99.1");
    site.wait_on(OUTSIDE, &format!("{CURL} --connect-timeout 2 172.31.99.1:8000"), "ant");
    assert_eq!(site.shell(HOST, &format!("{CURL} 127.0.0.1:8000; {CURL} --globoff [::1]:8000")), "ant\nant");
    site.shell(OUTSIDE, &format!("! {BRIEF_CURL} {}:8080", site.address("bee", "net")));
}

/// Two processes build at once, without the engine.
fn assert_builds(site: &Site) {
    let context = site.build_context();
    let build = |tag: &str| site.cox(&["build", "--no-cache", "-t", tag, context.to_str().unwrap()]);
    std::thread::scope(|scope| {
        scope.spawn(|| build("one"));
        build("two");
    });
}

#[test]
fn ufw_nftables_and_a_real_docker_let_containers_through() {
    let site = Site::new("172.31.99.2");
    let host = site.machines.machine(HOST);
    firewall::install_programs(host).unwrap();
    site.shell(HOST, &format!("mount --bind {}/resolv.conf /etc/resolv.conf", site.machines.home().display()));
    firewall::load(host, "iptables-nft-restore", DOCKER).unwrap();
    site.shell(HOST, "ufw --force enable");
    let rules = "iptables-nft -S; iptables-legacy -S";
    start_containers(&site);
    assert_traffic(&site);
    assert_builds(&site);

    // These firewalls start while the containers run.
    firewall::load(host, "nft -f -", &DROP_POLICIES.replace("flush ruleset", "")).unwrap();
    firewall::load(host, "iptables-legacy-restore", DOCKER).unwrap();
    site.shell(HOST, "ufw reload");
    assert_traffic(&site);

    let before = site.shell(HOST, &format!("{{ {rules}; }} | grep -v cox-"));
    site.cox(&["reset", "--yes"]);
    assert_eq!(site.shell(HOST, rules), before);
    assert!(!site.shell(HOST, "nft list ruleset").contains("cox-"));
}

#[test]
fn firewalld_lets_containers_through() {
    let site = Site::new("172.31.99.2");
    let host = site.machines.machine(HOST);
    firewall::install_programs(host).unwrap();
    site.shell(HOST, &format!("mount --bind {}/resolv.conf /etc/resolv.conf", site.machines.home().display()));
    firewall::start_firewalld(host).unwrap();
    site.start_web("first", "--network bridge");
    start_containers(&site);
    assert_traffic(&site);
    assert_builds(&site);
    // Current versions of firewalld would refuse a rule in their table.
    assert!(!site.shell(HOST, "nft list table inet firewalld").contains("comment \"cox-"));

    site.cox(&["reset", "--yes"]);
    assert_eq!(site.shell(HOST, "find /etc/firewalld -name 'cox-*'; nft list ruleset | grep cox- || true"), "");
}
