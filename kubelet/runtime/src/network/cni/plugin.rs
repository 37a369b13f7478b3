//! The built-in network as a CNI plugin, for configurations that chain or delegate to it.
//!
//! The runtime allocates the Pod's addresses as always, and leaves them in a file before it runs the configuration.
//! The plugin creates the link and reports it. Host ports, policies and the release of addresses stay with the runtime.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use nix::sched::{CloneFlags, setns};
use serde_json::{Value, json};

use super::LINK;
use crate::files;
use crate::network::{connect, mac_of};
use crate::shim::protocol::Network;
use crate::syscall::netlink::Socket;

/// The first argument with which the executable is the plugin.
pub const COMMAND: &str = "__cni";
/// Has a file for each sandbox. A delegating plugin passes on nothing but the sandbox's ID, so the place is fixed.
const ASSIGNMENTS: &str = "/run/cox/cni";
const VERSIONS: [&str; 5] = ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];
const MAX_REQUEST_BYTES: u64 = 1 << 20;
/// The CNI specification leaves the codes from 100 on to plugins.
const ERROR_CODE: u32 = 999;

fn assignment(sandbox: &str) -> PathBuf {
    Path::new(ASSIGNMENTS).join(sandbox)
}

/// Tells the plugin which addresses a sandbox has.
pub(super) fn assign(sandbox: &str, network: &Network) -> io::Result<()> {
    util::fs::create_dir_all(ASSIGNMENTS)?;
    files::private(&assignment(sandbox), &serde_json::to_vec(network)?)
}

/// Undoes [`assign`], if that was called.
pub(super) fn unassign(sandbox: &str) -> io::Result<()> {
    files::remove(&assignment(sandbox))
}

/// Runs one command of the CNI protocol. The process must have a single thread.
pub fn main() -> ExitCode {
    let mut text = Vec::new();
    let read = io::stdin().take(MAX_REQUEST_BYTES).read_to_end(&mut text);
    let request: Value = serde_json::from_slice(&text).unwrap_or_default();
    let version = request["cniVersion"].as_str().unwrap_or_default();
    let (response, code) = match read.and_then(|_| run(version)) {
        Ok(response) => (response, ExitCode::SUCCESS),
        Err(error) => {
            (Some(json!({"cniVersion": version, "code": ERROR_CODE, "msg": error.to_string()})), ExitCode::FAILURE)
        }
    };
    match response.map(|response| writeln!(io::stdout(), "{response}")) {
        Some(Err(_)) => ExitCode::FAILURE,
        _ => code,
    }
}

fn run(version: &str) -> io::Result<Option<Value>> {
    match variable("CNI_COMMAND")?.as_str() {
        "VERSION" => Ok(Some(json!({"cniVersion": VERSIONS.last(), "supportedVersions": VERSIONS}))),
        // The link goes with the Pod's namespace.
        "DEL" | "GC" | "STATUS" => Ok(None),
        _ if !VERSIONS.contains(&version) => Err(io::Error::other(format!(
            "unsupported cniVersion {version:?}: expected one of {}",
            VERSIONS.join(", ")
        ))),
        "ADD" => add(version).map(Some),
        "CHECK" => {
            enter(&variable("CNI_NETNS")?)?;
            let found = Socket::open()?.index(LINK);
            found.map(|_| None).map_err(|error| io::Error::other(format!("look up the Pod's link {LINK}: {error}")))
        }
        other => Err(io::Error::other(format!("unknown CNI_COMMAND {other:?}"))),
    }
}

fn add(version: &str) -> io::Result<Value> {
    let (sandbox, namespace) = (variable("CNI_CONTAINERID")?, variable("CNI_NETNS")?);
    if variable("CNI_IFNAME")? != LINK {
        return Err(io::Error::other(format!("Coxswain's Pod network can only be a Pod's default network, on {LINK}")));
    }
    let is_id = sandbox.bytes().all(|byte| byte.is_ascii_hexdigit());
    let text = if is_id && !sandbox.is_empty() { util::fs::read(assignment(&sandbox))? } else { None };
    let text = text.ok_or_else(|| {
        io::Error::other(format!(
            "sandbox {sandbox:?} has no address in Coxswain's Pod network, which serves only the built-in runtime"
        ))
    })?;
    let network: Network = serde_json::from_slice(&text)?;
    let (host, host_namespace) = (Socket::open()?, File::open("/proc/self/ns/net")?);
    enter(&namespace)?;
    connect(Some(&network), &host, &host_namespace)?;
    Ok(result(version, &network, &namespace))
}

fn enter(namespace: &str) -> io::Result<()> {
    let entered = File::open(namespace).and_then(|file| Ok(setns(file, CloneFlags::CLONE_NEWNET)?));
    entered.map_err(|error| io::Error::other(format!("enter the network namespace {namespace}: {error}")))
}

fn variable(name: &str) -> io::Result<String> {
    std::env::var(name).map_err(|error| io::Error::other(format!("read {name}: {error}")))
}

/// The result of ADD. The plugin `bandwidth` needs the node's end of the link in it.
fn result(version: &str, network: &Network, namespace: &str) -> Value {
    let mac = |is_host: bool| mac_of(network.address, is_host).map(|byte| format!("{byte:02x}")).join(":");
    let (mut ips, mut routes) = (Vec::new(), Vec::new());
    for (address, gateway) in network.addresses() {
        let (family, prefix, default) = if address.is_ipv4() { ("4", 32, "0.0.0.0/0") } else { ("6", 128, "::/0") };
        let mut ip = json!({"address": format!("{address}/{prefix}"), "gateway": gateway, "interface": 1});
        if version.starts_with("0.") {
            ip["version"] = family.into();
        }
        ips.push(ip);
        routes.push(json!({"dst": default, "gw": gateway}));
    }
    let interfaces = [
        json!({"name": network.host_link, "mac": mac(true)}),
        json!({"name": LINK, "mac": mac(false), "sandbox": namespace}),
    ];
    json!({"cniVersion": version, "interfaces": interfaces, "ips": ips, "routes": routes})
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_result_has_both_families_in_the_requested_version() {
        let ip = |text: &str| text.parse::<std::net::IpAddr>().unwrap();
        let (address, gateway, secondary) = (ip("10.244.0.2"), ip("10.244.0.1"), Some((ip("fd00::2"), ip("fd00::1"))));
        let network = Network { address, gateway, host_link: "cox0123abcd0002".to_owned(), mtu: 1450, secondary };
        let old = result("0.3.1", &network, "/var/run/netns/a");
        assert_eq!(super::super::list::addresses(&old, LINK), ["10.244.0.2", "fd00::2"]);
        assert_eq!(old["ips"][1]["version"], "6");
        assert_eq!(old["interfaces"][1]["mac"], "02:c0:0a:f4:00:02");
        assert_eq!(result("1.0.0", &network, "/var/run/netns/a")["ips"][0].get("version"), None);
    }
}
