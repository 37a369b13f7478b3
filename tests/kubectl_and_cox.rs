//! The same command lines with the real kubectl and with `cox`: both work, and print the same. The lines are in
//! tests/kubectl/*.lines; what their marks mean stands in testkit's `script`.

#![allow(clippy::unwrap_used, clippy::panic)]

#[path = "kubectl/api_server.rs"]
mod api_server;
#[path = "kubectl/applying.rs"]
mod applying;
#[path = "kubectl/without_cluster.rs"]
mod without_cluster;

use std::path::Path;

use testkit::cluster::Cluster;
use testkit::images;
use testkit::script::Script;

const COX: &str = env!("CARGO_BIN_EXE_cox");

const TWO: [&str; 2] = ["apple", "lemon"];

fn run(name: &str, namespaces: [&'static str; 2]) {
    // The Ingress controller would write objects at some moment between the two commands that are compared.
    let cluster = Cluster::up(COX, &["--disable=ingress"]).unwrap();
    cluster.load(&images::shell().unwrap()).unwrap();
    cluster.load(&images::web().unwrap()).unwrap();
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/kubectl");
    let text = std::fs::read_to_string(folder.join(name)).unwrap();
    let mut script = Script::new(&cluster, Path::new(COX), &folder.join("files"), namespaces).unwrap();
    script.run(name, &text).unwrap();
    if let Err(error) = script.finish() {
        panic!("{error:#}");
    }
}

#[test]
#[ignore = "needs root, 1 node"]
fn objects_are_shown() {
    run("reading.lines", ["apple", "apple"]);
}

#[test]
#[ignore = "needs root, 1 node, openssl, python3"]
fn objects_are_created() {
    run("creating.lines", TWO);
}

#[test]
#[ignore = "needs root, 1 node"]
fn objects_are_changed() {
    run("changing.lines", TWO);
}

#[test]
#[ignore = "needs root, 1 node"]
fn workloads_are_rolled_out_scaled_described_and_drained() {
    run("workloads.lines", TWO);
}

#[test]
#[ignore = "needs root, 1 node"]
fn manifests_are_applied() {
    run("applying.lines", TWO);
}

#[test]
#[ignore = "needs root, 1 node"]
fn flags_take_effect_or_are_refused() {
    run("flags.lines", TWO);
}

#[test]
#[ignore = "needs root, 1 node, python3"]
fn files_proxies_and_debugging_work_alike() {
    run("files.lines", TWO);
}

#[test]
#[ignore = "needs root, 1 node, python3"]
fn kubeconfigs_are_written() {
    run("config.lines", ["apple", "apple"]);
}

#[test]
#[ignore = "needs root, 1 node, openssl"]
fn nodes_are_cordoned_tainted_and_drained_and_certificates_approved() {
    run("nodes.lines", TWO);
}

#[test]
#[ignore = "needs root, 1 node, python3"]
fn streams_go_both_ways() {
    run("streams.lines", TWO);
}
