//! The search for blocked ports, on rules that the real programs wrote into the kernel.

use kube_proxy::firewall::{Blocked, Closed, Firewalls, Port};
use testkit::machines::Machine;
use testkit::{Machines, firewall};

/// Whether TCP port 6443 is blocked for 172.31.99.2, by the rules of an input chain whose policy is to drop.
const IPTABLES: &[(&str, bool)] = &[
    ("", true),
    ("-p tcp --dport 6443 -j ACCEPT", false),
    ("-p udp --dport 6443 -j ACCEPT", true),
    ("-p tcp --syn --dport 6000:7000 -j ACCEPT", false),
    ("-p tcp ! --syn -j ACCEPT", true),
    ("-p tcp ! --dport 6443 -j ACCEPT", true),
    ("-p tcp -m multiport --dports 22,6000:7000 -j ACCEPT", false),
    ("-p tcp -m multiport --dports 22:80,6444 -j ACCEPT", true),
    ("-s 172.31.96.0/20 -i eth+ -j ACCEPT", false),
    ("! -s 172.31.99.0/24 -j ACCEPT", true),
    ("-i lo -j ACCEPT", true),
    ("-m conntrack --ctstate RELATED,ESTABLISHED,DNAT -j ACCEPT", true),
    ("-m state --state NEW -m comment --comment new -j ACCEPT", false),
    ("-m addrtype --dst-type BROADCAST -j ACCEPT", true),
    ("-m mark --mark 0x1000/0x1000 -j ACCEPT", true),
    ("-j LOG; -p tcp; -p tcp -j REJECT; -j ACCEPT", true),
    ("-j empty; -j open", false),
    ("-g empty; -j open", true),
    ("-s 172.31.99.2 -j DROP; -p tcp --dport 6443 -j ACCEPT", true),
    ("-s 172.31.99.3 -j DROP; -p tcp --dport 22 -j empty; -d 172.31.99.0/30 -p tcp --dport 6443 -j ACCEPT", false),
    ("-d 172.31.99.9 -j ACCEPT; -i eth1 -j ACCEPT; -i eth -j ACCEPT", true),
    ("-i eth0 -j DROP; -i eth+ -j ACCEPT", true),
    ("-m recent --rcheck -j empty; -p udp -m recent --rcheck -j DROP; -p tcp --dport 6443 -j ACCEPT", false),
];

/// Rules that may or may not let the port through. It is not reported as blocked, but a node port stays closed.
const IPTABLES_IN_DOUBT: &[&str] = &[
    "-m recent --rcheck -j open",
    "-m recent --rcheck -j DROP; -p tcp --dport 6443 -j ACCEPT",
    "-m recent --rcheck -j RETURN; -p tcp --dport 6443 -j ACCEPT",
];
const NFTABLES_IN_DOUBT: &[&str] = &["meta hour \"00:00\"-\"23:59\" accept", "ip saddr @expiring accept"];

const NFTABLES: &[(&str, bool)] = &[
    ("", true),
    ("tcp dport { 22, 6443 } counter accept", false),
    ("tcp dport { 22, 6000-6442, 6444-65535 } accept", true),
    ("tcp dport { 22, 6443-65535 } accept", false),
    ("tcp dport 6000-6443 accept", false),
    ("tcp dport > 6443 accept; tcp dport < 6443 accept; tcp dport != { 1, 6443 } accept", true),
    ("iif eth0 ip saddr { 10.0.0.0/8, 172.31.99.0/25 } accept", false),
    ("iif lo accept; ip6 saddr ::/1 accept; ip saddr 172.31.99.128/25 accept", true),
    ("ip saddr . tcp dport { 172.31.99.0/24 . 6000-7000 } accept", false),
    ("ip saddr . tcp dport { 172.31.99.0/24 . 1-100 } accept", true),
    ("meta l4proto . th dport { tcp . 6443 } accept", false),
    ("ct state vmap { established : accept, invalid : drop }", true),
    ("iifname vmap { lo : drop, eth0 : jump open }", false),
    ("meta pkttype host limit rate 5/second reject; accept", true),
    ("limit rate over 5/second drop; accept", false),
    ("goto empty; accept", true),
    ("ip saddr != 172.31.0.0/16 drop; tcp dport 6443 accept", false),
    ("ip saddr != { 10.0.0.0/8, 172.31.99.3 } drop; tcp dport 6443 accept", true),
    ("iifname . tcp dport { eth0 . 6443 } accept", false),
    ("tcp dport vmap { 22 : accept, 6443 : jump empty }", true),
];

/// What the port's client meets if a program listens on the port, and if it is a node port.
fn examine(machine: &Machine) -> (Vec<Blocked>, Closed) {
    let (network, ip) = (machine.network().unwrap(), machine.ip.parse().unwrap());
    let ports = [Port { clients: vec!["172.31.99.2".parse().unwrap()], ..Port::tcp(6443, "API") }];
    let read = || {
        testkit::load::enter(&network).unwrap();
        let firewalls = Firewalls::read().unwrap();
        (firewalls.blocked_ports(ip, &ports), firewalls.closed_ports(ip, &ports))
    };
    std::thread::scope(|scope| scope.spawn(read).join().unwrap())
}

fn check(machine: &Machine, program: &str, rules: &str, is_blocked: bool) {
    firewall::load(machine, program, rules).unwrap();
    let (found, closed) = examine(machine);
    assert_eq!(found.len(), usize::from(is_blocked), "{program}: {rules}");
    assert_eq!(closed, Closed { blocked: found.clone(), in_doubt: Vec::new() }, "{program}: {rules}");
    for Blocked { command, .. } in found {
        assert!(command.contains("172.31.99.0/24"), "{command}");
        // `iptables` may be either variant on this machine.
        firewall::shell(machine, &command.replace("iptables ", "iptables-nft ")).unwrap();
        assert_eq!(examine(machine), (Vec::new(), Closed::default()), "after {command}");
    }
}

fn check_doubt(machine: &Machine, program: &str, rules: &str) {
    firewall::load(machine, program, rules).unwrap();
    assert_ne!(examine(machine).1, Closed::default(), "{program}: {rules}");
}

fn iptables(rules: &str) -> String {
    let lines: String = rules.split_terminator(';').map(|rule| format!("-A INPUT {rule}\n")).collect();
    format!("*filter\n:INPUT DROP [0:0]\n:empty - [0:0]\n:open - [0:0]\n-A open -j ACCEPT\n{lines}COMMIT")
}

fn nftables(rules: &str) -> String {
    let set = "set expiring { type ipv4_addr; flags timeout; elements = { 172.31.99.2 timeout 1h }; }";
    let input = format!("chain input {{ type filter hook input priority 0; policy drop; {rules}\n}}");
    format!("flush ruleset\ntable inet t {{\n{set}\nchain empty {{ }}\nchain open {{ accept; }}\n{input}\n}}")
}

#[test]
#[ignore = "needs root, iptables, nft"]
fn blocked_ports_are_found_and_the_command_opens_them() {
    let machines = Machines::new(env!("CARGO_BIN_EXE_cox"), 2).unwrap();
    let (first, second) = (machines.machine(1), machines.machine(2));
    for (rules, is_blocked) in IPTABLES {
        check(first, "iptables-nft-restore", &iptables(rules), *is_blocked);
        check(second, "iptables-legacy-restore", &iptables(rules), *is_blocked);
    }
    for rules in IPTABLES_IN_DOUBT {
        check_doubt(second, "iptables-legacy-restore", &iptables(rules));
        assert_eq!(examine(second).0, [], "{rules}");
    }
    for (rules, is_blocked) in NFTABLES {
        check(first, "nft -f -", &nftables(rules), *is_blocked);
    }
    for rules in NFTABLES_IN_DOUBT {
        check_doubt(first, "nft -f -", &nftables(rules));
        assert_eq!(examine(first).0, [], "{rules}");
    }
}
