//! Tests of clusters with several control-plane machines: joining, a server's end, and its return or replacement.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeSet;

use testkit::disk::SmallDisk;
use testkit::kubectl::{PATIENCE, condition};
use testkit::net::run;
use testkit::{Image, Kubectl, Machines, wait_for};

const COX: &str = env!("CARGO_BIN_EXE_cox");

fn url(machines: &Machines, number: usize) -> String {
    format!("https://{}:6443", machines.machine(number).ip)
}

fn cox(machines: &Machines, number: usize, words: &[&str]) -> anyhow::Result<String> {
    run(&mut machines.cox(number, words)?)
}

fn join(machines: &Machines, number: usize, token: &str) -> anyhow::Result<String> {
    cox(machines, number, &["server", "--join", &url(machines, 1), "--token", token, "--detach"])
}

/// Machines 1 to 3 become servers, and machine 4 a node.
fn start(machines: &Machines) {
    cox(machines, 1, &["server", "--detach"]).unwrap();
    let token = cox(machines, 1, &["token", "create", "--server"]).unwrap();
    for number in [2, 3] {
        join(machines, number, token.trim()).unwrap();
    }
    let token = cox(machines, 2, &["token", "create"]).unwrap();
    cox(machines, 4, &["agent", "--server", &url(machines, 1), "--token", token.trim(), "--detach"]).unwrap();
    cox(machines, 4, &["image", "load", &idle_image(machines)]).unwrap();
}

/// Whether the node has connections to a server.
fn listens(machines: &Machines, server: usize) -> bool {
    let to = format!("{}:6443", machines.machine(server).ip);
    let mut ss = machines.machine(4).command("ss").unwrap();
    !run(ss.args(["-Htn", "state", "established", "dst", &to])).unwrap().trim().is_empty()
}

fn wait_to_leave(machines: &Machines, server: usize) {
    let what = format!("m4 to leave m{server}");
    wait_for(&what, PATIENCE, || Ok((!listens(machines, server)).then_some(()))).unwrap();
}

/// Where the Service `kubernetes` leads, as one server has it.
fn servers(kubectl: &Kubectl) -> anyhow::Result<BTreeSet<String>> {
    let slice = kubectl.get(&["endpointslice", "kubernetes"])?;
    let all = slice["endpoints"].as_array().into_iter().flatten();
    Ok(all.filter_map(|endpoint| Some(endpoint["addresses"][0].as_str()?.to_owned())).collect())
}

fn wait_servers(machines: &Machines, kubectl: &Kubectl, numbers: &[usize]) {
    let expected: BTreeSet<String> = numbers.iter().map(|number| machines.machine(*number).ip.clone()).collect();
    wait_for("the Service kubernetes to lead to the servers", PATIENCE, || {
        Ok((servers(kubectl)? == expected).then_some(()))
    })
    .unwrap();
}

fn wait_node(kubectl: &Kubectl, name: &str, ready: &str) {
    kubectl.wait(&["node", name], &format!("Ready {ready}"), |node| condition(node, "Ready") == Some(ready)).unwrap();
}

/// The file of an image that does nothing.
fn idle_image(machines: &Machines) -> String {
    let image = machines.home().join("idle.tar");
    let idle = Image::named("docker.io/library/idle:dev").busybox().unwrap().entrypoint(&["/bin/sleep", "100000"]);
    idle.write(&image).unwrap();
    image.to_string_lossy().into_owned()
}

/// A Pod that is put on a node, and must come to run there.
fn run_pod(kubectl: &Kubectl, name: &str, node: &str) {
    let overrides = format!(r#"{{"spec":{{"nodeName":"{node}","terminationGracePeriodSeconds":1}}}}"#);
    let words = ["run", name, "--image=idle:dev", "--image-pull-policy=Never", "--overrides", &overrides];
    kubectl.kubectl(&words).unwrap();
    kubectl.wait_ready(name).unwrap();
}

/// Creates a token Secret through one server, and reviews the token on the others.
fn check_secret_token(machines: &Machines, name: &str, creator: usize, reviewers: &[usize]) {
    let kubectl = machines.kubectl_on(creator).unwrap();
    let secret = serde_json::json!({"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": {"name": name, "annotations": {"kubernetes.io/service-account.name": "default"}}});
    kubectl.apply(&secret.to_string()).unwrap();
    kubectl.wait(&["secret", name], "a token", |secret| secret["data"]["token"].is_string()).unwrap();
    let token = kubectl.kubectl(&["get", "secret", name, "-o", "go-template={{base64decode .data.token}}"]).unwrap();
    let review = serde_json::json!({"spec": {"token": token.trim()}}).to_string();
    for number in reviewers {
        let create = ["create", "--raw", "/apis/authentication.k8s.io/v1/tokenreviews", "-f", "-"];
        let response = machines.kubectl_on(*number).unwrap().feed(&create, &review).unwrap();
        assert!(response.contains("system:serviceaccount:default:default"), "m{number}: {response}");
    }
}

#[test]
#[ignore = "needs root, 4 nodes"]
fn any_server_may_end() {
    let mut machines = Machines::new(COX, 4).unwrap();
    start(&machines);
    for number in [1, 2, 3] {
        let kubectl = machines.kubectl_on(number).unwrap();
        (1..=4).for_each(|node| wait_node(&kubectl, &format!("m{node}"), "True"));
        wait_servers(&machines, &kubectl, &[1, 2, 3]);
        kubectl.kubectl(&["create", "configmap", &format!("from-m{number}")]).unwrap();
    }
    run_pod(&machines.kubectl_on(3).unwrap(), "before", "m4");

    // The server that the agent was told of, and that all others joined, stands still: its machine answers as before.
    assert!(listens(&machines, 1));
    let freeze = "kill -STOP $(cat \"$0/cox.pid\")";
    run(machines.machine(1).command("sh").unwrap().args(["-c", freeze]).arg(machines.machine(1).data())).unwrap();
    let kubectl = machines.kubectl_on(2).unwrap();
    kubectl.kubectl(&["create", "configmap", "without-m1"]).unwrap();
    wait_to_leave(&machines, 1);
    run_pod(&kubectl, "after", "m4");
    wait_node(&kubectl, "m1", "Unknown");
    wait_servers(&machines, &kubectl, &[2, 3]);
    wait_node(&kubectl, "m4", "True");

    // Back with its disk, it needs nothing but to be started.
    machines.cut_power(1);
    machines.boot(1).unwrap();
    cox(&machines, 1, &["server", "--detach"]).unwrap();
    let kubectl = machines.kubectl_on(1).unwrap();
    wait_node(&kubectl, "m1", "True");
    wait_servers(&machines, &kubectl, &[1, 2, 3]);
    for name in ["from-m1", "from-m2", "from-m3", "without-m1"] {
        kubectl.kubectl(&["get", "configmap", name]).unwrap();
    }
    // The controllers now run on a server that joined.
    check_secret_token(&machines, "token", 2, &[1, 3]);

    // One that is gone for good: its Node is deleted, and it counts no more. So one of the two that are left may end,
    // once another machine has taken its place.
    machines.cut_power(3);
    kubectl.kubectl(&["delete", "node", "m3"]).unwrap();
    run_pod(&kubectl, "without-m3", "m4");
    wait_for("m3 to be forgotten", PATIENCE, || Ok((!cox(&machines, 1, &["status"])?.contains("m3")).then_some(())))
        .unwrap();
}

/// Takes a server's way to the other two; the agent on machine 4 still reaches all.
fn cut_off(machines: &Machines, number: usize, step: &str) {
    for other in (1..=3).filter(|other| *other != number) {
        let to = format!("{}/32", machines.machine(other).ip);
        let mut ip = machines.machine(number).command("ip").unwrap();
        run(ip.args(["route", step, "blackhole", &to])).unwrap();
    }
}

/// A server that no majority listens to, or that cannot write down what it hears, still answers: who trusted it would
/// hear nothing new.
#[test]
#[ignore = "long; needs root, 4 nodes, e2fsprogs"]
fn nodes_leave_a_server_that_hears_nothing_new() {
    let disk = SmallDisk::journaled(512).unwrap();
    let machines = Machines::new(COX, 4).unwrap();
    // The store of m2 is on a disk of its own.
    let store = machines.machine(2).data().join("store");
    std::fs::create_dir_all(&store).unwrap();
    run(machines.machine(2).command("mount").unwrap().arg("--bind").arg(disk.path()).arg(&store)).unwrap();
    start(&machines);

    assert!(listens(&machines, 1));
    cut_off(&machines, 1, "add");
    wait_to_leave(&machines, 1);
    run_pod(&machines.kubectl_on(3).unwrap(), "without-m1", "m4");
    cut_off(&machines, 1, "delete");
    let healed = machines.kubectl_on(1).unwrap();
    wait_for("the server to be back", PATIENCE, || Ok(healed.kubectl(&["get", "pod", "without-m1"]).ok())).unwrap();

    assert!(listens(&machines, 2));
    disk.cut_power().unwrap();
    wait_to_leave(&machines, 2);
    run_pod(&healed, "without-m2", "m4");
}

#[test]
#[ignore = "needs root, 2 nodes"]
fn who_may_not_be_a_server_is_told_why() {
    let machines = Machines::new(COX, 2).unwrap();
    cox(&machines, 1, &["server", "--detach"]).unwrap();
    let node = cox(&machines, 1, &["token", "create"]).unwrap();
    let good = cox(&machines, 1, &["token", "create", "--server"]).unwrap();
    let parts: Vec<&str> = good.trim().split('.').collect();
    let other_key = format!("{}.{}.{}.{}", parts[0], parts[1], parts[2], "ab".repeat(32));
    for (token, why) in
        [(node.trim(), "hint: run `cox token create --server`"), (&other_key, "were not encrypted for this token")]
    {
        let error = join(&machines, 2, token).unwrap_err().to_string();
        assert!(error.contains(why), "{why} is missing in {error}");
        assert!(!machines.machine(2).data().exists(), "{why}: the data directory is left");
    }
    // The token of a node must not read what a server's may.
    let kubectl = machines.kubectl().unwrap();
    let secret = format!("cox-server-{}", parts[0]);
    let may = |user: &str| {
        let who = format!("--as=system:bootstrap:{user}");
        let words = ["auth", "can-i", "get", &format!("secret/{secret}"), "-n", "kube-system", &who];
        kubectl.kubectl(&words).is_ok_and(|answer| answer.trim() == "yes")
    };
    assert!(may(parts[0]) && !may(&node[..6]));
    // Everything goes with the token.
    cox(&machines, 1, &["token", "delete", parts[0]]).unwrap();
    wait_for("the keys to go", PATIENCE, || {
        let left = kubectl.kubectl(&["get", "secrets,roles,rolebindings", "-n", "kube-system", "-o", "name"])?;
        Ok((!left.contains(&secret)).then_some(()))
    })
    .unwrap();
    // A cluster of its own is not thrown away.
    cox(&machines, 2, &["server", "--detach"]).unwrap();
    cox(&machines, 2, &["down"]).unwrap();
    let token = cox(&machines, 1, &["token", "create", "--server"]).unwrap();
    let error = join(&machines, 2, token.trim()).unwrap_err().to_string();
    assert!(error.contains("belongs to a different cluster than the token"), "{error}");
}
