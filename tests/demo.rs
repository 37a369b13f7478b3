//! `cox demo`, run from a copy of the binary outside the checkout, in network namespaces with no registry.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use testkit::cluster::Cluster;
use testkit::kubectl::Kubectl;
use testkit::machines::Machines;
use testkit::net::run;

const COX: &str = env!("CARGO_BIN_EXE_cox");

/// Copies the binary into `dir`, as an installation does.
fn install(dir: &Path) -> PathBuf {
    let cox = dir.join("cox");
    // A child process writes the file: a descriptor that another test thread inherits would make it "text file busy".
    run(Command::new("cp").arg(COX).arg(&cox)).unwrap();
    cox
}

/// Replaces the binary with a different but equivalent one.
fn upgrade(cox: &Path) {
    let script = r#"cp "$0" "$0.new" && echo >> "$0.new" && mv "$0.new" "$0""#;
    run(Command::new("sh").args(["-c", script]).arg(cox)).unwrap();
}

/// Runs `cox demo` with a `KUBECONFIG` that would fail if it were read.
fn demo(cluster: &Cluster, flags: &[&str]) -> anyhow::Result<String> {
    let kubeconfig = cluster.home().join("other-kubeconfig");
    std::fs::write(&kubeconfig, "not: [a kubeconfig").unwrap();
    let result =
        run(cluster.cox(&[&["demo"], flags].concat()).current_dir(cluster.home()).env("KUBECONFIG", kubeconfig));
    println!("{}", result.as_ref().map_or_else(ToString::to_string, String::clone));
    result
}

/// The values of one field of all demo Pods.
fn pods(kubectl: &Kubectl, field: &str) -> BTreeSet<String> {
    let path = format!("jsonpath={{.items[*].{field}}}");
    let values = kubectl.kubectl(&["get", "pods", "-n", "cox-demo", "-o", &path]).unwrap();
    values.split_whitespace().map(str::to_owned).collect()
}

#[track_caller]
fn assert_a_pod_responded(kubectl: &Kubectl, output: &str) {
    let pod = output.lines().find_map(|line| line.strip_prefix("Hello from "));
    assert!(pod.is_some_and(|pod| pods(kubectl, "metadata.name").contains(pod)), "{output}");
}

#[track_caller]
fn assert_fails(result: anyhow::Result<String>, expected: &[&str]) {
    let error = result.unwrap_err().to_string();
    let message = error.split_once("error: ").map_or("", |(_, message)| message);
    assert!(expected.iter().all(|part| message.contains(part)), "{error}");
}

fn demo_images(cluster: &Cluster) -> BTreeSet<String> {
    let list = run(&mut cluster.cox(&["image", "list"])).unwrap();
    list.split_whitespace().filter(|word| word.starts_with("localhost/cox-demo:")).map(str::to_owned).collect()
}

#[test]
#[ignore = "needs root, 1 node"]
fn the_demo_starts_a_cluster_and_can_be_repeated_upgraded_and_removed() {
    let bin = tempfile::tempdir().unwrap();
    let cluster = Cluster::prepare(install(bin.path()), &[]).unwrap();

    let output = demo(&cluster, &[]).unwrap();
    assert_a_pod_responded(&cluster, &output);
    assert!(output.contains("3 of 3 Pods ready"), "{output}");
    let (process, first_pods, first_image) =
        (cluster.pid().unwrap(), pods(&cluster, "metadata.uid"), demo_images(&cluster));
    assert_eq!((first_pods.len(), first_image.len()), (3, 1));

    assert_a_pod_responded(&cluster, &demo(&cluster, &[]).unwrap());
    assert_eq!((cluster.pid().unwrap(), pods(&cluster, "metadata.uid")), (process, first_pods.clone()));

    upgrade(cluster.program());
    let output = demo(&cluster, &[]).unwrap();
    assert_a_pod_responded(&cluster, &output);
    assert!(pods(&cluster, "metadata.uid").is_disjoint(&first_pods));
    assert_eq!(demo_images(&cluster), pods(&cluster, "spec.containers[0].image"));
    assert!(demo_images(&cluster).is_disjoint(&first_image));

    // The printed commands remove the demo.
    let commands = output.lines().skip_while(|line| *line != "Remove the demo:").skip(1);
    for command in commands.take_while(|line| !line.is_empty()) {
        let command = command.trim().trim_start_matches("sudo ");
        run(cluster.network.command("sh").args(["-c", command]).env("HOME", cluster.home())).unwrap();
    }
    assert!(cluster.kubectl_fails(&["get", "namespace", "cox-demo"]).unwrap().contains("NotFound"));
    assert_eq!(demo_images(&cluster), BTreeSet::new());
}

#[test]
#[ignore = "long; needs root, 1 node"]
fn the_demo_continues_after_it_was_killed_while_starting_the_cluster() {
    let cluster = Cluster::prepare(COX, &[]).unwrap();
    let mut first = cluster.cox(&["demo"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(first.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("https://")), "the API server did not start");
    first.kill().unwrap();
    first.wait().unwrap();
    assert_a_pod_responded(&cluster, &demo(&cluster, &[]).unwrap());
}

#[test]
#[ignore = "long; needs root, 1 node"]
fn the_demo_respects_an_existing_cluster_and_explains_failures() {
    let cluster = Cluster::up(COX, &["--kubelet-arg", "max-pods=17"]).unwrap();
    cluster.kubectl(&["create", "service", "clusterip", "hello", "--tcp=81:81"]).unwrap();
    let service = cluster.get(&["service", "hello"]).unwrap();

    cluster.kubectl(&["create", "namespace", "cox-demo"]).unwrap();
    assert_fails(demo(&cluster, &[]), &["namespace cox-demo already exists"]);
    assert_eq!(cluster.kubectl(&["get", "deployments,services", "-n", "cox-demo", "-o", "name"]).unwrap(), "");
    cluster.kubectl(&["delete", "namespace", "cox-demo"]).unwrap();

    cluster.kubectl(&["cordon", "node-1"]).unwrap();
    assert_fails(demo(&cluster, &["--timeout", "5s"]), &["0 of 3 Pods ready", "unschedulable"]);
    cluster.kubectl(&["uncordon", "node-1"]).unwrap();

    // A start that is refused must not change the flags of the next restart.
    run(&mut cluster.cox(&["up", "--detach", "--node-name", "other"])).unwrap_err();
    run(&mut cluster.cox(&["down"])).unwrap();
    run(&mut cluster.cox(&["up", "--detach", "--node-name", "Bad_Name"])).unwrap_err();
    assert_a_pod_responded(&cluster, &demo(&cluster, &[]).unwrap());
    assert_eq!(cluster.kubectl(&["get", "nodes", "-o", "name"]).unwrap(), "node/node-1\n");
    assert_eq!(cluster.get(&["node", "node-1"]).unwrap()["status"]["capacity"]["pods"], "17");
    assert_eq!(cluster.get(&["service", "hello"]).unwrap(), service);

    // Earlier releases did not record their flags.
    run(&mut cluster.cox(&["down"])).unwrap();
    std::fs::remove_file(cluster.dir.join("settings.json")).unwrap();
    assert_fails(demo(&cluster, &[]), &["is stopped", "flags that you used before"]);
}

#[test]
#[ignore = "long; needs root, 2 nodes"]
fn the_demo_runs_on_a_server_and_never_starts_a_server_or_an_agent() {
    let machines = Machines::new(COX, 2).unwrap();
    let cox = |machine, args: &[&str]| run(&mut machines.cox(machine, args)?);
    // The record of `cox up` must not outlive the change to a server.
    cox(1, &["up", "--detach"]).unwrap();
    cox(1, &["down"]).unwrap();
    cox(1, &["server", "--detach"]).unwrap();
    let token = cox(1, &["token", "create"]).unwrap();
    let server = format!("https://{}:6443", machines.machine(1).ip);
    cox(2, &["agent", "--server", &server, "--token", token.trim(), "--detach"]).unwrap();

    let kubectl = machines.kubectl().unwrap();
    assert_a_pod_responded(&kubectl, &cox(1, &["demo"]).unwrap());
    assert_eq!(pods(&kubectl, "spec.nodeName"), BTreeSet::from(["m1".to_owned()]));
    assert_fails(cox(2, &["demo"]), &["belongs to an agent", "on a server"]);

    for (machine, expected) in [(2, "belongs to an agent"), (1, "start it with `cox server`")] {
        cox(machine, &["down"]).unwrap();
        assert_fails(cox(machine, &["demo"]), &[expected]);
        assert!(!machines.machine(machine).data().join("cox.pid").exists());
    }
}

#[test]
#[ignore = "needs root"]
fn the_demo_needs_root() {
    let bin = tempfile::tempdir().unwrap();
    run(Command::new("chmod").arg("777").arg(bin.path())).unwrap();
    let network = testkit::net::Network::lonely().unwrap();
    let data_dir = bin.path().join("data");
    let mut command = network.command("setpriv");
    command.args(["--reuid=65534", "--regid=65534", "--clear-groups"]).arg(install(bin.path()));
    assert_fails(run(command.args(["demo", "--data-dir"]).arg(&data_dir)), &["root", "sudo"]);
    assert!(!data_dir.exists());
}
