//! `cox cluster reboot`: drains and restarts the machines in turn. Annotations on the Nodes record its progress.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use clap::Args;
use views::core::v1::Node;

use crate::hosts::{Host, each, refuse};
use crate::progress::{say, step, warn};
use crate::ssh::TIMEOUT;
use crate::{drain, health};

/// On each Node that has yet to finish its reboot. The value is the ID of the boot that has to end.
const PENDING: &str = "coxswain/reboot-pending";

#[derive(Args, Clone, Debug)]
#[group(id = "reboot")]
pub struct Options {
    /// Reboot only these machines, by node name or host [default: all, or those that an unfinished run has left]
    #[arg(value_name = "NODE")]
    pub nodes: Vec<String>,
    /// Also reboot a server that the API cannot do without, as in a cluster with one or two servers
    #[arg(long)]
    pub allow_downtime: bool,
    /// Run the checks, print which apps would be down, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub drain: drain::Options,
}

/// A host, and what an earlier run has recorded on its Node.
struct Machine<'a> {
    host: &'a Host,
    pending: Option<String>,
    is_cordoned: bool,
}

impl Machine<'_> {
    fn has_rebooted(&self) -> bool {
        self.pending.as_ref().is_some_and(|boot| *boot != self.host.facts.boot_id)
    }
}

struct Reboot<'a> {
    hosts: &'a [&'a Host],
    server: &'a Host,
    options: &'a Options,
    timeout: Duration,
    /// False on a single machine, whose Pods have nowhere to go. Its shutdown ends them gracefully.
    drains: bool,
    /// Identifies the host on which this command runs, if there is one.
    own_boot_id: String,
}

/// Reboots the hosts, which all belong to one cluster. `timeout` applies to each drain, boot and wait for health.
pub fn run(hosts: &[&Host], options: &Options, timeout: Duration) -> Result<()> {
    let unknown = options.nodes.iter().filter(|name| !hosts.iter().any(|host| is_named(host, name)));
    refuse(unknown.map(|name| format!("the cluster file has no node or host {name}, or it is left out")))?;
    let server = health::first_server(hosts)?;
    // After an interruption, the only server may still be starting.
    let list = || hosts.iter().filter(|host| host.is_server()).find_map(|host| health::objects(host, &["nodes"]).ok());
    let nodes = health::retry(timeout, || list().map_or_else(|| health::objects(server, &["nodes"]), Ok))?;
    let machines = hosts.iter().map(|&host| {
        let node = nodes.iter().map(Node::of).find(|node| node.metadata().name() == host.facts.node_name);
        let pending = node.and_then(|node| node.metadata().annotations().get(PENDING)).map(str::to_owned);
        Machine { host, pending, is_cordoned: node.is_some_and(drain::has_cordoned) }
    });
    let mut machines: Vec<Machine<'_>> = machines.collect();
    if !options.nodes.is_empty() {
        // A machine that an earlier run has drained goes first, so that two are never drained together.
        let is_chosen = |host| options.nodes.iter().any(|name| is_named(host, name));
        machines.retain(|machine| is_chosen(machine.host) || (machine.is_cordoned && machine.pending.is_some()));
    } else if machines.iter().any(|machine| machine.pending.is_some()) {
        machines.retain(|machine| machine.pending.is_some());
        say(&format!("continuing an unfinished reboot: {} of {} machines are left", machines.len(), hosts.len()));
    }
    let own_boot_id =
        util::fs::read_to_string("/proc/sys/kernel/random/boot_id")?.unwrap_or_default().trim().to_owned();
    Reboot { hosts, server, options, timeout, drains: nodes.len() > 1, own_boot_id }.run(machines)
}

/// Whether an unfinished run has yet to reboot or to uncordon the node.
pub fn is_pending(node: Node<'_>) -> bool {
    node.metadata().annotations().contains_key(PENDING)
}

fn is_named(host: &Host, name: &str) -> bool {
    host.facts.node_name == name || host.ssh.target.is_named(name)
}

impl Reboot<'_> {
    fn run(&self, machines: Vec<Machine<'_>>) -> Result<()> {
        let stopped = |host: &Host, error: anyhow::Error| {
            anyhow!("the reboot stopped at {host}: {error:#}\nhint: `cox cluster reboot` continues with this machine")
        };
        let (rebooted, mut left): (Vec<_>, Vec<_>) = machines.into_iter().partition(Machine::has_rebooted);
        if !self.options.dry_run {
            for Machine { host, .. } in rebooted {
                self.finish(host).map_err(|error| stopped(host, error))?;
            }
        }
        if !left.is_empty() {
            let leader = self.check(&left).map_err(|error| anyhow!("no machine was rebooted: {error:#}"))?.leader;
            left.sort_by_key(|Machine { host, is_cordoned, .. }| {
                (!is_cordoned, self.is_local(host), !host.is_server(), leader.as_ref() == Some(&host.facts.node_name))
            });
            let names: Vec<String> = left.iter().map(|machine| machine.host.to_string()).collect();
            if self.options.dry_run {
                say(&format!("would reboot in turn: {}", names.join(", ")));
                return Ok(());
            }
            say(&format!("rebooting in turn: {}", names.join(", ")));
            // One script, so that an interruption does not leave some machines out of the next run.
            let marks = left.iter().map(|it| self.annotate(it.host, &format!("{PENDING}={}", it.host.facts.boot_id)));
            self.server.run(&marks.collect::<String>()).context("cannot record the reboot on the Nodes")?;
        }
        for Machine { host, .. } in left {
            self.reboot(host).and_then(|()| self.finish(host)).map_err(|error| stopped(host, error))?;
        }
        say(if self.options.dry_run { "no machine is left to reboot" } else { "the reboot is complete" });
        Ok(())
    }

    fn is_local(&self, host: &Host) -> bool {
        host.facts.boot_id == self.own_boot_id
    }

    fn annotate(&self, host: &Host, change: &str) -> String {
        self.server.command(&["annotate", "node", &host.facts.node_name, "--overwrite", change]) + " >/dev/null\n"
    }

    /// Finds what would stop the run halfway, and warns of the apps that will be down.
    fn check(&self, machines: &[Machine<'_>]) -> Result<health::Quorum> {
        let quorum = health::require_stable(self.hosts, self.timeout)?;
        if !quorum.tolerates_one && !self.options.allow_downtime && machines.iter().any(|it| it.host.is_server()) {
            bail!(
                "the cluster has no quorum without one of its servers, so {} down while that reboots\n\
                 hint: pass --allow-downtime to accept this",
                if self.drains { "the API is" } else { "the API and all Pods are" }
            );
        }
        each(machines.iter().map(|machine| machine.host), |host| {
            ensure!(
                host.facts.service.is_some(),
                "cox would not start at boot\nhint: run `systemctl enable cox` there"
            );
            if self.drains { drain::check(self.server, &[&host.facts.node_name], self.options.drain) } else { Ok(()) }
        })?;
        Ok(quorum)
    }

    /// Returns when the host has another boot ID.
    fn reboot(&self, host: &Host) -> Result<()> {
        if self.drains {
            step(host, "draining");
            drain::drain(self.server, &host.facts.node_name, self.options.drain, self.timeout)?;
        }
        if let Err(error) = self.request(host) {
            if let Err(error) = drain::uncordon(self.server, &host.facts.node_name) {
                warn(&format!("{host} stays cordoned: {error:#}"));
            }
            return Err(error);
        }
        let booted = health::retry(self.timeout, || {
            // sshd accepts logins during the shutdown.
            ensure!(health::boot_id(host)? != host.facts.boot_id, "its boot ID has not changed");
            Ok(())
        });
        booted.with_context(|| format!("it is not back after {}", util::duration::display(self.timeout)))
    }

    fn request(&self, host: &Host) -> Result<()> {
        // After the drain, which can take minutes.
        health::retry(self.timeout, || health::quorum(self.hosts))
            .context("not all servers are known to be healthy")?;
        if health::boot_id(host)? != host.facts.boot_id {
            return Ok(());
        }
        if self.is_local(host) {
            warn("this machine reboots now, which ends the command. To finish, run `cox cluster reboot` afterwards");
        }
        step(host, "rebooting");
        // The shutdown may end the connection or the command, so only a message counts as a refusal.
        match host.ssh.output("systemctl reboot", TIMEOUT) {
            Ok(output) if !output.stderr.trim().is_empty() => output.checked().map(drop).context("cannot reboot"),
            _ => Ok(()),
        }
    }

    fn finish(&self, host: &Host) -> Result<()> {
        health::wait(self.server, host, self.timeout)?;
        health::retry(self.timeout, || {
            drain::uncordon(self.server, &host.facts.node_name)?;
            self.server.run(&self.annotate(host, &format!("{PENDING}-")))
        })?;
        step(host, "rebooted and healthy");
        Ok(())
    }
}
