//! `--api-address`: failover among three servers, and the setting's life on one.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{Machines, wait_for};

use crate::{COX, assert_contains, cox, refused, shell};

const ADDRESS: &str = "172.31.99.100";
const URL: &str = "https://172.31.99.100:6443";
const DUAL_STACK: &str = "--cluster-cidr=10.244.0.0/16,fd00:244::/56 --service-cidr=10.96.0.0/12,fd00:96::/112";

/// Replaces the switch's rules.
fn filter(machines: &Machines, rules: &str) {
    let chain = format!("chain forward {{ type filter hook forward priority 0; {rules} }}");
    run(machines.on_switch("nft").arg(format!("flush ruleset; table bridge faults {{ {chain}; }}"))).unwrap();
}

fn signal(machines: &Machines, number: usize, name: &str) {
    let file = machines.machine(number).data().join("cox.pid");
    shell(machines, number, &format!("kill -{name} $(cat '{}')", file.display()));
}

/// Waits until all three servers are ready and exactly one holds the address, and returns its number.
fn holder(machines: &Machines) -> usize {
    wait_for("three ready servers and one holder", TIMEOUT, || {
        let mut holders = Vec::new();
        for number in 1..=3 {
            machines.kubectl_on(number)?.kubectl(&["get", "--raw", "/readyz/etcd"])?;
            holders.extend(shell(machines, number, "ip neighbour show proxy").contains(ADDRESS).then_some(number));
        }
        Ok(holders.pop().filter(|_| holders.is_empty()))
    })
    .unwrap()
}

fn admin_token(machines: &Machines) -> String {
    let kubectl = machines.kubectl().unwrap();
    let run = |line: &str| kubectl.kubectl(&line.split(' ').collect::<Vec<_>>()).unwrap();
    run("create serviceaccount client");
    run("create clusterrolebinding client --clusterrole=cluster-admin --serviceaccount=default:client");
    run("create token client").trim().to_owned()
}

/// Runs `api_clients.py` on the last machine during a fault. Each client must recover while the fault lasts.
/// The waits are only printed, because they depend on the load; `cargo xtask bench cluster` has the goal.
fn assert_recovery(machines: &Machines, address: &str, token: &str, name: &str, fault: impl FnOnce()) {
    let mut command = machines.all().last().unwrap().command("python3").unwrap();
    let ca = machines.machine(1).data().join("pki/ca.crt");
    command.args(["-c", include_str!("api_clients.py"), address]).arg(ca).arg(token);
    let mut clients = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(clients.stdout.take().unwrap()).lines().map(Result::unwrap);
    if lines.next().is_some() {
        fault();
    }
    assert!(clients.wait().unwrap().success(), "{name}: a client failed or hangs");
    let waits: BTreeMap<String, f64> = serde_json::from_str(&lines.next().unwrap()).unwrap();
    println!("{name}: {waits:.2?}");
}

#[test]
#[ignore = "needs root, 4 nodes, nft, python3"]
fn the_address_leaves_a_server_that_fails_in_any_way() {
    let mut machines = Machines::new(COX, 4).unwrap();
    cox(&machines, 1, &format!("server --detach --api-address {ADDRESS}"));
    let join = cox(&machines, 1, "token create --server");
    cox(&machines, 2, &format!("server --detach --join {URL} --token {join} --api-address {ADDRESS}"));
    cox(&machines, 3, &format!("server --detach --join {URL} --token {join} --disable proxy"));
    cox(&machines, 4, &format!("agent --detach --server {URL} --token {}", cox(&machines, 1, "token create")));
    assert_contains(&cox(&machines, 3, "kubeconfig create --user alice"), URL);
    let token = admin_token(&machines);

    // The first server also leads the store and the controllers. Unplugged, its kernel closes no connection.
    let number = holder(&machines);
    assert_contains(&cox(&machines, 3, "status"), &format!("{URL}, held by m{number}"));
    let name = format!("power cut of m{number}");
    assert_recovery(&machines, ADDRESS, &token, &name, || machines.unplug(number).unwrap());
    machines.cut_power(number);
    machines.boot(number).unwrap();
    cox(&machines, number, "server --detach");

    for (name, kind) in [("stop", "TERM"), ("kill", "KILL"), ("pause", "STOP")] {
        let number = holder(&machines);
        assert_recovery(&machines, ADDRESS, &token, name, || signal(&machines, number, kind));
        if kind == "STOP" {
            signal(&machines, number, "CONT");
        } else {
            cox(&machines, number, "down");
            cox(&machines, number, "server --detach");
        }
    }

    // Clients still reach the holder. In the first case the other servers also hear its announcements.
    for (name, cut) in [("lost quorum", "ether type ip drop;"), ("partition", "drop;")] {
        let port = format!("port{}", holder(&machines));
        let rules = format!("iifname != port4 oifname {port} {cut} iifname {port} oifname != port4 {cut}");
        assert_recovery(&machines, ADDRESS, &token, name, || filter(&machines, &rules));
        filter(&machines, "");
    }

    let number = holder(&machines);
    assert!(!shell(&machines, number, "ip address").contains(ADDRESS));
    signal(&machines, number, "KILL");
    cox(&machines, number, "reset --yes");
    assert_eq!(
        shell(&machines, number, "nft list tables; ip neighbour show proxy; ip link show type bridge").trim(),
        ""
    );
}

#[test]
#[ignore = "needs root, nft"]
fn the_check_probes_whether_the_network_moves_an_address() {
    let machines = Machines::dual_stack(COX, 3).unwrap();
    let check = |address: &str, peer: &str| {
        let line = format!("check -o json --peers {peer} server --api-address {address} {DUAL_STACK}");
        let output = machines.cox(1, &line.split(' ').collect::<Vec<_>>()).unwrap().output().unwrap();
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        let found = report["findings"].as_array().unwrap().iter().filter(|it| it["check"] == "api-address");
        found.map(ToString::to_string).collect::<String>()
    };
    for (prefix, family) in [("172.31.99.", "ip"), ("fd31:99::", "ip6")] {
        let [address, peer, other] = [100, 2, 3].map(|host| format!("{prefix}{host}"));
        assert_contains(&check(&address, &peer), "the other servers reach it here");
        assert_contains(&check(&other, &peer), "is in use by 02:00:00:00:63:03");
        filter(&machines, &format!("{family} saddr {address} drop;"));
        let refusal = check(&address, &peer);
        assert_contains(&refusal, "the network cannot move");
        assert_contains(&refusal, "--tls-san");
    }
    shell(&machines, 1, "ip link set eth0 arp off");
    assert_contains(&check(ADDRESS, "172.31.99.2"), "its network cannot move an address");
}

#[test]
#[ignore = "long; needs root, 1 node, nft, python3"]
fn an_address_is_added_changed_and_removed_on_one_server() {
    let machines = Machines::dual_stack(COX, 2).unwrap();
    cox(&machines, 1, &format!("up --detach {DUAL_STACK}"));
    let kubectl = machines.kubectl().unwrap();
    let claim = |address: &str| {
        let spec = format!("{{ports: [{{port: 6443}}], externalIPs: [{address}]}}");
        kubectl.apply(&format!("apiVersion: v1\nkind: Service\nmetadata: {{name: web}}\nspec: {spec}\n"))
    };
    claim("172.31.99.50").unwrap();
    cox(&machines, 1, "down");
    for (flags, reason) in [
        ("172.31.99.1", "is an address of node m1"),
        ("172.31.99.2", "is in use by 02:00:00:00:63:02"),
        ("172.31.99.50", "is an address of Service default/web"),
        ("192.0.2.1", "is on no Ethernet subnet"),
        ("172.31.99.100 --load-balancer-range 172.31.99.96/28", "is inside --load-balancer-range"),
    ] {
        refused(&machines, 1, &format!("up --detach --api-address {flags}"), reason);
    }
    cox(&machines, 1, &format!("up --detach --api-address {ADDRESS}"));
    assert_contains(&format!("{:#}", claim(ADDRESS).unwrap_err()), "is the cluster's API address");
    assert_contains(&cox(&machines, 1, "check --network"), "responded at the API address");

    signal(&machines, 1, "KILL");
    cox(&machines, 1, "down");
    cox(&machines, 1, "up --detach --api-address fd31:99::100");
    assert_contains(&cox(&machines, 1, "status"), "https://[fd31:99::100]:6443, held by m1");
    // The clients hear nothing of the old process's end, so only the new one can end their wait.
    assert_recovery(&machines, "fd31:99::100", &admin_token(&machines), "IPv6", || {
        machines.unplug(1).unwrap();
        signal(&machines, 1, "KILL");
        cox(&machines, 1, "down");
        shell(&machines, 1, "ss --kill --tcp sport = 6443");
        machines.plug(1).unwrap();
        cox(&machines, 1, "up --detach");
    });

    // As after a restore on another network, the server starts and reports the problem.
    cox(&machines, 1, "down");
    shell(&machines, 1, "ip address del fd31:99::1/64 dev eth0; ip address add fd31:98::1/64 dev eth0 nodad");
    cox(&machines, 1, "up --detach");
    assert_contains(&cox(&machines, 1, "status"), "fd31:99::100 is on no Ethernet subnet");
    assert_contains(&cox(&machines, 1, "kubeconfig create --user alice"), "https://172.31.99.1:6443");

    cox(&machines, 1, "down");
    cox(&machines, 1, "settings unset api-address");
    cox(&machines, 1, "up --detach");
    let is_clean = |service: &serde_json::Value| service["metadata"]["annotations"]["coxswain/api-address"].is_null();
    kubectl.wait(&["service", "kubernetes"], "the annotation to be removed", is_clean).unwrap();
    let pem = std::fs::read(machines.machine(1).data().join("pki/apiserver.crt")).unwrap();
    let names = keys::inspect::Certificate::from_pem(&pem).unwrap().names.join(" ");
    let left = names + &shell(&machines, 1, "nft list ruleset; ip neighbour show proxy; ip route show table all");
    assert!(!left.contains(ADDRESS) && !left.contains("fd31:99::100"), "{left}");
}
