//! `cox cluster import`: describes a running cluster as a cluster file. It changes nothing on the hosts.

use anyhow::{Context as _, Result, anyhow, bail};
use config::secrets::has_credentials;
use config::shared::plan::Values;

use crate::args::ImportArgs;
use crate::file::{ClusterFile, Document, Group, Listed};
use crate::hosts::{Host, each, refuse};
use crate::progress::{Warnings, say};
use crate::state::Cluster;
use crate::target::Target;
use crate::{kubeconfig, leave_out, settings};

/// The settings that a new host must not inherit, even from the only host of its role.
const PER_HOST: [&str; 4] = ["bind-address", "node-external-ip", "node-ip", "node-name"];

/// Writes the file, and merges the kubeconfig.
pub fn run(args: &ImportArgs) -> Result<()> {
    let (login, path) = (args.common.login()?, &args.common.file);
    let mut hosts = each(&args.hosts, |target| Host::connect(&login, target))?;
    if !hosts[0].is_server() {
        bail!("cannot import from {}: it is not a server\nhint: name one of the cluster's servers first", hosts[0]);
    }
    let cluster = Cluster::read(&hosts[0])?;
    let missing = |hosts: &[Host]| -> Vec<(&String, Target)> {
        let joined = cluster.nodes.iter().filter(|(_, node)| node.ip.is_some()).map(|(name, _)| name);
        let missing = joined.filter(|name| hosts.iter().all(|host| host.facts.node_name != **name));
        missing.filter_map(|name| Some((name, cluster.target(name, &args.hosts[0])?))).collect()
    };
    let (mut others, mut left_out) = (missing(&hosts), Vec::new());
    for name in &args.common.leave_out {
        let index = others.iter().position(|(node, target)| *node == name || target.is_named(name));
        let index = index.with_context(|| format!("cannot leave out {name}: the cluster has no such other node"))?;
        left_out.push(others.remove(index));
    }
    let hint = "hint: pass the node's SSH address as a further argument, or delete the node if it is gone";
    let connected = each(others.iter().map(|(_, target)| target), |target| Host::connect(&login, target));
    hosts.extend(connected.map_err(|error| anyhow!("{error:#}\n{hint}\n{}", leave_out::HINT))?);
    let foreign = hosts.iter().filter(|host| !host.facts.shares_cluster_with(&hosts[0].facts));
    refuse(foreign.map(|host| format!("{host}: it runs no `cox` node of this cluster\n{hint}")))?;
    let lost = missing(&hosts).into_iter().filter(|node| !left_out.contains(node));
    refuse(lost.map(|(name, _)| format!("cannot find the host of node {name}\n{hint}")))?;

    let (servers, agents): (Vec<&Host>, Vec<&Host>) = hosts.iter().partition(|host| host.is_server());
    let warnings = Warnings::default();
    let mut document = Document {
        id: Some(cluster.id.clone()),
        name: args.name.clone(),
        settings: Vec::new(),
        servers: group(&servers, &warnings),
        agents: group(&agents, &warnings),
    };
    for (name, target) in left_out {
        warnings
            .add(&target, "it is left out, so the file gives it the settings of its role; compare them with its own");
        // Any node can be given the label, but it is the only sign of a server with an external etcd.
        let has_label = cluster.members.is_empty() && cluster.nodes.get(name).is_some_and(|node| node.is_server);
        let is_server = has_label || cluster.member(name).is_some();
        let group = if is_server { &mut document.servers } else { &mut document.agents };
        group.hosts.push(Listed { target, settings: Vec::new() });
    }
    let text = document.render();
    let file = ClusterFile::parse(path, &text)?;
    match file.saved_at(path)? {
        Some(_) => say(&format!("{} is up to date", path.display())),
        None => file.create(path, &text)?,
    }
    let (file, name) = (args.kubeconfig.as_deref(), args.name.as_deref());
    let options = kubeconfig::Options { file, name, switch: false, cluster_file: path };
    kubeconfig::merge(&servers, &options).context("the file is complete, but the kubeconfig was not merged")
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
