//! `cox cluster import`: describes a running cluster as a cluster file. It changes nothing on the hosts.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, anyhow, bail};
use config::secrets::has_credentials;
use config::shared::plan::Values;

use crate::file::{ClusterFile, Document, Group, Listed};
use crate::hosts::{Host, each, refuse};
use crate::progress::{Warnings, say};
use crate::settings;
use crate::ssh::Login;
use crate::state::Cluster;
use crate::target::Target;

/// The settings that a new host must not inherit, even from the only host of its role.
const PER_HOST: [&str; 4] = ["bind-address", "node-external-ip", "node-ip", "node-name"];

/// `targets` begin with a server.
pub fn run(login: &Arc<Login>, targets: &[Target], path: &Path) -> Result<()> {
    let mut hosts = each(targets, |target| Host::connect(login, target))?;
    if !hosts[0].is_server() {
        bail!("cannot import from {}: it is not a server\nhint: name one of the cluster's servers first", hosts[0]);
    }
    let cluster = Cluster::read(&hosts[0])?;
    let missing = |hosts: &[Host]| -> Vec<&String> {
        let joined = cluster.nodes.iter().filter(|(_, node)| node.ip.is_some()).map(|(name, _)| name);
        joined.filter(|name| hosts.iter().all(|host| host.facts.node_name != **name)).collect()
    };
    let hint = "hint: pass the node's SSH address as a further argument, or delete the node if it is gone";
    let others = missing(&hosts).into_iter().filter_map(|name| cluster.target(name, &targets[0]));
    hosts.extend(each(others, |target| Host::connect(login, &target)).map_err(|error| anyhow!("{error:#}\n{hint}"))?);
    let foreign = hosts.iter().filter(|host| !host.facts.shares_cluster_with(&hosts[0].facts));
    refuse(foreign.map(|host| format!("{host}: it runs no `cox` node of this cluster\n{hint}")))?;
    refuse(missing(&hosts).iter().map(|name| format!("cannot find the host of node {name}\n{hint}")))?;

    let (servers, agents): (Vec<&Host>, Vec<&Host>) = hosts.iter().partition(|host| host.is_server());
    let warnings = Warnings::default();
    let (servers, agents) = (group(&servers, &warnings), group(&agents, &warnings));
    let text = Document { id: Some(cluster.id.clone()), servers, agents, ..Document::default() }.render();
    let file = ClusterFile::parse(path, &text)?;
    if file.saved_at(path)?.is_some() {
        say(&format!("{} is up to date", path.display()));
        return Ok(());
    }
    file.create(path, &text)
}

fn public_settings(host: &Host, warnings: &Warnings) -> Values {
    let mut values = settings::import(&host.facts);
    for (name, _) in values.extract_if(.., |_, values| has_credentials(values)) {
        warnings.add(host, &format!("{name} has credentials, so it stays on the host and out of the file"));
    }
    values
}

/// Moves the settings on which all hosts of a role agree to the role.
fn group(hosts: &[&Host], warnings: &Warnings) -> Group {
    let all: Vec<Values> = hosts.iter().map(|host| public_settings(host, warnings)).collect();
    let mut common = all.first().cloned().unwrap_or_default();
    common.retain(|name, values| {
        !PER_HOST.contains(&name.as_str()) && all.iter().all(|other| other.get(name) == Some(values))
    });
    let listed = hosts.iter().zip(all).map(|(host, mut own)| {
        own.retain(|name, _| !common.contains_key(name));
        Listed { target: host.ssh.target.clone(), settings: settings::entries(own) }
    });
    Group { hosts: listed.collect(), settings: settings::entries(common) }
}
