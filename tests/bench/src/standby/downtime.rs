//! How long a database is down. The time ends when its new container starts, so it leaves out the database's own start.

use anyhow::{Context as _, Result, ensure};
use testkit::databases::{App, now};
use testkit::standby::Site;

use super::{HOME, INTERVAL_SECONDS, SPARE};
use crate::table;

const MAX_MOVE_SECONDS: f64 = 3.0;
const MAX_AUTOMATIC_SECONDS: f64 = 30.0;
const MAX_COMMAND_SECONDS: f64 = 5.0;
const MAX_LOST_SECONDS: f64 = 60.0;

pub fn of_move(site: &mut Site, app: &App) -> Result<()> {
    relocate(site, app, &format!("Move of {} MiB", app.mib), &format!("volume move {} m{SPARE}", app.name))
}

pub fn of_drain(site: &mut Site, app: &App) -> Result<()> {
    relocate(site, app, "Drain", &format!("drain m{HOME} --surge --with-volumes --ignore-daemonsets"))
}

/// The downtime starts when the database has stopped. A lost commit is an error.
fn relocate(site: &Site, app: &App, name: &str, command: &str) -> Result<()> {
    let started = now()?;
    site.cox(command)?;
    let ended = now()?;
    site.wait_writing(app, SPARE)?;
    let history = site.log(app).history()?;
    let (old, new) = history.last_change()?;
    ensure!(old.lost_in(new).is_empty(), "{} commits were lost", old.lost_in(new).len());
    let stopped = old.stopped.context("the database was killed")?;
    table::measure(&format!("{name}: downtime"), new.started - stopped, "s", Some(MAX_MOVE_SECONDS));
    let gaps = old.commits.windows(2).filter(|pair| pair[1].time > started).map(|pair| pair[1].time - pair[0].time);
    table::measure(&format!("{name}: longest wait for a commit before it"), gaps.fold(0.0, f64::max), "s", None);
    table::measure(&format!("{name}: the whole command"), ended - started, "s", None);
    Ok(())
}

pub fn of_automatic_failover(site: &mut Site, app: &App) -> Result<()> {
    let cut = cut_power_before_an_update(site, app, "automatic")?;
    report_failover(site, app, "Automatic failover", ("from the power cut", cut), MAX_AUTOMATIC_SECONDS)
}

pub fn of_failover_command(site: &mut Site, app: &App) -> Result<()> {
    cut_power_before_an_update(site, app, "true")?;
    site.wait_down(HOME)?;
    let started = now()?;
    site.cox(&format!("volume failover {}", app.name))?;
    report_failover(site, app, "Failover by command", ("from the command", started), MAX_COMMAND_SECONDS)
}

/// That is when most is lost. Returns the time of the cut.
fn cut_power_before_an_update(site: &mut Site, app: &App, mode: &str) -> Result<f64> {
    site.set_standby(app, mode, &format!("{INTERVAL_SECONDS}s"))?;
    site.wait_standby(app, "an old copy", |standby| standby.age_seconds + 3 >= INTERVAL_SECONDS)?;
    let cut = now()?;
    site.cut_power(HOME)?;
    Ok(cut)
}

fn report_failover(site: &Site, app: &App, name: &str, (since, start): (&str, f64), goal: f64) -> Result<()> {
    site.wait_writing(app, SPARE)?;
    let history = site.log(app).history()?;
    let (old, new) = history.last_change()?;
    table::measure(&format!("{name}: downtime {since}"), new.started - start, "s", Some(goal));
    table::measure(&format!("{name}: commits lost"), old.seconds_lost_in(new), "s", Some(MAX_LOST_SECONDS));
    Ok(())
}
