//! Upgrades the cluster with `cox cluster apply`, from the client's machine and over SSH.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use testkit::hosts::{Build, system};
use testkit::topology::NODES;

use crate::cluster::Cluster;
use crate::hosts::{self, Hosts, PROGRAM};
use crate::plan::{Kind, Phase};
use crate::report::log;

/// For all attempts together. It covers the longest fault, a rollback and a second upgrade.
const TIMEOUT: Duration = Duration::from_mins(8);
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The upgrade of one round.
pub struct Upgrade<'a> {
    hosts: &'a Hosts,
    /// A build that the machines do not run yet.
    package: PathBuf,
    /// Has the output of all attempts.
    output: PathBuf,
}

impl<'a> Upgrade<'a> {
    /// Rounds alternate between two builds.
    pub fn of_round(cluster: &'a Cluster) -> Self {
        let (hosts, generation) = (&cluster.hosts, cluster.ledger.lock().generation);
        let package = if generation % 2 == 1 { hosts.home().join("another-build") } else { hosts.first_build() };
        Self { hosts, package, output: hosts.logs.join(format!("upgrade-{generation}.log")) }
    }

    /// Repeats the command until it succeeds. Only a fault may make the command fail.
    pub fn run(&self, has_struck: &AtomicBool) -> Result<()> {
        if !self.package.exists() {
            Build::Another.write(&self.hosts.first_build(), &self.package)?;
            self.cox_cluster(&["import", &hosts::address(1)])?;
        }
        let (start, package) = (Instant::now(), self.package.to_string_lossy());
        while let Err(error) = self.cox_cluster(&["apply", "--min-ready=3s", "--package", &package]) {
            ensure!(has_struck.load(Ordering::SeqCst) && start.elapsed() < TIMEOUT, error);
            log(&format!("{error:#}"));
            std::thread::sleep(RETRY_PAUSE);
        }
        log("upgraded");
        Ok(())
    }

    /// Returns when the command reports this phase for a machine, or when it has ended.
    pub fn wait_for(&self, phase: Phase, number: usize, has_ended: impl Fn() -> bool) {
        let progress = match phase {
            Phase::Copy => "copying",
            Phase::Restart => "restarting with",
            Phase::Healthy => "healthy with",
        };
        let line = format!("{}: {progress}", hosts::address(number));
        while !has_ended() && !fs::read_to_string(&self.output).is_ok_and(|output| output.contains(&line)) {
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Every machine has the new build installed and running, and no other file of the upgrade.
    pub fn check(&self, fault: Kind) -> Result<()> {
        // A later attempt repairs these, so only the output shows them.
        let output = fs::read_to_string(&self.output)?;
        let may_exit = matches!(fault, Kind::Kill | Kind::FullDisk);
        ensure!(may_exit || !output.contains("keeps exiting"), "the upgrade installed a binary that does not start");
        ensure!(!output.contains(": restarting\n"), "the command restarted a service that it had upgraded already");
        for number in NODES {
            let installed = self.hosts.program_on_disk(number);
            let compared = testkit::net::run(Command::new("cmp").arg(&self.package).arg(installed));
            compared.with_context(|| format!("m{number} does not have the new build"))?;
            let running = self.hosts.shell(number, &format!("cmp /proc/$(cat /run/cox.pid)/exe {PROGRAM}"));
            running.with_context(|| format!("m{number} does not run the new build"))?;
            let left = self.hosts.shell(number, &format!("find /var/lib/cox-packages {PROGRAM}.* || true"))?;
            ensure!(left.is_empty(), "the upgrade left these files on m{number}:\n{left}");
        }
        Ok(())
    }

    fn cox_cluster(&self, words: &[&str]) -> Result<()> {
        let (home, output) = (self.hosts.home(), File::options().create(true).append(true).open(&self.output)?);
        let mut command = Command::new("timeout");
        command.args(["--verbose", &TIMEOUT.as_secs().to_string()]).arg(self.hosts.first_build());
        command.arg("cluster").args(words).arg("--ssh-config").arg(self.hosts.with_machines(system::ssh_config)?);
        command.current_dir(&home).env("HOME", &home).env("KUBECONFIG", home.join("kubeconfig"));
        let status = command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).status()?;
        let output = fs::read_to_string(&self.output)?;
        let error = output.lines().rfind(|line| line.starts_with("error: ")).unwrap_or_default();
        ensure!(status.success(), "`cox cluster {}` failed ({status}): {error}", words[0]);
        Ok(())
    }
}
