//! The workload controllers on real clusters, driven with kubectl.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::disallowed_methods)]

mod autoscaler;
mod controllers;
mod conversion;
mod crashes;
mod cronjob;
mod daemonset;
mod dashboard;
mod differential;
mod early_probes;
mod etcd;
mod extension_server;
mod job;
mod rejected;
mod required_driver;
mod revisions;
mod statefulset;
mod termination;
mod tokens;
mod why;

use testkit::cluster::Cluster;

const COX: &str = env!("CARGO_BIN_EXE_cox");

/// A running one-node cluster that has the image `shell:dev`.
fn cluster() -> Cluster {
    let cluster = Cluster::up(COX, &[]).unwrap();
    cluster.load(&testkit::images::shell().unwrap()).unwrap();
    cluster
}

/// Runs `kubectl wait` with these arguments. On a timeout, the panic shows the cluster's Pods and events.
#[track_caller]
fn wait(cluster: &Cluster, arguments: &[&str]) {
    if let Err(error) = cluster.kubectl(&[&["wait", "--timeout=120s"], arguments].concat()) {
        let state = cluster.kubectl(&["get", "pods,events", "--all-namespaces"]).unwrap_or_default();
        panic!("{error:#}\n{state}");
    }
}

/// The output of a JSONPath template such as `{.status.succeeded}` for an object such as `job/pi`.
#[track_caller]
fn field(cluster: &Cluster, object: &str, template: &str) -> String {
    // Tests poll with this, and cox starts with a third of kubectl's CPU time.
    let mut get = cluster.verb(&["get", object, "-o", &format!("jsonpath={template}")]);
    testkit::net::run(&mut get).unwrap().trim().to_owned()
}

/// The reasons of the events about the objects with this name in the default namespace.
#[track_caller]
fn event_reasons(cluster: &Cluster, name: &str) -> Vec<String> {
    let events = cluster.get(&["events", &format!("--field-selector=involvedObject.name={name}")]).unwrap();
    events["items"].as_array().unwrap().iter().map(|event| event["reason"].as_str().unwrap().to_owned()).collect()
}
