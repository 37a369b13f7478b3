//! The operations between nodes: a move, a standby's update and a failover.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use testkit::databases::{App, Engine, now};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::standby::{Site, Size, node};
use testkit::wait_for;

use crate::sweep::{Faults, Operation, World, sample, whole, without_descriptors};

/// It fails over automatically.
const GUARDED: App = App::new("guarded", Engine::Counter);
/// It has no standby.
const PLAIN: App = App::new("plain", Engine::Counter);
const SPACING: Duration = Duration::from_millis(150);
/// Longer than the timers of the fences and their guard.
const TIMERS: Duration = Duration::from_millis(2500);

const VOLUME_CALLS: &[&str] =
    &["lease-guard *", "* storage*", "* *fence*", "* *lease*", "* *kubelet/pods", "* *~local*"];
const MOVE: Operation<Cluster> = Operation { calls: VOLUME_CALLS, per_round: 24, spacing: SPACING, run: move_both };
const UPDATE: Operation<Cluster> = Operation { calls: VOLUME_CALLS, per_round: 32, spacing: SPACING, run: update };
const REFUSAL: Operation<Cluster> = Operation { calls: &["* storage/*"], per_round: 32, spacing: SPACING, run: refuse };
const FAILOVER: Operation<Cluster> =
    Operation { calls: VOLUME_CALLS, per_round: 100, spacing: Duration::from_millis(400), run: fail_over };

/// A server, and two agents with the apps.
struct Cluster {
    site: Site,
    /// How often the operations have started each app.
    starts: [usize; 2],
}

impl Cluster {
    /// The agent that does not have the app.
    fn other(&self, app: &App) -> Result<usize> {
        Ok(if self.site.home_of(app)? == 2 { 3 } else { 2 })
    }

    /// Changes a part of a file in the app's volume, and returns its checksum.
    fn write_sample(&self, app: &App) -> Result<String> {
        let path = self.site.directory(app.name)?.join("sample").display().to_string();
        let write =
            format!("dd if=/dev/urandom of={path} bs=64k count=2 seek=$(($$ % 8)) conv=notrunc; md5sum <{path}");
        self.site.shell(self.site.home_of(app)?, &write)
    }

    fn check_sample(&self, app: &App, checksum: &str) -> Result<()> {
        let found = self.site.shell(1, &format!("md5sum <{}/sample", self.site.directory(app.name)?.display()))?;
        ensure!(found == checksum, "a file of {} has changed", app.name);
        Ok(())
    }
}

impl World for Cluster {
    fn start(cox: &Path) -> Result<Self> {
        let site = Site::start(cox, Size { servers: 1, agents: 2 }, &[Engine::Counter])?;
        site.create(&[GUARDED], 2)?;
        site.set_standby(&GUARDED, "automatic", "1s")?;
        site.wait_copied(&GUARDED)?;
        Ok(Self { site, starts: [1, 0] })
    }

    fn check(&mut self) -> Result<()> {
        for (app, starts) in [GUARDED, PLAIN].iter().zip(self.starts).filter(|(_, starts)| *starts > 0) {
            self.site.wait_writing(app, self.site.home_of(app)?)?;
            let history = self.site.log(app).history()?;
            ensure!(
                history.0.len() == starts,
                "{} should have started {starts} times: {:?}",
                app.name,
                history.nodes()
            );
        }
        self.site.wait_copied(&GUARDED).map(drop)
    }
}

fn move_both(cluster: &mut Cluster, faults: &Faults<'_>) -> Result<()> {
    if cluster.starts[1] == 0 {
        cluster.site.create(&[PLAIN], 2)?;
        cluster.starts[1] = 1;
    }
    for (index, app) in [GUARDED, PLAIN].iter().enumerate() {
        let (site, to, checksum) = (&cluster.site, cluster.other(app)?, cluster.write_sample(app)?);
        faults.repeat(&mut site.command(&format!("volume move {} {}", app.name, node(to)))?)?;
        site.wait_writing(app, to)?;
        cluster.check_sample(app, &checksum)?;
        // A move that has failed starts the app again where it was.
        let runs = site.log(app).history()?.0;
        for pair in runs[cluster.starts[index] - 1..].windows(2) {
            ensure!(pair[0].stopped.is_some(), "{} was killed", app.name);
            ensure!(pair[0].lost_in(&pair[1]).is_empty(), "{} has lost commits", app.name);
        }
        cluster.starts[index] = runs.len();
    }
    Ok(())
}

/// Updates the standby before and after a restart of its node, which reads its log.
fn update(cluster: &mut Cluster, faults: &Faults<'_>) -> Result<()> {
    let (site, standby) = (&cluster.site, cluster.other(&GUARDED)?);
    faults.during(|| {
        cluster.write_sample(&GUARDED)?;
        faults.outlast(|| site.wait_copied(&GUARDED))
    })?;
    site.stop_cox(standby)?;
    faults.outlast(|| site.start_cox(standby))?;
    let checksum = faults.during(|| cluster.write_sample(&GUARDED))?;
    faults.outlast(|| site.wait_copied(&GUARDED))?;
    wait_for("the standby to have the file", TIMEOUT, || {
        let found = site.shell(standby, "for file in storage/.standby/*/files/*; do md5sum <$file; done")?;
        Ok(found.contains(&checksum).then_some(()))
    })
}

fn refuse(cluster: &mut Cluster, faults: &Faults<'_>) -> Result<()> {
    let outcome = faults.during(|| Ok(cluster.site.cox("volume failover guarded")))?;
    ensure!(outcome.is_err(), "a healthy node has lost its volume: {outcome:?}");
    Ok(())
}

fn fail_over(cluster: &mut Cluster, faults: &Faults<'_>) -> Result<()> {
    let (site, home, checksum) = (&cluster.site, cluster.site.home_of(&GUARDED)?, cluster.write_sample(&GUARDED)?);
    let standby = site.wait_copied(&GUARDED)?;
    site.machines.unplug(home)?;
    faults.outlast(|| site.wait_writing(&GUARDED, standby.node))?;
    faults.during(|| site.log(&GUARDED).wait_for_commit(&node(standby.node), now()? + TIMERS.as_secs_f64()))?;
    site.log(&GUARDED).history()?;
    site.machines.plug(home)?;
    let former = faults.outlast(|| site.wait_former(&GUARDED, home))?;
    cluster.starts[0] += 1;
    cluster.check_sample(&GUARDED, &checksum)?;
    let history = site.log(&GUARDED).history()?;
    let (old, new) = history.last_change()?;
    ensure!(old.lost_in(new).iter().all(|it| it.time >= standby.covers), "the standby was older than it reported");
    for directory in former {
        ensure!(fs::read(directory.join("lines"))?.len() >= old.commits.len(), "the old node has lost its data");
        fs::remove_dir_all(directory)?;
    }
    site.wait_schedulable(home)
}

/// The node that is cut off can open no file until the app runs elsewhere, and must stop it all the same.
fn fail_over_without_descriptors(cluster: &mut Cluster) -> Result<()> {
    let (site, home, standby) = (&cluster.site, cluster.site.home_of(&GUARDED)?, cluster.other(&GUARDED)?);
    site.machines.unplug(home)?;
    let log = site.log(&GUARDED).0.display().to_string();
    let wait =
        format!("for _ in $(seq 120); do sleep 1; ! tail -n 9 {log} | grep -q ' m{standby} commit' || break; done");
    site.shell(home, &without_descriptors("$(cat cox.pid) $(pgrep -x lease-guard)", &wait))?;
    site.machines.plug(home)?;
    cluster.starts[0] += 1;
    site.wait_former(&GUARDED, home).map(drop)
}

#[test]
#[ignore = "needs root, 3 nodes"]
fn a_standby_survives_a_sample_of_failed_calls() -> Result<()> {
    let fences = ["agent opendir *fences", "agent opendir *kubelet/pods", "lease-guard open *guard"];
    sample(&[(&REFUSAL, &["agent stat storage/pvc-#"]), (&FAILOVER, &fences)], fail_over_without_descriptors)
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn each_call_of_a_move_may_fail() -> Result<()> {
    whole(&MOVE)
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn each_call_of_an_update_may_fail() -> Result<()> {
    whole(&UPDATE)
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn each_call_of_a_refused_failover_may_fail() -> Result<()> {
    whole(&REFUSAL)
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn each_call_of_a_failover_may_fail() -> Result<()> {
    whole(&FAILOVER)
}
