//! Decides which nodes have no host in the cluster file, and whether they may be removed. No IO.

use std::collections::BTreeSet;

use anyhow::{Result, bail};

use super::Observed;
use crate::hosts::refuse;
use crate::state::{Cluster, Health, Member, MemberRole, Volume};

const GIVE_UP: &str = "To give up its data, delete the claim and the PersistentVolume";

/// The nodes that are none of the listed hosts. They include the former node of a host that was reinstalled.
pub fn unlisted(hosts: &[Observed<'_>], cluster: &Cluster) -> BTreeSet<String> {
    let nodes = cluster.nodes.iter().filter(|(_, node)| node.ip.is_some()).map(|(name, _)| name);
    let members = cluster.members.iter().map(|member| &member.name).filter(|name| !name.is_empty());
    let unfinished = cluster.records.iter().filter(|(_, record)| record.is_removing).map(|(name, _)| name);
    let joined = || hosts.iter().map(|host| host.facts).filter(|facts| facts.has_identity || facts.role.is_some());
    let names = nodes.chain(members).chain(unfinished);
    names.filter(|name| joined().all(|facts| facts.node_name != **name)).cloned().collect()
}

/// Fails if a server of the cluster is not in the file. An upgrade would leave it older than the agents.
pub fn require_all_servers(hosts: &[Observed<'_>], cluster: &Cluster) -> Result<()> {
    refuse(unlisted(hosts, cluster).iter().filter(|name| cluster.member(name).is_some()).map(|name| {
        format!("cannot upgrade while server {name} is not in the file\nhint: list it, or remove it with --prune")
    }))
}

/// Fails if a healthy server is not in the file. After a restore it would go on as a second cluster with the same keys.
pub fn require_running_servers(hosts: &[Observed<'_>], cluster: &Cluster) -> Result<()> {
    let is_running = |name: &&String| cluster.member(name).is_some_and(|member| member.health == Health::Healthy);
    refuse(unlisted(hosts, cluster).iter().filter(is_running).map(|name| {
        format!("cannot restore while server {name} runs and is not in the file\nhint: list it, or turn it off")
    }))
}

/// Fails if removing these nodes, in this order, would lose a volume or the quorum. The nodes in `drained` will first
/// give up the volumes that can move.
pub fn check(cluster: &Cluster, names: &[&str], drained: &[&str]) -> Result<()> {
    let moves = |volume: &Volume| volume.is_movable && volume.nodes.iter().all(|node| drained.contains(&node.as_str()));
    let is_lost = |nodes: &[String]| !nodes.is_empty() && nodes.iter().all(|node| names.contains(&node.as_str()));
    refuse(cluster.volumes.iter().filter(|volume| is_lost(&volume.nodes) && !moves(volume)).map(|volume| {
        let (nodes, Volume { description, standbys, .. }) = (volume.nodes.join(" and "), volume);
        let fail_over = if standbys.is_empty() { "" } else { ", or if its node is down, `cox volume failover`" };
        format!(
            "cannot remove {nodes}: it has the only copy of the volume {description}\nhint: move it with `cox volume \
             move`{fail_over}. {GIVE_UP}"
        )
    }))?;
    let is_up = |volume: &Volume| volume.nodes.iter().any(|it| cluster.nodes.get(it).is_some_and(|node| node.is_ready));
    refuse(cluster.volumes.iter().filter(|volume| is_lost(&volume.standbys) && !is_up(volume)).map(|volume| {
        format!(
            "cannot remove {}: it has the standby copy of the volume {}, whose own node is down\nhint: start that \
             node, or run `cox volume failover` first. {GIVE_UP}",
            volume.standbys.join(" and "),
            volume.description
        )
    }))?;
    let mut voters: Vec<&Member> = cluster.members.iter().filter(|member| member.role == MemberRole::Voter).collect();
    for name in names.iter().filter(|name| cluster.member(name).is_some()) {
        voters.retain(|member| member.name != *name);
        let healthy = voters.iter().filter(|member| member.health == Health::Healthy).count();
        if healthy <= voters.len() / 2 {
            bail!(
                "cannot remove {name}: the cluster would lose quorum, with {healthy} of {} servers healthy\n\
                 hint: first start or remove the servers that are down",
                voters.len()
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unlisted_server_that_runs_stops_a_restore() {
        let is_allowed = |health| {
            let members = vec![Member { name: "a".to_owned(), role: MemberRole::Voter, health }];
            require_running_servers(&[], &Cluster { members, ..Cluster::default() }).is_ok()
        };
        assert_eq!([Health::Healthy, Health::Unhealthy].map(is_allowed), [false, true]);
    }
}
