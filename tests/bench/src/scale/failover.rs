//! Kills the server that all simulated nodes are connected to: once alone, and once as the leader of three.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testkit::Machines;

use super::TIMEOUT;
use crate::fleet::Fleet;
use crate::http::{Access, Verb};
use crate::process;

/// The number of machines that [`measure`] needs.
pub const SERVERS: usize = 3;
/// The controllers' Lease takes 15 s to expire, and their next leader then gives a silent node 50 s.
const OBSERVATION: Duration = Duration::from_secs(75);
/// How long new servers get to fill their caches.
const SETTLING: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What happened after a server was killed.
pub struct Recovery {
    /// Until every node had renewed its Lease and opened its watches, in seconds.
    pub seconds: f64,
    /// Simulated nodes never report their status again, so one that was not Ready for a moment still counts.
    pub not_ready: usize,
    pub expired_watches: u32,
    /// Of the largest server.
    pub peak_mb: f64,
}

/// Both recoveries.
pub struct Failover {
    pub restart: Recovery,
    pub new_leader: Recovery,
}

/// The process of a machine's server.
pub fn server_pid(machines: &Machines, number: usize) -> Result<i32> {
    let machine = machines.machine(number);
    process::of_data_directory(&machine.data(), &machine.processes()?)
}

/// `clients` is the number of the fleet's watches and Leases.
pub async fn measure(machines: &Machines, access: &Access, fleet: &mut Fleet, clients: u32) -> Result<Failover> {
    eprintln!("restarting the server");
    let start_again = run(machines.cox(1, &["server", "--detach"])?);
    let restart = recover(machines, access, fleet, clients, start_again, &[1]).await?;

    eprintln!("adding two servers");
    let token = run(machines.cox(1, &["token", "create", "--server"])?).await?;
    let url = format!("https://{}:6443", machines.machine(1).ip);
    for number in 2..=SERVERS {
        let join = machines.cox(number, &["server", "--join", &url, "--token", token.trim(), "--detach"])?;
        fleet.during("add a server", TIMEOUT, run(join)).await?;
    }
    tokio::time::sleep(SETTLING).await;
    eprintln!("killing the leader");
    let new_leader = recover(machines, access, fleet, clients, async { Ok(String::new()) }, &[2, 3]).await?;
    Ok(Failover { restart, new_leader })
}

/// Kills the first server, awaits `then`, and observes the servers with the numbers `remaining`.
async fn recover(
    machines: &Machines,
    access: &Access,
    fleet: &mut Fleet,
    clients: u32,
    then: impl Future<Output = Result<String>>,
    remaining: &[usize],
) -> Result<Recovery> {
    let (shared, pid) = (Arc::clone(&fleet.shared), server_pid(machines, 1)?);
    shared.expired_watches.store(0, Ordering::Relaxed);
    let observe = async {
        let start = Instant::now();
        shared.outages.begin();
        kill(Pid::from_raw(pid), Signal::SIGKILL).context("kill the server")?;
        while std::path::Path::new(&format!("/proc/{pid}")).exists() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let recovered = async { shared.outages.recovered(clients).await.map(|()| start.elapsed()) };
        let (elapsed, _) = tokio::try_join!(recovered, then)?;
        tokio::time::sleep(OBSERVATION).await;
        Ok(elapsed)
    };
    let elapsed = fleet.during("recover from the loss of a server", TIMEOUT, observe).await?;
    let mut peak_mb: f64 = 0.0;
    for number in remaining {
        peak_mb = peak_mb.max(process::peak(server_pid(machines, *number)?)?);
    }
    let expired_watches = shared.expired_watches.load(Ordering::Relaxed);
    Ok(Recovery { seconds: elapsed.as_secs_f64(), not_ready: not_ready(access).await?, expired_watches, peak_mb })
}

async fn not_ready(access: &Access) -> Result<usize> {
    let path = format!("/api/v1/nodes?labelSelector={}", crate::fleet::objects::LABEL);
    let list = access.connect().await?.json(Verb::Get, &path, b"").await?;
    let nodes = list["items"].as_array().context("a list of Nodes has no items")?;
    ensure!(!nodes.is_empty(), "the simulated Nodes are gone");
    Ok(nodes.iter().filter(|node| testkit::kubectl::condition(node, "Ready") != Some("True")).count())
}

/// Runs a command to its end without blocking the simulated nodes, and returns its output.
async fn run(mut command: Command) -> Result<String> {
    let ran = tokio::task::spawn_blocking(move || testkit::net::run(&mut command)).await;
    ran.map_err(|error| anyhow!("run cox: {error}"))?
}
