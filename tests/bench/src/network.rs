//! `cargo xtask bench network`: TCP throughput between Pods on two nodes, beside that of the link between the nodes.

use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use testkit::kubectl::PATIENCE;
use testkit::net::run as execute;
use testkit::{Machines, wait_for};

use crate::table;

/// Each path is measured this often, and the median is reported.
const ROUNDS: usize = 3;
const MIN_IPV6_SHARE: f64 = 0.9;
/// A `--cluster-cidr` with both families.
pub const DUAL_STACK: &str = "10.244.0.0/16,fd00:10:244::/56";

/// Prints the throughput of one TCP stream on each path. A measurement lasts `seconds`.
pub fn run(cox: &Path, seconds: u64) -> Result<()> {
    execute(Command::new("iperf3").arg("--version")).context("iperf3 is missing; install Debian's package iperf3")?;
    let bare = bare_link(cox, seconds)?;
    table::header(&["Path", "Gbit/s", "Of the link", "Goal"]);
    let print = |path: &str, rate: f64, goal: &str| {
        table::row(&[path, &table::number(rate / 1e9), &table::quantity(rate / bare * 100.0, "%"), goal]);
    };
    print("Bare link", bare, "");
    for (mode, path) in [("direct", "direct"), ("vxlan", "VXLAN")] {
        let [ipv4, ipv6] = between_pods(cox, mode, seconds)?;
        print(&format!("Pod to Pod, {path}, IPv4"), ipv4, "");
        let goal = table::goal(&format!("{MIN_IPV6_SHARE} × IPv4"), ipv6 >= MIN_IPV6_SHARE * ipv4);
        print(&format!("Pod to Pod, {path}, IPv6"), ipv6, &goal);
    }
    Ok(())
}

/// Between two machines that run no cluster, and so track no connections.
fn bare_link(cox: &Path, seconds: u64) -> Result<f64> {
    let machines = Machines::new(cox, 2)?;
    let networks = [machines.machine(1).network()?, machines.machine(2).network()?];
    let [client, server] = [0, 1].map(|n| format!("/proc/{}/fd/{}", std::process::id(), networks[n].as_raw_fd()));
    throughput(client.as_ref(), server.as_ref(), [&machines.machine(2).ip], seconds).map(|[rate]| rate)
}

/// Over IPv4 and over IPv6, between the same two Pods.
fn between_pods(cox: &Path, mode: &str, seconds: u64) -> Result<[f64; 2]> {
    let machines = Machines::dual_stack(cox, 2)?;
    execute(&mut machines.cox(1, &["server", "--detach", "--pod-network", mode, "--cluster-cidr", DUAL_STACK])?)?;
    let token = execute(&mut machines.cox(1, &["token", "create"])?)?;
    let url = format!("https://{}:6443", machines.machine(1).ip);
    let agent = ["agent", "--detach", "--pod-network", mode, "--server", &url, "--token", token.trim()];
    execute(&mut machines.cox(2, &agent)?)?;
    let pods = machines.start_idle_pods(2)?;
    let route = execute(machines.machine(1).command("ip")?.args(["route", "get", &pods[1].ip]))?;
    ensure!(route.contains("dev eth0") == (mode == "direct"), "--pod-network {mode} gave the route {route}");
    let pod = machines.kubectl()?.get(&["pod", "idle-2"])?;
    let ipv6 = pod["status"]["podIPs"][1]["ip"].as_str().context("the Pod has no IPv6 address")?;
    throughput(&pods[0].network, &pods[1].network, [&pods[1].ip, ipv6], seconds)
}

/// Bits per second from the network namespace `client` to each of `ips` in the namespace `server`. The addresses take
/// turns, so that a change in the machine's speed affects all.
fn throughput<const N: usize>(client: &Path, server: &Path, ips: [&str; N], seconds: u64) -> Result<[f64; N]> {
    let iperf = |network: &Path| {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", network.display())).args(["--", "iperf3"]);
        command
    };
    let measure = |ip: &str| {
        let report = execute(iperf(client).args(["--json", "--client", ip, "--time", &seconds.to_string()]))?;
        let report: Value = serde_json::from_str(&report).context("read iperf3's report")?;
        let rate = report["end"]["sum_received"]["bits_per_second"].as_f64();
        rate.map(Some).with_context(|| format!("iperf3 failed: {}", report["error"]))
    };
    let mut listener = iperf(server).arg("--server").stdout(Stdio::null()).spawn().context("start iperf3")?;
    let rates: Result<Vec<f64>> =
        (0..ROUNDS).flat_map(|_| ips).map(|ip| wait_for("iperf3's server", PATIENCE, || measure(ip))).collect();
    listener.kill().and_then(|()| listener.wait()).context("stop iperf3")?;
    let rates = rates?;
    Ok(std::array::from_fn(|index| {
        let mut own: Vec<f64> = rates.iter().copied().skip(index).step_by(N).collect();
        own.sort_by(f64::total_cmp);
        own[ROUNDS / 2]
    }))
}
