//! `cox cluster apply`: connects to the listed hosts, checks them, prints the plan and carries it out.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, IsTerminal as _};
use std::net::IpAddr;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, bail};
use config::mode::Mode;
use config::schema::DATA_DIR;

use crate::args::ApplyOptions;
use crate::checks::{self, Subject};
use crate::facts::{Facts, UNVERIFIED};
use crate::file::{self, ClusterFile};
use crate::hosts::{Host, Role, each, refuse};
use crate::package::{self, Packages, Staged};
use crate::plan::addresses::{self, Located};
use crate::plan::{self, Action, Observed, Step, removal};
use crate::progress::{self, Warnings, confirm, say, warn};
use crate::remove::Removal;
use crate::ssh::{Login, Ssh};
use crate::state::{self, Cluster, Record};
use crate::{applied, backup_key, drain, health, kubeconfig, kustomize, leave_out, service, settings, upgrade};

/// Adds to an error from before the first change that there was none.
pub fn unchanged(error: anyhow::Error) -> anyhow::Error {
    anyhow!("{error:#}\nnothing was changed")
}

/// Connects to the hosts that are not left out, locks them, and makes sure that they have at most one cluster.
pub fn connect(login: &Arc<Login>, file: &mut ClusterFile, left_out: &[String]) -> Result<Vec<Host>> {
    leave_out::select(login, file, left_out)?;
    for spec in &file.left_out {
        warn(&format!("{} is left out, so it is neither checked nor changed", spec.target));
    }
    let targets: Vec<_> = file.hosts.iter().map(|spec| &spec.target).collect();
    // A jump host may prompt even in batch mode, so on a terminal the first connection goes alone.
    let (first, rest) = targets.split_at(usize::from(login.is_interactive));
    let with_hint = |error: anyhow::Error| match targets.len() {
        1 => error,
        _ => anyhow!("{error:#}\n{}", leave_out::HINT),
    };
    let mut connections = each(first, |target| Ssh::connect(login, target)).map_err(with_hint)?;
    connections.extend(each(rest, |target| Ssh::connect(login, target)).map_err(with_hint)?);
    let mut hosts: Vec<Host> = connections.into_iter().map(|ssh| Host { ssh, facts: Facts::default() }).collect();
    for (host, spec) in hosts.iter_mut().zip(&file.hosts) {
        host.facts.data_dir = settings::value(&spec.settings, DATA_DIR).unwrap_or(datadir::layout::DEFAULT_DIR).into();
    }
    // Two runs compete for the first lock, so that one of them gets all.
    each(&hosts[..1], |host| host.ssh.lock())?;
    each(&hosts[1..], |host| host.ssh.lock())?;
    each(&mut hosts, Host::refresh)?;
    plan::require_one_cluster(&observe(file, &hosts))?;
    Ok(hosts)
}

fn observe<'a>(file: &'a ClusterFile, hosts: &'a [Host]) -> Vec<Observed<'a>> {
    file.hosts.iter().zip(hosts).map(|(spec, host)| Observed { spec, facts: &host.facts }).collect()
}

/// A checked plan. Its lists have the order of the file's hosts.
pub struct Plan {
    steps: Vec<Step>,
    /// The package of each host that was checked.
    staged: Vec<Option<Staged>>,
    upgrade: upgrade::Upgrade,
    /// Those of dead nodes come first.
    removals: Vec<Removal>,
    /// The listed nodes that an interrupted removal has left cordoned.
    cordoned: Vec<String>,
    /// The indexes of the servers on which `--kustomize` installs it, or else of those for which that is offered.
    kustomize: Vec<usize>,
    /// The index of a server that responds, or of the one that creates the cluster.
    server: usize,
    /// No server responds, so the plan only starts them. Another plan follows.
    is_partial: bool,
}

/// A host with its position in the file.
#[derive(Clone, Copy)]
struct Indexed<'a> {
    index: usize,
    host: &'a Host,
}

impl fmt::Display for Indexed<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.host.fmt(f)
    }
}

/// One run of `create` or `apply`. Dropping it removes the packages that it copied, and unlocks the hosts.
pub struct Run<'a> {
    pub file: ClusterFile,
    /// Identifies the file in the hosts' records.
    origin: String,
    options: &'a ApplyOptions,
    login: Arc<Login>,
    packages: Packages,
    /// How to drain the nodes that are not in the file. `None` keeps them.
    prune: Option<drain::Options>,
    pub hosts: Vec<Host>,
    /// The packages that were staged before the plan.
    staged: Option<Vec<Option<Staged>>>,
}

impl<'a> Run<'a> {
    pub fn connect(mut file: ClusterFile, options: &'a ApplyOptions, prune: Option<drain::Options>) -> Result<Self> {
        let common = &options.common;
        if options.upgrade.allow_downgrade && !common.leave_out.is_empty() {
            bail!("--allow-downgrade cannot be combined with --leave-out: no agent may be newer than a server");
        }
        let (packages, login) = (Packages::load(&options.package)?, common.login()?);
        let (hosts, origin) = (connect(&login, &mut file, &common.leave_out)?, applied::origin(&common.file));
        Ok(Self { file, origin, options, login, packages, prune, hosts, staged: None })
    }

    /// For a new cluster: the first public address at which a host would receive unencrypted Pod traffic by default.
    pub fn public_address(&mut self) -> Result<Option<IpAddr>> {
        let observed = observe(&self.file, &self.hosts);
        let steps = plan::steps(&observed, None, &self.origin)?;
        let is_default = steps.iter().all(|step| addresses::has_default_pod_network(&step.settings.effective));
        if !is_default || self.hosts.len() + self.file.left_out.len() == 1 {
            return Ok(None);
        }
        let staged = self.stage(&steps)?;
        let ips = checks::addresses(&self.subjects(&steps, &staged), &plan::network(&observed, &steps[0])?)?;
        self.staged = Some(staged);
        let hosts = steps.into_iter().zip(ips).map(|(step, ip)| Located { ip, settings: step.settings.effective });
        Ok(hosts.filter_map(|host| host.reached_at()).find(|ip| util::addresses::is_public(*ip)))
    }

    fn subjects<'s>(&'s self, steps: &'s [Step], staged: &'s [Option<Staged>]) -> Vec<Subject<'s>> {
        let subjects = self.hosts.iter().zip(steps).zip(staged).map(|((host, step), staged)| {
            let program = staged.as_ref().map(|staged| &staged.program).or(host.facts.program.as_ref());
            Subject { host, step, program: program.map_or("cox", String::as_str) }
        });
        subjects.collect()
    }

    /// The present servers, as they last started.
    fn servers(&self) -> Vec<Located> {
        self.hosts.iter().filter(|host| host.is_server()).map(|host| Located::of(&host.facts)).collect()
    }

    fn select(&self, steps: &[Step], filter: impl Fn(&Step) -> bool) -> Vec<Indexed<'_>> {
        let all = self.hosts.iter().enumerate().map(|(index, host)| Indexed { index, host });
        all.filter(|it| filter(&steps[it.index])).collect()
    }

    /// The hosts that have finished joining, in either role.
    fn members(&self, steps: &[Step]) -> Vec<&Host> {
        let is_member = |(host, step): &(&Host, &Step)| !step.is_new() || is_promoted(host, step);
        self.hosts.iter().zip(steps).filter(is_member).map(|(host, _)| host).collect()
    }

    /// Checks the hosts and prints the plan. It only copies packages.
    pub fn plan(&self) -> Result<Plan> {
        let observed = observe(&self.file, &self.hosts);
        let first_server = self.hosts.iter().position(Host::is_server);
        let found = Cluster::find(&self.hosts);
        let server = found.as_ref().map_or(first_server.unwrap_or(0), |(server, _)| *server);
        let cluster = found.as_ref().ok().map(|(_, cluster)| cluster);
        let is_partial = first_server.is_some() && cluster.is_none();
        if !is_partial {
            plan::require_id(&self.file, cluster.map(|cluster| (&self.hosts[server].ssh.target, cluster)))?;
        }
        let steps = plan::steps(&observed, cluster, &self.origin)?;
        let upgrade = upgrade::plan(&self.members(&steps), &self.packages, self.options.upgrade)?;
        plan::require_servers(&self.file.left_out, &steps, !upgrade.lines().is_empty())?;
        let starts_server = steps.iter().any(|step| step.action == Action::Start && step.mode != Mode::Agent);
        if let Err(error) = &found
            && is_partial
            && !starts_server
            && upgrade.lines().is_empty()
        {
            let hint = "`cox member list` on a server shows if it has a quorum";
            bail!("cannot read the cluster: {error:#}{}\nhint: {hint}", health::journal(&self.hosts[server], 0));
        }
        if let Some(cluster) = cluster.filter(|_| self.prune.is_none() && !upgrade.lines().is_empty()) {
            removal::require_all_servers(&observed, cluster)?;
        }
        let is_cordoned =
            |name: &String| cluster.and_then(|it| it.nodes.get(name)).is_some_and(|it| it.is_left_cordoned);
        let cordoned = steps.iter().filter(|step| !step.is_new()).map(|step| step.node_name.clone());
        let cordoned = cordoned.filter(is_cordoned).collect();
        let (staged, removals, kustomize) = (Vec::new(), Vec::new(), self.lacking_kustomize(&steps)?);
        let mut plan = Plan { steps, staged, upgrade, removals, cordoned, kustomize, server, is_partial };
        let mut addresses: Vec<Option<IpAddr>> = self.hosts.iter().map(|host| host.facts.node_ip).collect();
        if !is_partial && plan.steps.iter().any(Step::needs_check) {
            plan.staged = self.staged.clone().map_or_else(|| self.stage(&plan.steps), Ok)?;
            let subjects = self.subjects(&plan.steps, &plan.staged);
            addresses = checks::run(&subjects, &plan::network(&observed, &plan.steps[0])?)?;
            say("all hosts passed the checks");
        }
        if let Some(cluster) = cluster {
            plan.removals = self.removals(&plan, cluster, &addresses)?;
            self.mark_stranded(&mut plan.steps, &addresses);
        }
        self.report_differences(&plan.steps);
        let restarts_server = plan.steps.iter().any(|step| step.action == Action::Restart && step.mode != Mode::Agent);
        if restarts_server && cluster.is_some_and(Cluster::needs_every_running_server) {
            warn("the cluster has no spare server, so its API pauses while one restarts; containers keep running");
        }
        let installs = plan.kustomize.iter().filter(|_| self.options.kustomize);
        let mut lines = self.lines(&plan);
        lines.extend(installs.map(|index| format!("{}: install kustomize {}", self.hosts[*index], kustomize::VERSION)));
        match &lines[..] {
            [] => say("nothing to change"),
            lines => say(&format!("Plan:\n  {}", lines.join("\n  "))),
        }
        Ok(plan)
    }

    /// Without `--kustomize`, only a run that adds a server looks for it, so that users are not asked again and again.
    fn lacking_kustomize(&self, steps: &[Step]) -> Result<Vec<usize>> {
        let is_server = |step: &Step| step.mode != Mode::Agent;
        if !self.options.kustomize && !steps.iter().any(|step| is_server(step) && step.is_new()) {
            return Ok(Vec::new());
        }
        let lacking = each(self.select(steps, is_server), |Indexed { index, host }| {
            Ok(match kustomize::inspect(host)? {
                kustomize::Found::Missing => Some(index),
                kustomize::Found::Older => self.options.kustomize.then_some(index),
                kustomize::Found::Current => None,
            })
        })?;
        Ok(lacking.into_iter().flatten().collect())
    }

    fn offer_kustomize(&self, plan: &Plan) -> Result<()> {
        let hosts: Vec<&Host> = plan.kustomize.iter().map(|index| &self.hosts[*index]).collect();
        if hosts.is_empty() {
            return Ok(());
        }
        let names = hosts.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let need = format!("Apps with a kustomization need kustomize, which is not on {names}");
        let question = format!("{need}.\nDownload kustomize {} from GitHub, and install it?", kustomize::VERSION);
        if self.options.kustomize || (self.may_ask() && confirm(&question, io::stdin().lock())) {
            return kustomize::install(&hosts).map_err(|error| {
                anyhow!(
                    "the cluster runs, but installing kustomize failed: {error:#}\nhint: `cox cluster apply \
                     --kustomize` tries again"
                )
            });
        }
        say(&format!("note: {need}; `cox cluster apply --kustomize` installs it"));
        Ok(())
    }

    fn may_ask(&self) -> bool {
        !self.options.yes && io::stdin().is_terminal() && io::stdout().is_terminal()
    }

    /// `ips` are the node addresses that the hosts will have.
    fn mark_stranded(&self, steps: &mut [Step], ips: &[Option<IpAddr>]) {
        let servers = self.hosts.iter().zip(&*steps).zip(ips).filter(|((host, _), _)| host.is_server());
        let next = servers.map(|((_, step), ip)| Located { ip: *ip, settings: step.settings.effective.clone() });
        let states = [self.servers(), next.collect()];
        for (host, step) in self.hosts.iter().zip(steps).filter(|(_, step)| !step.is_new()) {
            step.is_stranded = states.iter().any(|servers| addresses::is_stranded(&host.facts, servers, step.is_ready));
        }
    }

    /// Names the settings that were made in another way than with this file.
    fn report_differences(&self, steps: &[Step]) {
        let warnings = Warnings::default();
        for (host, step) in self.hosts.iter().zip(steps) {
            let (kept, replaced) = (step.settings.kept.join(", "), step.settings.replaced.join(", "));
            if !kept.is_empty() {
                let hint = "add each to the file, with its value from `cox settings` there, or with [] to remove it";
                warnings.add(host, &format!("keeping settings that are not in the file: {kept}\nhint: {hint}"));
            }
            if !replaced.is_empty() {
                warnings.add(host, &format!("replacing values that this file is not known to have set: {replaced}"));
            }
        }
    }

    fn stage(&self, steps: &[Step]) -> Result<Vec<Option<Staged>>> {
        each(self.select(steps, Step::needs_check), |it| self.packages.check(it.host))?;
        let stage = |host| self.packages.stage(host);
        let staged =
            each(self.select(steps, |_| true), |it| steps[it.index].needs_check().then(|| stage(it.host)).transpose())?;
        if staged.iter().flatten().any(|staged| staged.is_copied) {
            say("packages copied");
        }
        Ok(staged)
    }

    fn removals(&self, plan: &Plan, cluster: &Cluster, addresses: &[Option<IpAddr>]) -> Result<Vec<Removal>> {
        let mut names = removal::unlisted(&observe(&self.file, &self.hosts), cluster);
        names.retain(|name| !self.file.left_out.iter().any(|spec| leave_out::is_node(spec, cluster, name)));
        if self.prune.is_some() && !names.is_empty() {
            leave_out::require_known(&self.file.left_out, cluster)?;
        }
        let removals = each(&names, |name| {
            let ip = cluster.nodes.get(name).and_then(|node| node.ip);
            let at_address = addresses.iter().position(|address| ip.is_some() && *address == ip);
            let with_name = plan.steps.iter().position(|step| step.node_name == *name);
            let successor = with_name.or(at_address).filter(|index| plan.steps[*index].is_new());
            let removal = match at_address {
                _ if self.prune.is_none() => None,
                Some(_) => Some(Removal::of_replaced(name)),
                None => Some(Removal::prepare(&self.login, &self.hosts[plan.server], cluster, name)?),
            };
            if let Some(index) = successor.filter(|_| removal.as_ref().is_none_or(|removal| removal.is_live)) {
                bail!(
                    "the new host {} has the name or address of this node\nhint: if the node's machine was reinstalled \
                     or is gone, `cox cluster apply --prune` replaces it. Otherwise set the host's node-name",
                    self.hosts[index]
                );
            }
            if removal.is_none() {
                say(&format!("node {name} is not in the file; `cox cluster apply --prune` drains and removes it"));
            }
            Ok(removal)
        })?;
        let mut removals: Vec<Removal> = removals.into_iter().flatten().collect();
        removals.sort_by_key(|removal| removal.is_live);
        let mut drained: Vec<&str> = removals.iter().filter(|it| it.is_live).map(|it| it.name.as_str()).collect();
        if !drained.is_empty() && !drain::moves_volumes(&self.hosts[plan.server])? {
            drained.clear();
        }
        removal::check(cluster, &removals.iter().map(|removal| removal.name.as_str()).collect::<Vec<_>>(), &drained)?;
        refuse(removals.iter().filter_map(|removal| removal.check_docker_volumes().err()))?;
        let server = &self.hosts[plan.server];
        refuse(
            removals
                .iter()
                .filter_map(|it| it.check_kept_data(server, cluster, crate::kept_data::Stage::Planned).err()),
        )?;
        let live = || removals.iter().filter(|removal| removal.is_live);
        live().try_for_each(|removal| removal.warn_of_host_paths(server))?;
        self.check_drain(plan, &live().map(|removal| removal.name.as_str()).collect::<Vec<_>>())?;
        Ok(removals)
    }

    /// The nodes are checked together, so that none counts as room for another's Pods and claims.
    fn check_drain(&self, plan: &Plan, nodes: &[&str]) -> Result<()> {
        let (server, options) = (&self.hosts[plan.server], self.prune.unwrap_or_default());
        if nodes.is_empty() {
            return Ok(());
        }
        match drain::check(server, nodes, options) {
            // The new hosts join before the drain, which checks the claims again.
            Err(error) if options.with_volumes && plan.steps.iter().any(Step::is_new) => {
                drain::check(server, nodes, drain::Options { with_volumes: false, ..options })?;
                warn(&format!("without the new hosts, {error:#}"));
                Ok(())
            }
            checked => checked,
        }
    }

    fn lines(&self, plan: &Plan) -> Vec<String> {
        let steps =
            self.hosts.iter().zip(&plan.steps).filter_map(|(host, step)| Some(format!("{host}: {}", step.describe()?)));
        let removals = |is_live| plan.removals.iter().filter(move |it| it.is_live == is_live).map(ToString::to_string);
        let cordoned = plan.cordoned.iter().map(|name| format!("uncordon node {name}, whose removal was interrupted"));
        removals(false).chain(plan.upgrade.lines()).chain(steps).chain(cordoned).chain(removals(true)).collect()
    }

    /// On a terminal, asks before the plan removes a node or a setting, or replaces a binary.
    fn require_consent(&self, plan: &Plan) -> Result<()> {
        if !self.may_ask() {
            return Ok(());
        }
        let nodes = plan.removals.iter().map(|removal| removal.name.clone());
        let unset = plan.steps.iter().flat_map(|step| step.settings.unset.clone());
        let replaced = plan.steps.iter().flat_map(|step| step.settings.replaced.clone());
        let new = self.hosts.iter().zip(&plan.staged).filter(|(host, staged)| {
            let has_other = host.facts.program.is_some() && staged.as_ref().is_some_and(|it| !it.is_installed());
            has_other && host.facts.role.is_none()
        });
        let binaries = plan.upgrade.hosts().chain(new.map(|(host, _)| host.to_string()));
        let losses: [(&str, BTreeSet<String>); 4] = [
            ("removes the nodes", nodes.collect()),
            ("removes the settings", unset.collect()),
            ("replaces the values of", replaced.collect()),
            ("replaces cox on", binaries.collect()),
        ];
        let losses = losses.into_iter().filter(|(_, names)| !names.is_empty());
        let lines: String =
            losses.map(|(verb, all)| format!("It {verb} {}.\n", Vec::from_iter(all).join(", "))).collect();
        let question = format!("{lines}Apply this plan to the cluster of {}?", self.hosts[plan.server]);
        if !lines.is_empty() && !confirm(&question, io::stdin().lock()) {
            bail!("the plan was not confirmed, so it was not applied\nhint: --yes skips the question");
        }
        Ok(())
    }

    /// Carries out the plan, verifies the cluster, and merges the kubeconfig.
    pub fn execute(&mut self, mut plan: Plan) -> Result<()> {
        if plan.is_partial {
            self.require_consent(&plan)?;
            self.start_and_upgrade(&plan)?;
            plan = self.plan()?;
            if plan.is_partial {
                Cluster::find(&self.hosts).context("no server responds")?;
                bail!("the servers did not respond in time\nhint: run the command again");
            }
        }
        self.require_consent(&plan)?;
        let changes = !self.lines(&plan).is_empty();
        if changes {
            self.change(&mut plan).map_err(|error| anyhow!("{error:#}\nnote: the same command continues from here"))?;
        }
        self.record_settings(&plan, changes)?;
        let server = &self.hosts[plan.server];
        let cluster = Cluster::read(server)?;
        if self.file.id.is_none()
            && let Err(error) = file::record_id(&self.options.common.file, &cluster.id)
        {
            warn(&format!("{error:#}"));
        }
        self.record_addresses(server, &cluster)?;
        let unverified: Vec<&Host> = self.hosts.iter().filter(|host| host.facts.is_unverified).collect();
        let lacks_plugin = |host: &Host| cluster.nodes.get(&host.facts.node_name).is_some_and(|node| node.lacks_plugin);
        if self.hosts.iter().any(lacks_plugin) {
            warn("nodes wait for their network plugin; when it is installed, the same command checks the network");
        } else if !unverified.is_empty() {
            let nodes = self.hosts.iter().map(|host| &*host.facts.node_name).collect::<Vec<_>>();
            checks::network(server, &nodes, self.options.timeout.value)?;
            each(unverified, |host| host.ssh.run(&format!("rm -f {UNVERIFIED}")))?;
        }
        let options = kubeconfig::Options {
            file: self.options.kubeconfig.as_deref(),
            name: self.file.name.as_deref(),
            switch: plan.steps[0].action == Action::Create,
            cluster_file: &self.options.common.file,
        };
        let servers: Vec<&Host> = self.hosts.iter().filter(|host| host.is_server()).collect();
        kubeconfig::merge(&servers, &options).context("the cluster runs, but its kubeconfig was not merged")?;
        let saved = servers.into_iter().try_for_each(backup_key::save);
        saved.context("the cluster runs, but its backup key was not saved")?;
        // Last, so that nothing else waits for the answer or depends on the download.
        self.offer_kustomize(&plan)
    }

    fn change(&mut self, plan: &mut Plan) -> Result<()> {
        let changing = plan.steps.iter().position(|step| step.action != Action::Keep);
        self.hosts[changing.unwrap_or(plan.server)].run(&format!("mkdir -p /etc/cox; : >{UNVERIFIED}"))?;
        let dead = plan.removals.partition_point(|removal| !removal.is_live);
        // A dead server counts against the quorum, and a live node's Pods may need the new hosts.
        self.remove(plan, &plan.removals[..dead])?;
        // An upgrade needs all nodes healthy.
        self.repoint(plan)?;
        self.start_and_upgrade(plan)?;
        self.restart_servers(plan)?;
        // A new setting may have changed a server's address.
        self.repoint(plan)?;
        for it in self.select(&plan.steps, |step| step.action == Action::Restart && step.mode == Mode::Agent) {
            each([it], |it| self.restart(plan, it))?;
        }
        self.add_hosts(plan)?;
        plan.cordoned.iter().try_for_each(|name| drain::uncordon(&self.hosts[plan.server], name))?;
        self.remove(plan, &plan.removals[dead..])?;
        each(&mut self.hosts, Host::refresh).map(drop)
    }

    fn remove(&self, plan: &Plan, removals: &[Removal]) -> Result<()> {
        let leaving: Vec<&str> = plan.removals.iter().map(|removal| removal.name.as_str()).collect();
        let (server, options) = (&self.hosts[plan.server], self.prune.unwrap_or_default());
        for (index, removal) in removals.iter().enumerate() {
            // Nothing is to move to a node that is removed next.
            let later = || removals[index + 1..].iter().filter(|it| it.is_live).map(|it| it.name.as_str());
            let cordoned = later().try_for_each(|name| drain::cordon(server, name));
            let removed = cordoned.and_then(|()| removal.run(server, &leaving, options, self.options.timeout.value));
            if removed.is_err() {
                later().for_each(|name| drain::uncordon_or_warn(server, name));
            }
            removed.with_context(|| format!("cannot remove node {}", removal.name))?;
        }
        Ok(())
    }

    fn restart(&self, plan: &Plan, Indexed { index, host }: Indexed<'_>) -> Result<()> {
        let server = if host.is_server() { host } else { &self.hosts[plan.server] };
        service::restart(host, &plan.steps[index], server, self.options.timeout.value)
    }

    fn restart_servers(&mut self, plan: &Plan) -> Result<()> {
        let restarts = |step: &Step| step.action == Action::Restart && step.mode != Mode::Agent;
        for it in self.select(&plan.steps, restarts) {
            each([it], |it| self.restart(plan, it))?;
            let servers: Vec<&Host> = self.members(&plan.steps).into_iter().filter(|it| it.is_server()).collect();
            service::wait_for_adoption(it.host, &servers, self.options.timeout.value)?;
        }
        let hosts = self.hosts.iter_mut().zip(&plan.steps);
        each(hosts.filter(|(_, step)| restarts(step)).map(|(host, _)| host), Host::refresh).map(drop)
    }

    /// Restarts the agents that know no address of a server now, with its present one. That completes their steps.
    fn repoint(&mut self, plan: &mut Plan) -> Result<()> {
        let servers = self.servers();
        let mut stranded = self.select(&plan.steps, |step| !step.is_new());
        stranded.retain(|it| addresses::is_stranded(&it.host.facts, &servers, plan.steps[it.index].is_ready));
        if stranded.is_empty() {
            return Ok(());
        }
        let url = service::url(&self.hosts[plan.server], Mode::Agent)?;
        for it in &stranded {
            progress::step(it, &format!("its server is now {url}"));
            let settings = &mut plan.steps[it.index].settings;
            // A rollback of the other settings needs the server too.
            for values in [&mut settings.drop_in, &mut settings.previous] {
                values.insert("server".to_owned(), vec![url.clone()]);
            }
        }
        each(&stranded, |it| self.restart(plan, *it))?;
        for it in stranded {
            let step = &mut plan.steps[it.index];
            step.action = Action::Keep;
            step.settings.changes.clear();
        }
        each(&mut self.hosts, Host::refresh).map(drop)
    }

    fn start_and_upgrade(&mut self, plan: &Plan) -> Result<()> {
        if !plan.upgrade.lines().is_empty() {
            upgrade::run(&plan.upgrade, &self.members(&plan.steps), &self.packages, self.options.timeout.value)?;
            each(&mut self.hosts, Host::refresh)?;
        }
        // Agents wait for the plan that follows a partial one, because their server's address may be new.
        let starts = |step: &Step| step.action == Action::Start && !(plan.is_partial && step.mode == Mode::Agent);
        let to_start = self.select(&plan.steps, starts);
        let (started, stopped): (Vec<_>, Vec<_>) = to_start.into_iter().partition(|it| it.host.facts.is_active);
        // Stopped servers start together, because none becomes healthy without a quorum.
        each(stopped, |it| self.restart(plan, it))?;
        // The others have started during the upgrade. Restarting them together would cost the quorum.
        for it in started {
            let step = &plan.steps[it.index];
            if step.needs_check() || it.host.facts.service != Some(step.mode) {
                each([it], |it| self.restart(plan, it))?;
            }
        }
        each(self.hosts.iter_mut().filter(|host| host.facts.role.is_some() && !host.facts.is_active), Host::refresh)
            .map(drop)
    }

    fn add_hosts(&mut self, plan: &Plan) -> Result<()> {
        let timeout = self.options.timeout.value;
        each(self.select(&plan.steps, Step::is_new), |Indexed { index, host }| {
            // The upgrade has covered a promoted agent.
            let staged = plan.staged[index].as_ref().filter(|_| !is_promoted(host, &plan.steps[index]));
            staged.map(|staged| package::install(host, staged)).transpose()
        })?;
        each(&mut self.hosts, Host::refresh)?;
        if plan.steps[0].action == Action::Create {
            each(&mut self.hosts[..1], |host| {
                service::create(host, &plan.steps[0], timeout).and_then(|()| host.refresh())
            })?;
        }
        let join = |it: Indexed<'_>| service::join(it.host, &plan.steps[it.index], &self.hosts[plan.server], timeout);
        let joining = |mode| self.select(&plan.steps, |step| step.action == Action::Join && step.mode == mode);
        // The store takes one new member at a time.
        joining(Mode::Server).into_iter().try_for_each(|server| each([server], join).map(drop))?;
        each(joining(Mode::Agent), join).map(drop)
    }

    /// Records on each host that it has the file's settings, also those that it had already.
    fn record_settings(&self, plan: &Plan, has_changed: bool) -> Result<()> {
        let record = |Indexed { index, host }: Indexed<'_>| {
            let before = host.facts.applied.clone().unwrap_or_default();
            let after = before.with(&self.origin, self.file.hosts[index].settings.clone());
            let is_due = after != before || (has_changed && host.facts.applied.is_none());
            if is_due { service::record(host, &after) } else { Ok(()) }
        };
        each(self.select(&plan.steps, |_| true), record).map(drop)
    }

    /// Records the SSH addresses that a later removal or import could not derive from the nodes.
    fn record_addresses(&self, server: &Host, cluster: &Cluster) -> Result<()> {
        let mut records = Vec::new();
        for host in &self.hosts {
            let (name, target) = (host.facts.node_name.as_str(), &host.ssh.target);
            let is_removing = cluster.records.get(name).is_some_and(|record| record.is_removing);
            if is_removing || cluster.target(name, &server.ssh.target).as_ref() != Some(target) {
                records.push((name, Some(Record { target: target.clone(), is_removing: false })));
            }
            if !cluster.nodes.get(name).is_some_and(|node| node.is_ready) {
                warn(&format!("{host}: node {name} is not Ready; `cox status` on the host shows why"));
            }
        }
        state::record(server, records)
    }
}

fn is_promoted(host: &Host, step: &Step) -> bool {
    host.facts.role == Some(Role::Agent) && step.mode == Mode::Server
}

impl Drop for Run<'_> {
    fn drop(&mut self) {
        drop(each(&self.hosts, |host| {
            package::discard(host);
            Ok(())
        }));
    }
}
