//! `--leave-out`: the hosts that a run neither connects to nor changes. Their nodes stay in the cluster.

use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, ensure};

use crate::file::{ClusterFile, HostSpec};
use crate::hosts::{Host, Role, refuse};
use crate::settings;
use crate::ssh::Login;
use crate::state::Cluster;

pub const HINT: &str = "hint: to go on without a host that is off, pass --leave-out HOST";

/// Moves the named hosts to the file's `left_out`. It asks a server only if a name is not in the file.
pub fn select(login: &Arc<Login>, file: &mut ClusterFile, names: &[String]) -> Result<()> {
    let unknown = names.iter().find(|name| !file.hosts.iter().any(|spec| is_named(spec, None, name)));
    let cluster = unknown.map(|name| {
        let cluster = read_cluster(login, file, names);
        cluster.with_context(|| format!("cannot look up {name}, which is no host of the file, as a node name"))
    });
    let cluster = cluster.transpose()?;
    split(file, cluster.as_ref(), names)
}

fn read_cluster(login: &Arc<Login>, file: &ClusterFile, names: &[String]) -> Result<Cluster> {
    let is_left_out = |spec: &HostSpec| names.iter().any(|name| is_named(spec, None, name));
    let mut errors = Vec::new();
    for spec in file.hosts.iter().filter(|spec| spec.role == Role::Server && !is_left_out(spec)) {
        match Host::connect(login, &spec.target).and_then(|server| Cluster::read(&server)) {
            Ok(cluster) => return Ok(cluster),
            Err(error) => errors.push(format!("{}: {error:#}", spec.target)),
        }
    }
    refuse(errors)?;
    Err(anyhow!("all servers are left out"))
}

fn split(file: &mut ClusterFile, cluster: Option<&Cluster>, names: &[String]) -> Result<()> {
    let unknown = names.iter().filter(|name| !file.hosts.iter().any(|spec| is_named(spec, cluster, name)));
    refuse(unknown.map(|name| format!("cannot leave out {name}: the cluster file has no such node or host")))?;
    let is_left_out = |spec: &mut HostSpec| names.iter().any(|name| is_named(spec, cluster, name));
    file.left_out = file.hosts.extract_if(.., is_left_out).collect();
    ensure!(file.hosts.iter().any(|spec| spec.role == Role::Server), "cannot leave out all servers");
    Ok(())
}

fn is_named(spec: &HostSpec, cluster: Option<&Cluster>, name: &str) -> bool {
    spec.target.is_named(name)
        || settings::value(&spec.settings, "node-name") == Some(name)
        || cluster.is_some_and(|cluster| is_node(spec, cluster, name))
}

/// Whether the cluster's node of this name runs on the host, as far as that can be told without connecting to it.
pub fn is_node(spec: &HostSpec, cluster: &Cluster, name: &str) -> bool {
    let HostSpec { target, settings: values, .. } = spec;
    if let Some(record) = cluster.records.get(name).filter(|record| record.target.host == target.host) {
        return record.target.port == target.port;
    }
    let Some(node) = cluster.nodes.get(name) else { return false };
    node.ip.is_some_and(|ip| target.host.parse() == Ok(ip))
        || settings::value(values, "node-name").unwrap_or(&target.host) == name
}

/// Fails if a left-out host might be one of the nodes that are about to be removed.
pub fn require_known(left_out: &[HostSpec], cluster: &Cluster) -> Result<()> {
    let unknown = left_out.iter().filter(|spec| !cluster.nodes.keys().any(|name| is_node(spec, cluster, name)));
    refuse(unknown.map(|spec| {
        format!(
            "cannot remove nodes while {} is left out, because its own node is not known\nhint: give it its node-name \
             in the file, or take it out of the file if it has not joined",
            spec.target
        )
    }))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::state::{Node, Record};

    fn file() -> ClusterFile {
        let text = "servers: [10.0.0.1]\nagents: [me@10.0.0.2, 'nat:2201', 'nat:2202', new]";
        ClusterFile::parse(std::path::Path::new("c.yaml"), text).unwrap()
    }

    fn cluster() -> Cluster {
        let node = |number: u8| (format!("n{number}"), Node { ip: Some([10, 0, 0, number].into()), ..Node::default() });
        let record = |target: &str| Record { target: target.parse().unwrap(), is_removing: false };
        let records = [("n3".to_owned(), record("nat:2201")), ("n4".to_owned(), record("nat:2202"))].into();
        Cluster { nodes: (1..=4).map(node).collect(), records, ..Cluster::default() }
    }

    #[test]
    fn a_host_is_left_out_by_its_address_or_its_node() {
        for (name, expected) in [
            ("10.0.0.2", "me@10.0.0.2"),
            ("me@10.0.0.2", "me@10.0.0.2"),
            ("n2", "me@10.0.0.2"),
            ("n4", "nat:2202"),
            ("n1", "cannot leave out all servers"),
            ("n9", "cannot leave out n9: the cluster file has no such node or host"),
        ] {
            let mut file = file();
            let found = match split(&mut file, Some(&cluster()), &[name.to_owned()]) {
                Ok(()) => file.left_out.iter().map(|spec| spec.target.to_string()).collect(),
                Err(error) => error.to_string(),
            };
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn no_node_is_removed_while_a_left_out_host_could_be_it() {
        assert!(require_known(&file().hosts[1..4], &cluster()).is_ok());
        assert!(require_known(&file().hosts[4..], &cluster()).unwrap_err().to_string().contains("new is left out"));
    }
}
