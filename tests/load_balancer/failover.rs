//! An address leaves a node that clients still reach, but whose `cox` has failed or which has lost the other nodes.

use super::*;

const ADDRESSES: [&str; 2] = ["172.31.99.200", "fd31:99::200"];
const EXCLUDE: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

fn socket(address: &str) -> String {
    std::net::SocketAddr::new(address.parse().unwrap(), 80).to_string()
}

/// Starts a server that holds no address, and the agents 2 and 3. Each agent serves clients from its own Pod, so a
/// response names the node that the client reached. Node 2 holds the addresses.
fn start() -> Lan {
    let flags = [
        "--load-balancer-range=172.31.99.200/32,fd31:99::200/128",
        "--cluster-cidr=10.244.0.0/16,fd00:244::/56",
        "--service-cidr=10.96.0.0/12,fd00:96::/112",
    ];
    let lan = Lan::start_on(Machines::dual_stack(COX, 4).unwrap(), &flags);
    lan.kubectl.kubectl(&["label", "node", "m3", &format!("{EXCLUDE}=")]).unwrap();
    let web = service("web", "app: web", &[80], "externalTrafficPolicy: Local, ipFamilyPolicy: RequireDualStack");
    lan.kubectl.apply(&[pod("web-2", "m2", ""), pod("web-3", "m3", ""), web].concat()).unwrap();
    wait_until_served_by(&lan, 2);
    lan.kubectl.kubectl(&["label", "node", "m3", &format!("{EXCLUDE}-")]).unwrap();
    lan
}

fn wait_until_served_by(lan: &Lan, node: usize) {
    let start = Instant::now();
    ADDRESSES.iter().for_each(|address| lan.expect(lan.client, &socket(address), &format!("web-{node}")));
    println!("m{node} serves after {:.1} s", start.elapsed().as_secs_f64());
}

fn wait_for_only_holder(lan: &Lan, node: usize) {
    let is_so = || ADDRESSES.iter().all(|address| lan.holders(&[2, 3], address) == BTreeSet::from([node]));
    wait_for(&format!("only m{node} to hold the addresses"), TIMEOUT, || Ok(is_so().then_some(()))).unwrap();
    wait_until_served_by(lan, node);
}

fn signal(lan: &Lan, node: usize, name: &str) {
    let file = lan.machines.machine(node).data().join("cox.pid");
    lan.shell(node, &format!("kill -{name} $(cat '{}')", file.display()));
}

/// Replaces the switch's rules.
fn filter(lan: &Lan, rules: &str) {
    let chain = format!("chain forward {{ type filter hook forward priority 0; {rules} }}");
    run(lan.machines.on_switch("nft").arg(format!("flush ruleset; table bridge faults {{ {chain}; }}"))).unwrap();
}

/// Waits until the switch has forwarded this many ARP messages of a kind from a node.
fn wait_for_messages(lan: &Lan, node: usize, kind: u8, count: u32) {
    let rule = format!("iifname port{node} oifname port4 ether type arp @nh,144,32 0x026378{kind:02x} counter");
    run(lan.machines.on_switch("nft").arg(format!("add rule bridge faults forward {rule}"))).unwrap();
    wait_for(&format!("{count} messages '{}' from m{node}", char::from(kind)), TIMEOUT, || {
        let rules = run(lan.machines.on_switch("nft").arg("list ruleset"))?;
        let packets = rules.rsplit("packets ").next().and_then(|rest| rest.split(' ').next()?.parse::<u32>().ok());
        Ok(packets.filter(|packets| *packets >= count))
    })
    .unwrap();
}

#[test]
#[ignore = "long; needs root, 3 nodes, nft"]
fn an_address_outlasts_a_restart_but_leaves_a_frozen_or_killed_holder() {
    let lan = start();
    lan.cox(2, &["down"]);
    filter(&lan, "");
    wait_for_messages(&lan, 3, b'p', 2);
    let restarted = Instant::now();
    lan.cox(2, &["agent", "--detach"]);
    wait_for_messages(&lan, 2, b'a', 2);
    wait_for_only_holder(&lan, 2);

    signal(&lan, 2, "STOP");
    wait_until_served_by(&lan, 3);
    // A process that has just started is at its busiest, so its kernel still defends the addresses.
    assert!(restarted.elapsed() > Duration::from_secs(10), "the addresses moved after {:?}", restarted.elapsed());
    // With the new holder out of the client's reach, a reply could only come from the old holder's kernel.
    filter(&lan, "iifname port3 oifname port4 drop;");
    lan.shell(lan.client, "ip neighbour flush dev eth0");
    for address in ADDRESSES {
        assert!(lan.connect(lan.client, &socket(address), Duration::from_millis(500)).is_err(), "{address}");
    }
    filter(&lan, "");
    signal(&lan, 2, "CONT");
    wait_for_only_holder(&lan, 3);

    signal(&lan, 3, "KILL");
    wait_until_served_by(&lan, 2);
    // No node is left to take over, so this kernel goes on responding.
    signal(&lan, 2, "KILL");
    lan.shell(lan.client, "ip neighbour flush dev eth0");
    wait_until_served_by(&lan, 2);
    // Only a planned restart is protected, or a process in a crash loop would keep the addresses.
    let pid = std::fs::read_to_string(lan.machines.machine(2).data().join("cox.pid")).unwrap();
    lan.shell(2, &format!("timeout 60 sh -c 'while [ -e /proc/{} ]; do sleep 0.02; done'", pid.trim()));
    lan.cox(2, &["agent", "--detach"]);
    wait_for_messages(&lan, 2, b'a', 2);
    let rules = lan.shell(2, "nft list ruleset arp");
    let starting = rules.split("set ").find(|set| set.starts_with("starting")).unwrap();
    assert!(!starting.contains("elements"), "{rules}");
    lan.cox(3, &["reset", "--yes"]);
    assert_eq!(lan.shell(3, "nft list tables").trim(), "");
}

#[test]
#[ignore = "long; needs root, 3 nodes, nft"]
fn an_address_leaves_a_holder_that_only_clients_reach() {
    let lan = start();
    lan.kubectl.kubectl(&["wait", "--for=condition=Ready", "--timeout=120s", "pods", "--all"]).unwrap();
    // The holder's frames arrive, but it receives none from the other nodes.
    filter(&lan, "iifname != port4 oifname port2 drop;");
    wait_until_served_by(&lan, 3);
    wait_for_messages(&lan, 2, b'f', 1);
    filter(&lan, "");
    wait_for_only_holder(&lan, 3);

    // ARP and neighbour discovery pass, as with a firewall.
    let cut = "meta l4proto { tcp, udp } drop;";
    filter(&lan, &format!("iifname != port4 oifname port3 {cut} iifname port3 oifname != port4 {cut}"));
    wait_for_only_holder(&lan, 2);
}
