//! Decides what each listed host needs, from the cluster file, the hosts' facts and the cluster's state. No IO.

pub mod addresses;
pub mod removal;
#[cfg(test)]
mod tests;

use anyhow::{Context as _, Result, bail};
use clap::FromArgMatches as _;
use config::args::network::NetworkArgs;
use config::mode::Mode;
use config::network::ClusterNetwork;
use config::ranges;
use config::schema::DATA_DIR;
use config::shared::plan::Values;

use crate::applied::Applied;
use crate::facts::Facts;
use crate::file::{ClusterFile, HostSpec};
use crate::hosts::{Role, refuse};
use crate::settings::{self, Desired, Update};
use crate::state::Cluster;
use crate::target::Target;

/// Servers reject tokens from a clock that is further ahead.
const MAX_CLOCK_SKEW_SECONDS: u64 = 60;

/// A host as the file wants it, and as it is.
#[derive(Clone, Copy)]
pub struct Observed<'a> {
    pub spec: &'a HostSpec,
    pub facts: &'a Facts,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Action {
    Keep,
    /// Start a new cluster.
    Create,
    /// Join with a token: a new host, an interrupted join, or an agent that becomes a server.
    Join,
    /// Start a member whose service does not run.
    Start,
    /// Restart a member with other settings, or as another service.
    Restart,
}

/// What happens to one listed host.
pub struct Step {
    pub action: Action,
    pub mode: Mode,
    pub node_name: String,
    pub settings: Update,
    /// The host's record until the run has succeeded. It still has the settings that are being removed, so that another
    /// run can finish that.
    pub applied: Applied,
    /// Whether its Node is Ready.
    pub is_ready: bool,
    /// Whether it is an agent that knows no address that a server has, or will have after the plan.
    pub is_stranded: bool,
}

impl Step {
    pub fn is_new(&self) -> bool {
        matches!(self.action, Action::Create | Action::Join)
    }

    /// Whether the host will start with settings that it has not run with.
    pub fn needs_check(&self) -> bool {
        self.is_new() || !self.settings.changes.is_empty()
    }

    /// Its line in the printed plan.
    pub fn describe(&self) -> Option<String> {
        let (mode, name) = (self.mode.name(), &self.node_name);
        let mut changes: String = self.settings.changes.iter().map(|change| format!(", {change}")).collect();
        changes.extend(self.is_stranded.then_some(", point it at the server's new address"));
        let unset: String = self.settings.unset.iter().map(|name| format!(", unset {name}")).collect();
        match self.action {
            Action::Keep if !self.is_stranded => None,
            Action::Create => Some(format!("create the cluster as server {name}{unset}")),
            Action::Join => Some(format!("join as {mode} {name}{unset}")),
            Action::Start => Some(format!("start the service `cox {mode}`{changes}")),
            Action::Keep | Action::Restart => Some(format!("restart the service `cox {mode}`{changes}")),
        }
    }
}

/// Fails unless all hosts that have a cluster have the same one.
///
/// The file's cluster is that of a listed server. If those differ, it is the one with the most hosts.
pub fn require_one_cluster(hosts: &[Observed<'_>]) -> Result<()> {
    let members = || hosts.iter().filter(|host| !host.facts.authorities.is_empty());
    let size = |host: &&Observed<'_>| members().filter(|other| other.facts.shares_cluster_with(host.facts)).count();
    let rank =
        |host: &&Observed<'_>| (host.spec.role == Role::Server && host.facts.role == Some(Role::Server), size(host));
    let Some(reference) = members().rev().max_by_key(rank) else { return Ok(()) };
    refuse(members().filter(|host| !host.facts.shares_cluster_with(reference.facts)).map(|host| {
        if host.facts.ca_hashes.iter().any(|ca| reference.facts.former_cas.contains(ca)) {
            return format!(
                "{}: it has only a former CA of this cluster, so it has missed a rotation\nhint: run `cox install` \
                 there with a new token, or pass --leave-out",
                host.spec.target
            );
        }
        format!(
            "{}: it belongs to another cluster than {}\nhint: check which of the two is the wrong host. Take that \
             out of the file, or run `cox uninstall` and `cox reset` on it, which deletes its data and volumes",
            host.spec.target, reference.spec.target
        )
    }))
}

/// Fails if the file names a cluster, and its servers have another or none. `found` is a server with its cluster.
pub fn require_id(file: &ClusterFile, found: Option<(&Target, &Cluster)>) -> Result<()> {
    match (&file.id, found) {
        (Some(id), Some((server, cluster))) if *id != cluster.id => bail!(
            "{server}: it belongs to another cluster than the file\nhint: correct the file's servers. If the file \
             is meant for that cluster, set its id to {}",
            util::terminal::escape_line(&cluster.id)
        ),
        (Some(_), None) => bail!(
            "none of the listed servers has the file's cluster\nhint: list one of its servers, or run `cox backup \
             restore` on the first. To create a new, empty cluster, delete the file's id"
        ),
        _ => Ok(()),
    }
}

/// The cluster's network settings, or those that the first server is asked for.
pub fn network(hosts: &[Observed<'_>], first: &Step) -> Result<ClusterNetwork> {
    if let Some(network) = hosts.iter().find_map(|host| host.facts.network.clone()) {
        return Ok(network);
    }
    let flags = NetworkArgs::from_arg_matches(&settings::parse(Mode::Server, &first.settings.effective)?)?;
    ranges::with_listeners(&flags.listen, ranges::with_flags(&flags.ranges))
}

/// A step for each host, in order. `cluster` is `None` if there is none yet, or no server responds.
/// `origin` identifies the cluster file.
pub fn steps(hosts: &[Observed<'_>], cluster: Option<&Cluster>, origin: &str) -> Result<Vec<Step>> {
    let has_server = hosts.iter().any(|host| host.facts.role == Some(Role::Server));
    if let Some(host) = hosts.iter().find(|host| !has_server && (host.facts.role.is_some() || host.facts.has_identity))
    {
        bail!(
            "{}: it belongs to another cluster, or to one that has lost all listed servers\nhint: list one of that \
             cluster's servers, or run `cox backup restore` on the first. To start over, run `cox uninstall` and `cox \
             reset` on this host, which deletes its volumes",
            host.spec.target
        );
    }
    let update = |host: &Observed<'_>, shared: &Values| {
        let applied = &applied_by(origin, host, hosts);
        let desired = Desired { mode: host.spec.role.mode(), declared: &host.spec.settings, applied, shared };
        Update::new(desired, host.facts).with_context(|| host.spec.target.to_string())
    };
    let servers = || hosts.iter().filter(|host| host.spec.role == Role::Server);
    let (mut shared, none) = (Values::new(), Values::new());
    for server in servers() {
        shared.extend(update(server, &none)?.own_shared);
    }
    let mut steps: Vec<Step> = Vec::new();
    for host @ Observed { spec, facts } in hosts {
        let settings = update(host, if spec.role == Role::Server { &shared } else { &none })?;
        let stays_up = facts.service == Some(Mode::Up) && facts.role == Some(Role::Server) && servers().count() == 1;
        let mode = if stays_up { Mode::Up } else { spec.role.mode() };
        let node_name = settings::value(&settings.effective, "node-name").unwrap_or(&facts.node_name).to_owned();
        let is_unregistered = cluster.is_some_and(|cluster| !cluster.nodes.contains_key(&node_name));
        let has_started = facts.record.mode().is_some_and(|last| (last == Mode::Agent) == (mode == Mode::Agent));
        let is_unfinished = cluster.is_some() && !has_started && !facts.is_active && facts.role == Some(Role::Server);
        let action = match facts.role {
            None if !has_server && steps.is_empty() => Action::Create,
            role if role != Some(spec.role) => Action::Join,
            Some(Role::Agent) if is_unregistered => Action::Join,
            _ if is_unfinished && settings.previous.contains_key("join") => Action::Join,
            // Without a service it may run in the background, and then must restart in turn.
            _ if !facts.is_active && (facts.service.is_some() || cluster.is_none()) => Action::Start,
            // A server whose address is gone keeps running, but cannot respond until it has the new one.
            Some(Role::Server) if cluster.is_none() && addresses::is_moving(facts, &settings.effective) => {
                Action::Start
            }
            _ if facts.service != Some(mode) || !settings.changes.is_empty() => Action::Restart,
            _ => Action::Keep,
        };
        let mut values = applied_by(origin, host, hosts);
        values.extend(spec.settings.clone());
        let applied = facts.applied.clone().unwrap_or_default().with(origin, values);
        let is_ready = cluster.and_then(|cluster| cluster.nodes.get(&node_name)).is_some_and(|node| node.is_ready);
        steps.push(Step { action, mode, node_name, settings, applied, is_ready, is_stranded: false });
    }
    refuse(hosts.iter().enumerate().filter_map(|(index, host)| {
        let checked = check_host(hosts, &steps, index, cluster).and_then(|()| check_settings(hosts, &steps[index]));
        checked.context(host.spec.target.to_string()).err()
    }))?;
    Ok(steps)
}

/// What the file has set on a host. A shared setting counts for all servers, also those that another file has added.
fn applied_by(origin: &str, host: &Observed<'_>, hosts: &[Observed<'_>]) -> Values {
    let own = |host: &Observed<'_>| host.facts.applied.as_ref().map(|it| it.of(origin)).unwrap_or_default();
    let servers = hosts.iter().filter(|other| host.spec.role == Role::Server && other.spec.role == Role::Server);
    let mut shared: Values = servers.flat_map(own).filter(|(name, _)| config::shared::is_shared(name)).collect();
    // Each server has its own mode of the built-in network.
    if !config::shared::has_network_plugin(&shared) {
        shared.remove(config::shared::POD_NETWORK);
    }
    shared.extend(own(host));
    shared
}

/// Fails if the plan needs a server that is left out: without it, another restart could cost the quorum.
pub fn require_servers(left_out: &[HostSpec], steps: &[Step], upgrades: bool) -> Result<()> {
    let disturbs = |step: &Step| step.mode != Mode::Agent && (step.is_new() || step.action == Action::Restart);
    let is_needed = upgrades || steps.iter().any(disturbs);
    refuse(left_out.iter().filter(|spec| is_needed && spec.role == Role::Server).map(|spec| {
        format!(
            "cannot upgrade, restart or add servers while the server {} is left out\nhint: start it, or take it out \
             of the file and pass --prune",
            spec.target
        )
    }))
}

fn check_host(hosts: &[Observed<'_>], steps: &[Step], index: usize, cluster: Option<&Cluster>) -> Result<()> {
    const READD: &str = "hint: remove the host with `cox cluster apply --prune`, and then add it again";
    let (Observed { spec, facts }, step) = (hosts[index], &steps[index]);
    let name = &step.node_name;
    if !facts.has_systemd {
        bail!(
            "systemd is missing or not running\nhint: start `cox {} --detach` there by hand instead",
            step.mode.name()
        );
    }
    if let Some(other) = steps[..index].iter().position(|other| other.node_name == *name) {
        let other = &hosts[other].spec.target;
        bail!("it has the same node name as {other}: {name}\nhint: change its host name, or set its node-name");
    }
    if facts.role == Some(Role::Server) && spec.role == Role::Agent {
        bail!("a server cannot become an agent\n{READD}");
    }
    if facts.has_identity && *name != facts.node_name {
        bail!("node-name cannot change from {}\n{READD}", facts.node_name);
    }
    if settings::value(&spec.settings, DATA_DIR).is_some_and(|dir| dir != facts.data_dir) {
        bail!("data-dir cannot change from {}\n{READD}", facts.data_dir);
    }
    let is_no_member = cluster.is_some_and(|cluster| !cluster.members.is_empty() && cluster.member(name).is_none());
    if spec.role == Role::Server && !step.is_new() && is_no_member {
        bail!("this server was removed from the cluster\nhint: run `cox member rejoin` on it");
    }
    let reference = hosts.iter().find(|host| host.facts.role == Some(Role::Server)).unwrap_or(&hosts[0]);
    let skew = facts.clock_offset.abs_diff(reference.facts.clock_offset);
    if step.is_new() && skew > MAX_CLOCK_SKEW_SECONDS {
        let other = &reference.spec.target;
        bail!("its clock differs from that of {other} by {skew} s\nhint: run `timedatectl set-ntp true` on both");
    }
    Ok(())
}

fn check_settings(hosts: &[Observed<'_>], step: &Step) -> Result<()> {
    if step.action == Action::Keep {
        return Ok(());
    }
    let values = &step.settings.effective;
    let matches = settings::parse(step.mode, values)?;
    config::rules::check(step.mode, &matches)?;
    if step.mode == Mode::Agent {
        return Ok(());
    }
    let Some(server) = hosts.iter().find(|host| host.facts.role == Some(Role::Server)) else { return Ok(()) };
    if server.facts.etcd.is_some() != values.contains_key("etcd-servers") {
        bail!("etcd-servers must be set if the cluster was created on an external etcd, and only then");
    }
    let Some(network) = &server.facts.network else { return Ok(()) };
    let flags = NetworkArgs::from_arg_matches(&matches)?;
    ranges::extend(&flags.ranges, network, &[])?;
    ranges::check_same_port(flags.listen.https_port, network)
}
