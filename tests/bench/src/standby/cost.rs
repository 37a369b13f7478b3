//! What a standby costs: the time of its copies beside `rsync`, the CPU time of a round, and pgbench's rate.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use testkit::databases::{App, now};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run as output;
use testkit::standby::{Site, Standby};

use super::{HOME, INTERVAL_SECONDS, SPARE};
use crate::{process, table};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const PAGE_BYTES: u64 = 4096;
/// An update follows a change of one page in this many.
const CHANGE_STRIDE: usize = 100;
/// Longer than the rounding of an age, so that no copy from before a change counts as one from after it.
const SETTLE: Duration = Duration::from_secs(3);
const CPU_INTERVAL_SECONDS: u64 = 10;
const CPU_ROUNDS: u32 = 3;
const MAX_CPU_SECONDS: f64 = 1.0;
const MIN_PGBENCH_PERCENT: f64 = 90.0;

/// Returns the time at which the standby first satisfies a condition. It does not poll less often as time passes.
fn time_of(site: &Site, app: &App, mut holds: impl FnMut(Standby) -> bool) -> Result<f64> {
    let deadline = now()? + TIMEOUT.as_secs_f64();
    while !site.standby(app).is_ok_and(&mut holds) {
        ensure!(now()? < deadline, "timed out waiting for the standby\n{}", site.describe());
        sleep(POLL_INTERVAL);
    }
    now()
}

fn sync(dir: &Path) -> Result<()> {
    output(Command::new("sync").arg("-f").arg(dir)).map(drop)
}

/// The database is idle. `rsync` fetches from its daemon on the same link, without encryption, and syncs as we do.
pub fn beside_rsync(site: &mut Site, app: &App) -> Result<()> {
    site.log(app).set_idle(true)?;
    let (volume, home) = (site.directory(app.name)?, site.machines.home());
    let (config, address) = (home.join("rsyncd.conf"), &site.machines.machine(HOME).ip);
    fs::write(&config, format!("address = {address}\n[data]\npath = {}\nuid = 0\ngid = 0\n", volume.display()))?;
    site.shell(HOME, &format!("rsync --daemon --config={} </dev/null >/dev/null 2>&1", config.display()))?;
    let rsync = || {
        let started = now()?;
        site.shell(SPARE, &format!("rsync --archive --fsync rsync://{address}/data/ {}/rsync/", home.display()))?;
        anyhow::Ok(now()? - started)
    };
    let report = |name: &str, ours: f64, theirs: f64| {
        let goal = table::goal(&format!("{} (`rsync`)", table::quantity(theirs, "s")), ours <= theirs);
        table::row(&[name, &table::quantity(ours, "s"), &goal]);
    };
    sync(&volume)?;
    sleep(SETTLE);
    // A virtual machine pays much for memory that it has not touched lately. So each side gets what a copy has freed.
    let warm_up = || rsync().and_then(|_| Ok(fs::remove_dir_all(home.join("rsync"))?));
    warm_up()?;
    let started = now()?;
    site.set_standby(app, "true", "1s")?;
    let ours = time_of(site, app, |_| true)? - started;
    warm_up()?;
    report("First copy, from the annotation", ours, rsync()?);

    // Both nodes are frozen during the change, so that one update has all of it and is due at once.
    let signal = |name| [HOME, SPARE].into_iter().try_for_each(|number| site.signal_cox(number, name));
    signal("STOP")?;
    change_pages(&volume.join("db"))?;
    let changed = now()?;
    sleep(SETTLE);
    let theirs = rsync()?;
    let started = now()?;
    signal("CONT")?;
    report("Update after 1% has changed", time_of(site, app, |standby| standby.covers > changed)? - started, theirs);
    Ok(())
}

/// The database is not used again.
fn change_pages(path: &Path) -> Result<()> {
    let file = File::options().write(true).open(path).with_context(|| format!("open {}", path.display()))?;
    for page in (0..file.metadata()?.len() / PAGE_BYTES).step_by(CHANGE_STRIDE) {
        file.write_all_at(&page.to_le_bytes().repeat(PAGE_BYTES as usize / 8), page * PAGE_BYTES)?;
    }
    Ok(file.sync_all()?)
}

/// The CPU time of both nodes' `cox` and its children, less what they use in the same time without a standby.
pub fn cpu_of_a_round(site: &mut Site, app: &App) -> Result<()> {
    let cpu_of = |number: usize| {
        let machine = site.machines.machine(number);
        process::cpu_with_running_children(process::of_data_directory(&machine.data(), &machine.processes()?)?)
    };
    let sample = || anyhow::Ok((now()?, cpu_of(HOME)? + cpu_of(SPARE)?));
    let before = sample()?;
    sleep(Duration::from_secs(CPU_INTERVAL_SECONDS));
    let after = sample()?;
    let idle_rate = (after.1 - before.1) / (after.0 - before.0);

    site.set_standby(app, "true", &format!("{CPU_INTERVAL_SECONDS}s"))?;
    // The standby's node answers each request, so there are few.
    let wait_for_round = || {
        let last = site.wait_standby(app, "a copy", |_| true)?;
        sleep(Duration::from_secs(CPU_INTERVAL_SECONDS.saturating_sub(last.age_seconds + 1)));
        site.wait_standby(app, "the next copy", |it| it.covers > last.covers + CPU_INTERVAL_SECONDS as f64 / 2.0)
    };
    wait_for_round()?;
    let before = sample()?;
    (0..CPU_ROUNDS).try_for_each(|_| wait_for_round().map(drop))?;
    let after = sample()?;
    let seconds = (after.1 - before.1 - idle_rate * (after.0 - before.0)) / f64::from(CPU_ROUNDS);
    let per_gib = seconds * 1024.0 / app.mib as f64;
    table::measure("CPU time of a round, for each GiB under writes", per_gib, "s", Some(MAX_CPU_SECONDS));
    Ok(())
}

/// Each run lasts one default interval, so that with a standby has one round's work.
pub fn pgbench(site: &mut Site, app: &App) -> Result<()> {
    site.log(app).set_idle(true)?;
    let rate = |seconds: u64| {
        let script = format!("export PGHOST=/tmp PGUSER=postgres; psql -qc checkpoint; pgbench -n -c 4 -T {seconds}");
        let printed = site.kubectl.kubectl(&["exec", &app.pod(), "--", "sh", "-ec", &script])?;
        let number = printed.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok());
        number.with_context(|| format!("pgbench reports no rate: {printed}"))
    };
    sync(site.machines.home())?;
    // It warms the caches.
    rate(5)?;
    let without: f64 = rate(INTERVAL_SECONDS)?;
    site.set_standby(app, "true", &format!("{INTERVAL_SECONDS}s"))?;
    site.wait_standby(app, "the first copy", |_| true)?;
    // The round then falls into the middle of the run, and not at its end.
    rate(INTERVAL_SECONDS / 2)?;
    let with = rate(INTERVAL_SECONDS)?;
    table::measure("pgbench without a standby", without, "/s", None);
    table::measure("pgbench with a standby", with, "/s", None);
    let percent = 100.0 * with / without;
    let goal = table::goal(&table::limit(MIN_PGBENCH_PERCENT, "%"), percent >= MIN_PGBENCH_PERCENT);
    table::row(&["Share of its rate that pgbench keeps", &table::quantity(percent, "%"), &goal]);
    Ok(())
}
