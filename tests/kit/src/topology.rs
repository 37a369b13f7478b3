//! A cluster with every role: the servers m1 to m3, and the agent m4.

use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::kubectl::condition;
use crate::net::run;
use crate::{Machines, images};

/// The numbers of the machines that are servers.
pub const SERVERS: [usize; 3] = [1, 2, 3];
/// The number of the machine that is an agent.
pub const AGENT: usize = 4;
/// The numbers of all machines.
pub const NODES: [usize; 4] = [1, 2, 3, AGENT];
/// From server to server, from server to agent, and from agent to server. Each route starts where the last one ended.
pub const ROUTES: [Route; 3] = [Route { from: 1, to: 2 }, Route { from: 2, to: AGENT }, Route { from: AGENT, to: 3 }];

/// Two machines, by their numbers.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    pub from: usize,
    pub to: usize,
}

/// Starts the cluster with default settings. Every node is Ready, and has the image `shell:dev`.
pub fn start(cox: impl AsRef<Path>) -> Result<Machines> {
    start_with(cox, &[], |_| Ok(()))
}

/// As [`start`], with flags for the servers. `prepare` runs while m1 is the only node, and so wins every election.
pub fn start_with(
    cox: impl AsRef<Path>,
    server_flags: &[&str],
    prepare: impl FnOnce(&Machines) -> Result<()>,
) -> Result<Machines> {
    let machines = Machines::new(cox, NODES.len())?;
    let image = machines.home().join("shell.tar");
    images::shell()?.resolver()?.write(&image)?;
    run(machines.cox(1, &["server", "--detach"])?.args(server_flags))?;
    prepare(&machines)?;

    let url = format!("https://{}:6443", machines.machine(1).ip);
    let token = run(&mut machines.cox(1, &["token", "create", "--server"])?)?;
    for number in &SERVERS[1..] {
        let join = ["server", "--join", &url, "--token", token.trim(), "--detach"];
        run(machines.cox(*number, &join)?.args(server_flags))?;
    }
    // The agent joins through one follower, with a token from the other.
    let url = format!("https://{}:6443", machines.machine(3).ip);
    let token = run(&mut machines.cox(2, &["token", "create"])?)?;
    run(&mut machines.cox(AGENT, &["agent", "--server", &url, "--token", token.trim(), "--detach"])?)?;

    let takes_pods = |node: &Value| condition(node, "Ready") == Some("True") && node["spec"]["taints"][0].is_null();
    for number in NODES {
        // A build does not fetch its base image from another node.
        run(machines.cox(number, &["image", "load"])?.arg(&image))?;
        machines.kubectl()?.wait(&["node", &machines.machine(number).name], "the node to take Pods", takes_pods)?;
    }
    Ok(machines)
}

/// The number of the server that holds a Lease, if any does.
pub fn holder(lease: &Value) -> Option<usize> {
    let identity = lease["spec"]["holderIdentity"].as_str()?;
    SERVERS.into_iter().find(|number| identity.starts_with(&format!("m{number}")))
}

/// A server that at present neither leads the store nor holds the Lease `election` in `kube-system`.
pub fn follower(machines: &Machines, election: &str) -> Result<usize> {
    let lease = ["lease", election, "-n", "kube-system"];
    let elected = holder(&machines.kubectl()?.wait(&lease, "a leader", |lease| holder(lease).is_some())?);
    let list: Value = serde_json::from_str(&run(&mut machines.cox(1, &["member", "list", "-o", "json"])?)?)?;
    let members = list["members"].as_array().context("list the store's members")?;
    let follows = |number: &usize| {
        let name = machines.machine(*number).name.as_str();
        elected != Some(*number) && members.iter().any(|member| member["name"] == name && member["role"] != "leader")
    };
    SERVERS.into_iter().find(follows).with_context(|| format!("no server is a follower: {list}"))
}
