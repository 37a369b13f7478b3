//! Removes a node that the cluster file does not list, and resets its host if that can be reached.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};

use crate::facts::UNVERIFIED;
use crate::hosts::Host;
use crate::plan::removal;
use crate::progress::{self, warn};
use crate::ssh::{EXCLUSIVE, Login, TIMEOUT};
use crate::state::{self, Cluster, Health, Record};
use crate::{drain, health};

pub struct Removal {
    pub name: String,
    /// The machine, once it has proved to be this node. `None` if it is gone.
    host: Option<Host>,
    /// Whether the node can still terminate its Pods.
    pub is_live: bool,
}

impl fmt::Display for Removal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let drain = if self.is_live { "drain it, " } else { "" };
        match &self.host {
            Some(host) => write!(f, "remove node {}: {drain}delete it, and erase its data on {host}", self.name),
            None => write!(f, "remove node {}, whose machine is gone", self.name),
        }
    }
}

impl Removal {
    /// The removal of a node whose machine has been reinstalled.
    pub fn of_replaced(name: &str) -> Self {
        Self { name: name.to_owned(), host: None, is_live: false }
    }

    /// Finds and locks the node's host. It fails if the node runs, but its host cannot be reached.
    pub fn prepare(login: &Arc<Login>, server: &Host, cluster: &Cluster, name: &str) -> Result<Self> {
        let is_drained = cluster.records.get(name).is_some_and(|record| record.is_removing);
        let is_ready = !is_drained && cluster.nodes.get(name).is_some_and(|node| node.is_ready);
        let is_running = cluster.member(name).map_or(is_ready, |member| member.health == Health::Healthy);
        let connect = || {
            let target = cluster.target(name, &server.ssh.target).context("its SSH address is not known")?;
            // A machine that is off takes the whole connection timeout.
            progress::step(&name, &format!("connecting to {target}"));
            let host = Host::connect(login, &target).with_context(|| target.to_string())?;
            if host.facts.node_name != name || !host.facts.shares_cluster_with(&server.facts) {
                bail!("{target} is not this node");
            }
            Ok(host)
        };
        let host = match connect() {
            Ok(host) => host.ssh.lock().map(|()| Some(host))?,
            Err(error) if is_running => {
                bail!("cannot remove a Ready node without SSH: {error:#}\nhint: or switch the machine off first")
            }
            Err(_) => None,
        };
        let is_live = is_ready && host.as_ref().is_some_and(|host| host.facts.may_run());
        Ok(Self { name: name.to_owned(), host, is_live })
    }

    /// `server` stays in the cluster. A second call finishes an interrupted one.
    pub fn run(&self, server: &Host, options: drain::Options, timeout: Duration) -> Result<()> {
        let name = self.name.as_str();
        if self.is_live {
            progress::step(&name, "draining");
            drain::drain(server, name, options, timeout)?;
        }
        // A volume may have been created, or a server lost, since the plan.
        let cluster = Cluster::read(server)?;
        removal::check(&cluster, &[name])
            .map_err(|error| anyhow!("{error:#}\nhint: to keep the node, run `cox uncordon {name}`"))?;
        let record = self.host.as_ref().map(|host| Record { target: host.ssh.target.clone(), is_removing: true });
        state::record(server, [(name, record)])?;
        if cluster.member(name).is_some() {
            // The server runs until it has left, because the change may need its vote.
            server.cox(&["member", "remove", "--force", name])?;
            health::wait(server, server, timeout)?;
        } else if self.host.is_none()
            && let Err(error) = server.cox(&["access", "revoke", "node", "--force", name])
        {
            warn(&format!("node {name} may register again if its machine returns: {error:#}"));
        }
        if let Some(host) = &self.host {
            reset(host).with_context(|| format!("cannot reset {host}"))?;
        }
        server.cox(&["delete", "node", name, "--ignore-not-found"])?;
        state::record(server, [(name, None)])?;
        progress::step(&name, "removed");
        Ok(())
    }
}

/// The settings go last, because they name the data directory for a run that continues this one.
fn reset(host: &Host) -> Result<()> {
    let has_service = host.facts.service.is_some() || host.facts.is_active;
    let stop = if has_service { "systemctl disable cox.service; systemctl stop cox.service" } else { "" };
    let script = format!(
        "{stop}\nrm -f {UNVERIFIED}\n{EXCLUSIVE} {}\n{}",
        host.command(&["reset", "--yes"]),
        host.command(&["uninstall"])
    );
    host.ssh.output(&script, TIMEOUT * 2)?.checked().map(drop)
}
