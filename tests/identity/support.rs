//! Commands and checks that the tests share.

use std::process::Command;

use anyhow::Result;
use testkit::kubectl::{PATIENCE, condition};
use testkit::net::run;
pub use testkit::tools::faketime;
use testkit::{Kubectl, Machines, wait_for};

pub const COX: &str = env!("CARGO_BIN_EXE_cox");
/// The first machine's API server, until its address changes.
pub const SERVER: &str = "https://172.31.99.1:6443";

pub fn cox(machines: &Machines, number: usize, words: &[&str]) -> Result<String> {
    run(&mut machines.cox(number, words)?)
}

/// Runs a shell script on a machine, with `$DATA` as its data directory.
pub fn sh(machines: &Machines, number: usize, script: &str) -> String {
    let machine = machines.machine(number);
    run(machine.command("sh").unwrap().args(["-ec", script]).env("DATA", machine.data())).unwrap()
}

pub fn token(machines: &Machines, flags: &[&str]) -> String {
    cox(machines, 1, &[&["token", "create"], flags].concat()).unwrap().trim().to_owned()
}

pub fn assert_refused(result: Result<String>, expected: &str) {
    let error = format!("{:#}", result.expect_err(expected));
    assert!(error.contains(expected), "{expected:?} is missing in: {error}");
}

/// Gives a machine the address 172.31.99.`host` instead of its present one, and returns it.
pub fn readdress(machines: &Machines, number: usize, host: usize) -> String {
    let address = format!("172.31.99.{host}");
    sh(machines, number, &format!("ip -4 address flush dev eth0; ip address add {address}/24 dev eth0"));
    address
}

/// Waits until a node is Ready at an address, and the API server reaches its kubelet there.
pub fn wait_node_at(kubectl: &Kubectl, name: &str, address: &str) {
    wait_for(&format!("node {name} at {address}"), PATIENCE, || {
        let node = kubectl.get(&["node", name])?;
        let mut addresses = node["status"]["addresses"].as_array().into_iter().flatten();
        if condition(&node, "Ready") != Some("True") || !addresses.any(|it| it["address"] == address) {
            std::thread::sleep(std::time::Duration::from_millis(500));
            return Ok(None);
        }
        kubectl.kubectl(&["get", "--raw", &format!("/api/v1/nodes/{name}/proxy/healthz")]).map(Some)
    })
    .unwrap();
}

pub fn node_names(kubectl: &Kubectl) -> String {
    kubectl.kubectl(&["get", "nodes", "-o", "jsonpath={.items[*].metadata.name}"]).unwrap()
}

/// Runs `cox` on machine `to` with a copy of the data directory of `from` at the same path, as in a cloned VM.
pub fn on_clone(machines: &Machines, from: usize, to: usize, words: &[&str]) -> Result<String> {
    let (original, copy) = (machines.machine(from).data(), machines.machine(to).dir.join("clone"));
    run(Command::new("cp").arg("-a").arg(&original).arg(&copy))?;
    let target = machines.machine(to);
    run(target.command("mount")?.arg("--bind").arg(&copy).arg(&original))?;
    run(target.command(COX)?.args(words).arg("--data-dir").arg(&original))
}
