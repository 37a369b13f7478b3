//! Creates clusters from blank hosts, and changes them through the cluster file.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;

use serde_json::json;
use testkit::hosts::{API_ADDRESS, Hosts, PASSWORD, ip};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::wait_for;

use crate::support::{
    COX, addresses, assert_in_order, assert_nodes, block, command, fails, interrupt, read, refuses, succeeds,
    unchanged, write,
};
use crate::{removal, secrets};

const WITH_PASSWORD: &str = "--sudo-password-file password";

#[test]
#[ignore = "needs root, 5 nodes, nft, openssl, ssh, sshd, sudo"]
fn three_servers_and_two_agents_are_created_and_shrink_safely() {
    let hosts = &Hosts::new(COX, 5).unwrap();
    secrets::record_commands(hosts);
    let existing = json!({"apiVersion": "v1", "kind": "Config", "current-context": "work",
        "clusters": [{"name": "work", "cluster": {"server": "https://127.0.0.1:1"}}],
        "users": [{"name": "work", "user": {}}],
        "contexts": [{"name": "work", "context": {"cluster": "work", "user": "work"}}]});
    write(hosts, ".kube/config", &existing.to_string());

    // m1 has a proxy in every login, and m2 has the secure_path of RHEL.
    let proxy = "echo https_proxy=http://127.0.0.1:1 >/etc/environment";
    hosts.sh(1, &format!("{proxy}; echo 'Defaults env_file=/etc/environment' >>/etc/sudoers")).unwrap();
    hosts.sh(2, "sed -i 's|/usr/local/sbin:/usr/local/bin:||' /etc/sudoers").unwrap();

    let (servers, agents) = (addresses(&[1, 2, 3]), format!("{},root@{}", ip(4), ip(5)));
    let create = format!("create --server ubuntu@{servers} --agent {agents} --api-address {API_ADDRESS}");
    let output = succeeds(hosts, &create);
    for number in 1..=5 {
        let (planned, ready) = (format!(" m{number}\n"), format!("{}: Ready", ip(number)));
        assert_in_order(&output, &["passed the checks", "Plan:", &planned, &ready, "the network check passed"]);
        hosts.sh(number, "systemctl is-enabled cox; systemctl is-active cox; test ! -e /var/lib/cox-packages").unwrap();
    }
    assert!(output.contains("HTTPS_PROXY") && !output.contains("so WireGuard"), "{output}");
    hosts.sh(2, "sudo cox --version").unwrap();
    assert_in_order(&output, &["need kustomize, which is not on ", &ip(3), "; `cox cluster apply --kustomize`"]);
    let file = read(hosts, "cluster.yaml");
    assert_in_order(&file, &["\nid: ", "servers:", &format!("ubuntu@{}", ip(3)), "agents:", &ip(5), API_ADDRESS]);
    assert!(file.lines().count() < 15, "{file}");

    let kubectl = hosts.kubectl().unwrap();
    assert_nodes(&kubectl, &["m1", "m2", "m3", "m4", "m5"]);
    let servers = kubectl.kubectl(&["get", "nodes", "-l", "node-role.kubernetes.io/control-plane", "-o", "name"]);
    assert_eq!(servers.unwrap(), "node/m1\nnode/m2\nnode/m3\n");
    let url = kubectl.kubectl(&["config", "view", "--minify", "-o", "jsonpath={.clusters[0].cluster.server}"]);
    assert_eq!(url.unwrap(), format!("https://{API_ADDRESS}:6443"));
    assert_eq!(kubectl.kubectl(&["config", "get-contexts", "-o", "name"]).unwrap(), "cox\nwork\n");
    assert_eq!(kubectl.kubeconfig.metadata().unwrap().permissions().mode() & 0o077, 0);
    let tokens = ["secrets", "-n", "kube-system", "--field-selector", "type=bootstrap.kubernetes.io/token"];
    assert_eq!(kubectl.get(&tokens).unwrap()["items"], json!([]));
    secrets::assert_none_leaked(hosts, &output);

    let kubeconfig = read(hosts, ".kube/config");
    unchanged(hosts, &[1, 2, 3, 4, 5], || {
        assert!(succeeds(hosts, &create).contains("nothing to change"));
        fails(hosts, &format!("create --server {}", ip(1)), &["cluster.yaml", "exists"]);
    });
    assert!(read(hosts, ".kube/config") == kubeconfig && read(hosts, "cluster.yaml") == file);

    kustomize_is_for_servers_that_lack_it(hosts);
    removal::of_an_agent(hosts);
    removal::of_servers(hosts);
}

/// The workstation's curl is a stand-in, whose download is not the pinned release.
fn kustomize_is_for_servers_that_lack_it(hosts: &Hosts) {
    let program = |number: usize, name: &str, output: &str| {
        let path = format!("/usr/local/bin/{name}");
        hosts.sh(number, &format!(r"printf '#!/bin/sh\necho {output}' >{path}; chmod 755 {path}")).unwrap();
    };
    program(1, "kustomize", "v99.0.0");
    program(2, "kustomize", "v5.0.0");
    program(hosts.workstation(), "curl", "forged");
    assert_eq!(testkit::net::run(hosts.as_user("sh").unwrap().args(["-c", "curl"])).unwrap().trim(), "forged");
    let output = unchanged(hosts, &[1, 2, 3], || fails(hosts, "apply --kustomize", &["has the wrong checksum"]));
    let planned: Vec<bool> =
        (1..=5).map(|number| output.contains(&format!("{}: install kustomize", ip(number)))).collect();
    assert_eq!(planned, [false, true, true, false, false]);
    hosts.sh(hosts.workstation(), "rm /usr/local/bin/curl").unwrap();
}

#[test]
#[ignore = "long; needs root, 3 nodes, nft, openssl, ssh, sshd, sudo"]
fn a_cluster_behind_a_jump_host_survives_interruptions_grows_and_takes_new_settings() {
    let hosts = &Hosts::new(COX, 4).unwrap();
    secrets::record_commands(hosts);
    let mut config = format!("Host node*\nUser admin\nProxyJump guest@{}\n", ip(4));
    for number in 1..=3 {
        config += &format!("Host node{number}\nHostName {}\n", ip(number));
        block(hosts, number, &[&format!("ip saddr != {} tcp dport 22", ip(4))]);
    }
    write(hosts, ".ssh/config", &config);
    write(hosts, "password", &format!("{PASSWORD}\n"));
    refuses(hosts, &format!("create --server {}", ip(1)), &["cannot connect"]);

    let output = unchanged(hosts, &[4], || create_with_interruptions(hosts));
    add_a_host_twice_at_once(hosts);
    edit_settings(hosts);
    rotate_the_ca(hosts);
    let typed = unchanged(hosts, &[1, 2, 3], || apply_on_a_terminal(hosts));
    secrets::assert_none_leaked(hosts, &(output + &typed));
}

fn create_with_interruptions(hosts: &Hosts) -> String {
    let create = format!("create --server node1,node2 {WITH_PASSWORD}");
    let is_starting = |number| hosts.systemctl_calls(number).iter().any(|verb| verb == "restart");
    interrupt(hosts, &create, "copying", || hosts.file(1, "/var/lib/cox-packages/new").exists());
    interrupt(hosts, &create, "node1: creating the cluster", || is_starting(1));
    interrupt(hosts, &create, "node2: joining", || is_starting(2));
    let uid =
        || hosts.kubectl_on(1).unwrap().wait(&["node", "m1"], "the API", |_| true).unwrap()["metadata"]["uid"].take();
    let first = uid();
    let output = succeeds(hosts, &create);
    assert!(output.contains("the network check passed"), "{output}");
    assert_eq!(uid(), first);
    assert_nodes(&hosts.kubectl().unwrap(), &["m1", "m2"]);
    output
}

fn add_a_host_twice_at_once(hosts: &Hosts) {
    write(hosts, "cluster.yaml", "servers: [node1, node2]\nagents: [node3]\n");
    let apply = format!("apply {WITH_PASSWORD}");
    let plan = unchanged(hosts, &[1, 2, 3], || succeeds(hosts, &format!("{apply} --dry-run")));
    assert!(plan.contains("node3: join as agent m3"), "{plan}");

    unchanged(hosts, &[1, 2], || {
        let mut first = command(hosts, &apply).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(first.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert!(lines.any(|line| line.contains("Plan:")));
        // The first run cannot end while the hosts' step lock is taken.
        let mut hold = hosts.command(3, "flock").unwrap();
        let mut hold = hold.args(["/run/cox-cluster.step", "cat"]).stdin(Stdio::piped()).spawn().unwrap();
        let is_held = || hosts.sh(3, "! flock --nonblock /run/cox-cluster.step true").map(Some);
        wait_for("the step lock", TIMEOUT, is_held).unwrap();
        let holder = format!("process {} on", read(hosts, "pid").trim());
        fails(hosts, &apply, &["another `cox cluster` holds", &holder, "nothing was changed"]);
        hold.wait().unwrap();
        lines.for_each(|line| eprintln!("{line}"));
        assert!(first.wait().unwrap().success());
    });
    assert_eq!(hosts.systemctl_calls(3).iter().filter(|verb| *verb == "restart").count(), 1);
    assert_nodes(&hosts.kubectl().unwrap(), &["m1", "m2", "m3"]);
    for server_or_agent in [1, 3] {
        crate::support::assert_needs_root(hosts, server_or_agent);
    }
}

fn edit_settings(hosts: &Hosts) {
    let (kubectl, apply) = (hosts.kubectl().unwrap(), format!("apply {WITH_PASSWORD}"));
    let edit =
        |text: &str| write(hosts, "cluster.yaml", &format!("servers: [node1, node2]\nagents: [node3]\n{text}\n"));
    let max_pods = || kubectl.get(&["node", "m3"]).unwrap()["status"]["capacity"]["pods"].take();
    unchanged(hosts, &[1, 2, 3], || {
        for (settings, expected) in [
            ("settings: {node-lable: [a=b]}", "node-label"),
            ("agent-settings: {token: abc}", "token"),
            ("agent-settings: {node-name: other}", "node-name cannot change"),
            ("settings: {cluster-cidr: 10.50.0.0/16}", "10.244.0.0/16"),
        ] {
            edit(settings);
            fails(hosts, &apply, &[expected]);
        }
    });

    let default = max_pods();
    unchanged(hosts, &[1, 2], || {
        edit("agent-settings: {kubelet-arg: [max-pods=42]}");
        assert_in_order(&succeeds(hosts, &apply), &["Plan:", "node3: restart", "kubelet-arg", "node3: Ready"]);
        assert_eq!(max_pods(), "42");
        hosts.sh(3, "echo '[' >/srv/registries.yaml").unwrap();
        edit("agent-settings: {private-registry: /srv/registries.yaml}");
        fails(hosts, &apply, &["/srv/registries.yaml", "nothing was changed"]);
        // Only the start compares a reservation with the machine's capacity.
        edit("agent-settings: {kubelet-arg: [system-reserved=cpu=9999]}");
        for before in ["true", "systemctl stop cox"] {
            hosts.sh(3, before).unwrap();
            fails(hosts, &apply, &["previous settings again"]);
            hosts.sh(3, "systemctl is-active cox; ! grep -r system-reserved /etc/cox").unwrap();
        }
        assert_eq!(max_pods(), "42");
    });

    edit(&format!("settings: {{api-address: {API_ADDRESS}}}"));
    succeeds(hosts, &apply);
    assert_eq!(max_pods(), default);
    let url = kubectl.kubectl(&["config", "view", "--minify", "-o", "jsonpath={.clusters[0].cluster.server}"]);
    assert_eq!(url.unwrap(), format!("https://{API_ADDRESS}:6443"));
    assert_nodes(&kubectl, &["m1", "m2", "m3"]);

    edit("");
    assert_in_order(&succeeds(hosts, &apply), &["unset api-address", &format!("the API is at https://{}:", ip(1))]);
    assert_nodes(&kubectl, &["m1", "m2", "m3"]);
}

fn rotate_the_ca(hosts: &Hosts) {
    let kubectl = hosts.kubectl().unwrap();
    hosts.sh(1, "cox certificates rotate-ca --yes").unwrap();
    kubectl.kubectl_fails(&["get", "nodes"]).unwrap();
    succeeds(hosts, &format!("apply {WITH_PASSWORD}"));
    assert_eq!(kubectl.kubectl(&["config", "get-contexts", "-o", "name"]).unwrap(), "cox\n");
    assert_nodes(&kubectl, &["m1", "m2", "m3"]);
}

/// Types the password at the prompt, and returns what the terminal showed after it.
fn apply_on_a_terminal(hosts: &Hosts) -> String {
    let apply = format!("timeout --foreground 120 {}/cox cluster apply", hosts.shared().display());
    let mut terminal = hosts.as_user("script").unwrap();
    terminal.args(["--quiet", "--return", "--command", &apply, "/dev/null"]);
    let mut terminal = terminal.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (mut screen, mut prompt, mut rest) =
        (BufReader::new(terminal.stdout.take().unwrap()), Vec::new(), String::new());
    screen.read_until(b':', &mut prompt).unwrap();
    assert_in_order(&String::from_utf8_lossy(&prompt), &["sudo password for node1"]);
    writeln!(terminal.stdin.as_mut().unwrap(), "{PASSWORD}").unwrap();
    screen.read_to_string(&mut rest).unwrap();
    assert!(terminal.wait().unwrap().success() && rest.contains("nothing to change"), "{rest}");
    rest
}
