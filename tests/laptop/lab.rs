//! `cox lab`, on a test machine that stands for the host.

use std::process::Stdio;

use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::{Image, firewall, images, wait_for};

use crate::host::Host;

/// What a lab changes on its host, except cgroups, which all tests share.
const HOST_STATE: &str = "ip -br link; ip route; nft -s list ruleset; ls /run ${COX_DATA_DIR%/*}; cat /etc/resolv.conf
    grep -E ' /(etc|sys|var|dev|run |run/cox-lab)' /proc/mounts
    grep . /proc/sys/net/ipv4/conf/*/forwarding /proc/sys/net/ipv4/conf/*/accept_redirects
    ps -eo stat=,args= | awk '!/^Z|awk/ && /unshare|sleep|cox/ { print $2 }'";

/// Stands for systemd-resolved, and gives every name the second machine's address.
const RESOLVER: &str = r#"
import os, socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("127.0.0.53", 53))
if os.fork() == 0:
    while True:
        query, client = server.recvfrom(512)
        question = query[12:query.index(0, 12) + 5]
        is_ipv4 = question[-3] == 1
        record = bytes.fromhex("c00c 0001 0001 00000001 0004") + socket.inet_aton("172.31.99.2")
        header = query[:2] + bytes([0x81, 0x80, 0, 1, 0, is_ipv4, 0, 0, 0, 0])
        server.sendto(header + question + record * is_ipv4, client)
"#;

/// Runs a command while it has a connection to the first node, and prints how that connection ends.
const PEER: &str = r#"
import socket, subprocess, sys
connection = socket.create_connection(("10.207.0.11", 9999))
subprocess.run(sys.argv[1:], check=True, stdout=subprocess.DEVNULL)
connection.settimeout(1)
try:
    print("closed", connection.recv(1))
except TimeoutError:
    print("silent")
"#;

#[track_caller]
fn wait_output(host: &Host, script: &str, expected: &str) {
    let matches = || {
        let output = host.sh(script)?;
        anyhow::ensure!(output.trim() == expected.trim(), "{output}");
        Ok(Some(()))
    };
    wait_for(&format!("`{script}` to print {expected}"), TIMEOUT, matches).unwrap();
}

#[track_caller]
fn assert_fails(host: &Host, script: &str, expected: &str) {
    let output = host.sh(&format!("! {script} 2>&1")).unwrap();
    assert!(output.contains(expected), "{script}: {output}");
}

/// A command that lists the cgroups of the host's only lab. Its bridge has the same ID.
fn cgroup_listing(host: &Host) -> String {
    let id = host.sh("ip -br link | grep -o '^cxb........' | cut -c4-").unwrap();
    let script = format!("ls -d /sys/fs/cgroup/cox-lab-{0} /sys/fs/cgroup/*/cox-lab-{0} || true", id.trim());
    assert_ne!(host.sh(&script).unwrap(), "");
    script
}

#[test]
#[ignore = "needs root, 3 nodes, iptables, nft, python3"]
fn the_readmes_lab_survives_a_power_cut_and_leaves_nothing() {
    let mut blocks = include_str!("../../README.md").split("```sh\n").map(|text| text.split("```").next().unwrap());
    let lines: Vec<_> = blocks.find(|block| block.starts_with("cox lab up")).unwrap().lines().collect();
    let [up, build, scale, stop, curl] = lines[..] else { panic!("{lines:?}") };
    let host = Host::new(2).with_default_data_dir();
    let (laptop, world, home) = (host.machines.machine(1), host.machines.machine(2), host.machines.home());
    let dockerfile = "FROM busybox\nWORKDIR /www\nRUN echo Hello >index.html\nCMD httpd -f -p 8080";
    std::fs::write(home.join("Dockerfile"), dockerfile).unwrap();
    std::fs::write(home.join("resolver.py"), RESOLVER).unwrap();
    Image::named("docker.io/library/busybox:latest").busybox().unwrap().write(&home.join("base.tar")).unwrap();
    firewall::shell(world, "echo world >/run/index.html; busybox httpd -h /run").unwrap();
    firewall::load(laptop, "iptables-restore", firewall::DOCKER).unwrap();
    // Under systemd, mounts are shared, and resolv.conf is a link into /run.
    host.sh("mount --make-rshared /; mkdir tour; mv Dockerfile tour; python3 resolver.py >/dev/null 2>&1
        mkdir /run/upper /run/work; echo nameserver 127.0.0.53 >/run/stub; ln -s ../run/stub /run/upper/resolv.conf
        mount -t overlay etc -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
        echo 0 >/proc/sys/net/ipv4/ip_forward; iptables -P INPUT DROP; iptables -A INPUT -i lo -j ACCEPT
        iptables-save >rules; nft flush ruleset; iptables-restore <rules")
        .unwrap();
    let before = host.sh(HOST_STATE).unwrap();

    host.sh(&format!("{up}\ncox image load base.tar\ncd tour\n{build}\n{scale}")).unwrap();
    let cgroups = cgroup_listing(&host);
    // A stopped cluster on the host changes the target of no command, but destructive ones need a flag.
    host.sh("mkdir -p $COX_DATA_DIR/pki; : >$COX_DATA_DIR/pki/ca.crt").unwrap();
    assert!(host.run("status").contains("server-3"));
    assert!(host.run("member list").contains("server-3"));
    assert!(host.run("kubeconfig print").contains(host.labs()[0]["api"].as_str().unwrap()));
    assert!(host.sh("cox status --data-dir $COX_DATA_DIR").unwrap().contains("no cluster is running"));
    for line in ["member remove server-3", "backup restore file --yes", "secrets rotate-key"] {
        assert_fails(&host, &format!("cox {line}"), "`--context cox-lab-default` for the lab");
    }
    host.sh("cox token delete $(cox token create | cut -d. -f1) --context cox-lab-default").unwrap();
    host.sh("rm $COX_DATA_DIR/pki/ca.crt; rmdir $COX_DATA_DIR/pki").unwrap();
    let ids = "cox get nodes -o jsonpath='{.items[*].status.nodeInfo.machineID}' | xargs -n1 | sort -u | wc -l";
    assert_eq!(host.sh(ids).unwrap(), "3\n");
    let from_node = "cox lab shell server-2 -- curl -sS --noproxy '*' -m 10 http://world.example/";
    assert_eq!(host.sh(from_node).unwrap(), "world\n");
    // A node's mounts reach its Pods, and not the host.
    assert_eq!(host.run("lab shell -- findmnt -no PROPAGATION /"), "shared,slave\n");
    host.sh("cox lab shell -- mount -t tmpfs node tour; test -e tour/Dockerfile").unwrap();
    host.sh("nft flush ruleset; iptables-restore <rules").unwrap();
    wait_output(&host, from_node, "world");
    host.run("create ingress web --rule=/*=web:8080");
    let ingress = format!("curl -sS -m 3 http://{}/", host.labs()[0]["ingress"].as_str().unwrap());
    wait_output(&host, &ingress, "Hello");

    std::fs::write(home.join("peer.py"), PEER).unwrap();
    host.sh("cox lab shell server-1 -- busybox httpd -p 9999 >/dev/null 2>&1").unwrap();
    assert_eq!(host.sh(&format!("python3 peer.py {stop}")).unwrap(), "silent\n");
    assert_eq!(host.labs()[0]["nodes"][0]["state"], "stopped");
    assert_eq!(host.sh(curl).unwrap(), "Hello\n");
    wait_output(&host, &ingress, "Hello");
    wait_output(&host, "cox annotate --overwrite ns default a=b --request-timeout=5s -o name", "namespace/default");
    assert_eq!(host.run("lab shell -- hostname"), "server-2\n");
    assert_fails(&host, "cox lab shell server-1 -- true", "server-1 is stopped");

    // One server of three cannot become Ready, so its start must not wait for that.
    host.run("lab stop");
    assert!(host.run("lab start server-1").contains("more than half"));
    host.run("lab start server-3");
    wait_output(&host, "cox get ns default --request-timeout=5s -o jsonpath={.metadata.annotations.a}", "b");

    host.run("lab down");
    assert_eq!(host.sh(HOST_STATE).unwrap(), before);
    assert_eq!(host.sh(&cgroups).unwrap(), "");
    assert!(!home.join(".kube/config").exists());
}

#[test]
#[ignore = "long; needs root, 4 nodes"]
fn labs_stay_apart_from_each_other_and_from_the_hosts_cluster() {
    let mut host = Host::new(1);
    images::web().unwrap().write(&host.machines.home().join("web.tar")).unwrap();
    host.sh("mkdir /run/upper /run/work user; chmod 755 .; chown 4242 user; echo 0 >/proc/sys/net/ipv4/ip_forward
        mount -t overlay etc -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
        mkdir -p /etc/cox; echo 'node-label: [from=host]' >/etc/cox/config.yaml
        cox up --detach; cox image load web.tar; cox run web --image=web:dev -- 8080")
        .unwrap();
    let sudo = |line: &str| {
        format!("SUDO_UID=4242 SUDO_GID=4242 SUDO_HOME=~/user SUDO_COMMAND='cox {line}' COX_NODE_NAME=host cox {line}")
    };
    let as_user = |line: &str| format!("KUBECONFIG=user/.kube/config cox {line}");
    host.sh(&sudo("kubeconfig merge --name real")).unwrap();
    host.sh(&sudo("lab up --name a --agents 1 --node-arg node-label=lab=a")).unwrap();
    let nodes = host.sh(&as_user("get nodes -l 'lab=a,!from' -o name")).unwrap();
    assert_eq!(nodes, "node/agent-1\nnode/server-1\n");
    host.sh(&sudo("lab up --name b")).unwrap();
    assert_eq!(host.sh("stat -c '%u %a' user/.kube/config").unwrap(), "4242 600\n");
    assert_fails(&host, "cox lab up --name a", "exists already");
    assert_fails(&host, "cox lab stop agent-2 --name a", "its nodes are server-1, agent-1");
    assert_fails(&host, "cox status --data-dir $COX_DATA_DIR/labs/a/2/data", "cox lab shell agent-1 --name a");

    assert!(!host.sh(&sudo("image list")).unwrap().contains("web"));
    assert!(host.run("image list").contains("web"));
    let inside = "KUBECONFIG=$COX_DATA_DIR/kubeconfig cox lab shell --name b --";
    assert_eq!(host.sh(&format!("{inside} cox get nodes -o name")).unwrap(), "node/server-1\n");
    assert_eq!(host.sh(&format!("{inside} ls $COX_DATA_DIR; {inside} ls $COX_DATA_DIR/labs")).unwrap(), "labs\nb\n");
    assert_eq!(host.sh(&format!("{inside} sh -c 'exit 7' || echo $?")).unwrap(), "7\n");
    host.machines.kubectl().unwrap().wait_ready("web").unwrap();
    host.run("expose pod web --port=8080 --cluster-ip=10.96.7.7");
    wait_output(&host, "curl -sS -m 3 10.96.7.7:8080", "web");
    for url in ["http://10.96.7.7:8080", host.labs()[0]["api"].as_str().unwrap()] {
        assert_fails(&host, &format!("{inside} curl -ksS --connect-timeout 1 {url}"), "curl: (");
    }

    // After a reboot, another binary starts the nodes.
    host.machines.cut_power(1);
    host.machines.boot(1).unwrap();
    assert_eq!(host.labs()[0]["nodes"][1]["state"], "stopped");
    host.sh("ip route add 10.207.0.0/16 dev eth0").unwrap();
    assert_fails(&host, "cox lab start --name a", "overlaps this machine's route to 10.207.0.0/16");
    host.sh("ip route del 10.207.0.0/16; echo 0 >/proc/sys/net/ipv4/ip_forward
        touch /run/newer; mount --bind $(command -v cox) /run/newer; /run/newer lab start --name a")
        .unwrap();
    assert_eq!(host.sh(&as_user("get nodes --context cox-lab-a -o name")).unwrap(), nodes);
    let program = "cox lab shell agent-1 --name a -- readlink /proc/$(cat $COX_DATA_DIR/labs/a/2/data/cox.pid)/exe";
    assert!(host.sh(program).unwrap().ends_with("/newer\n"));

    // At a shutdown, all processes get SIGTERM, and systemd waits for them.
    let cgroups = cgroup_listing(&host);
    let supervisor = host.sh("cat $COX_DATA_DIR/labs/a/supervisor.json").unwrap();
    host.sh(&format!("kill {}", serde_json::from_str::<serde_json::Value>(&supervisor).unwrap()["pid"])).unwrap();
    wait_output(&host, &cgroups, "");

    // A program that has started since relies on forwarding.
    host.sh("ip link add docker0 type bridge; cox lab down --name a").unwrap();
    assert_eq!(host.sh("cat /proc/sys/net/ipv4/ip_forward").unwrap(), "1\n");
    host.sh("echo damaged >$COX_DATA_DIR/labs/b/lab.json; cox lab down --name b").unwrap();
    assert_eq!(host.sh(&as_user("config current-context")).unwrap(), "real\n");
    host.sh("! grep cox-lab user/.kube/config && ! test -e $COX_DATA_DIR/labs").unwrap();
}

#[test]
#[ignore = "needs root, nft, procps"]
fn a_lab_that_is_refused_fails_or_is_interrupted_leaves_nothing() {
    let host = Host::new(1);
    host.sh("echo 0 >/proc/sys/net/ipv4/ip_forward").unwrap();
    let before = host.sh(HOST_STATE).unwrap();
    for (line, expected) in [
        ("up --name ../x", "lowercase letters"),
        ("up --servers 0", "1..=7"),
        ("up --servers 3 --agents 30", "at most 32 nodes"),
        ("up --node-arg data-dir=/x", "cannot be set in a lab"),
        ("up --server-arg no-such-flag", "cannot start server-1"),
        ("start", "there is no lab named default"),
    ] {
        assert_fails(&host, &format!("cox lab {line}"), expected);
    }
    // By its path, the program may be out of reach there: in another user's home directory.
    assert_fails(&host, "unshare --user /proc/self/fd/3 lab up 3<\"$(command -v cox)\"", "sudo cox lab up");
    host.sh("mkdir -p own/labs/default/notes; cox lab down --data-dir own").unwrap();
    assert_fails(&host, "cox lab up --data-dir own", "is not a lab");
    assert_eq!(host.sh(HOST_STATE).unwrap(), before);

    // This nsenter never returns, so the creation stops before the first server.
    host.sh("mkdir bin; printf '#!/bin/sh\\n: >%s/waiting; exec sleep 1000' $PWD >bin/nsenter; chmod +x bin/*")
        .unwrap();
    for interruption in ["kill -9 $(cat pid)", "cox lab down"] {
        let mut up = host.command("sh");
        up.args(["-c", "echo $$ >~/pid; PATH=~/bin:$PATH exec cox lab up"]).stderr(Stdio::null());
        let mut up = up.spawn().unwrap();
        wait_output(&host, "rm waiting", "");
        let cgroups = cgroup_listing(&host);
        assert_fails(&host, "cox lab up", "is creating lab default");
        // A VPN that was connected since must not leave the host a router into it.
        host.sh("ip link add tun0 type bridge").unwrap();
        host.sh(interruption).unwrap();
        assert!(!up.wait().unwrap().success());
        wait_output(&host, "test ! -e $COX_DATA_DIR/labs", "");
        assert_eq!(host.sh("ip link delete tun0; cat /proc/sys/net/ipv4/ip_forward").unwrap(), "0\n");
        wait_output(&host, HOST_STATE, &before);
        assert_eq!(host.sh(&cgroups).unwrap(), "");
    }
}

#[test]
#[ignore = "needs root"]
fn image_commands_for_a_missing_or_damaged_lab_do_not_reach_the_host() {
    let host = Host::new(1);
    host.sh("cox config set-context cox-lab-a; cox config use-context cox-lab-a; : >empty").unwrap();
    assert_fails(&host, "cox image list", "the current context is lab a");
    assert_fails(&host, "KUBECONFIG=empty:.kube/config cox builder prune", "the current context is lab a");
    host.sh("mkdir -p $COX_DATA_DIR/labs/a; echo damaged >$COX_DATA_DIR/labs/a/lab.json").unwrap();
    assert_fails(&host, "cox image prune", "cox lab down --name a");
    assert_fails(&host, "cox image list --data-dir $COX_DATA_DIR", "there is no cluster in");
}

#[test]
#[ignore = "needs root"]
fn down_deletes_nothing_through_a_mount() {
    let host = Host::new(1);
    for folder in ["1", "1/data/storage"] {
        let target = format!("$COX_DATA_DIR/labs/default/{folder}");
        host.sh(&format!("mkdir -p own {target}; echo kept >own/file; mount --bind own {target}")).unwrap();
        host.sh(": >$COX_DATA_DIR/labs/default/lab.json").unwrap();
        assert_fails(&host, "cox lab down", "cannot remove lab default");
        assert_eq!(host.sh(&format!("umount {target}; cat own/file")).unwrap(), "kept\n");
        assert_eq!(host.run("lab down"), "removed lab default\n");
    }
}
