//! Power cuts and partitions at random moments, of the node with SQLite and PostgreSQL or of their standby's.
//!
//! `COX_TEST_ROUNDS` sets their number, and `COX_TEST_SEED` repeats a run's choices. A power cut loses
//! what was not synced to the volumes' disk.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use fastrand::Rng;
use testkit::databases::{App, Engine, now};
use testkit::standby::{OUT_OF_SERVICE, Site, Size, Standby};

use super::{check_failed_over, set_mode};
use crate::COX;

const APPS: [App; 2] = [App::new("sqlite", Engine::Sqlite), App::new("postgres", Engine::Postgres)];
const DEFAULT_ROUNDS: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// A power cut of the app's node, and `cox volume failover`.
    PowerCutAndCommand,
    PowerCutAndTaint,
    PowerCut,
    /// Of the app's node, until the app has failed over.
    Partition,
    /// Of the app's node, for about as long as its lease. The app may go on, restart or fail over.
    ShortPartition,
    StandbyPowerCut,
    StandbyPartition,
    /// The standby's node loses power first, and returns alone. So the app gets what that cut has left of the copy.
    BothPowerCuts,
}

/// Each fault with its weight. Those that wait for a lease to end are rarer, because they take longer.
const FAULTS: [(Fault, usize); 8] = [
    (Fault::PowerCutAndCommand, 3),
    (Fault::PowerCutAndTaint, 3),
    (Fault::PowerCut, 1),
    (Fault::Partition, 3),
    (Fault::ShortPartition, 1),
    (Fault::StandbyPowerCut, 3),
    (Fault::StandbyPartition, 3),
    (Fault::BothPowerCuts, 3),
];

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().with_context(|| format!("parse {name}")).unwrap())
}

/// The other one of the two agents.
fn other(agent: usize) -> usize {
    5 - agent
}

#[test]
#[ignore = "long; needs root, 3 nodes, postgres, sqlite, e2fsprogs"]
fn databases_stay_sound_through_random_power_cuts_and_partitions() {
    let seed = setting("COX_TEST_SEED").unwrap_or_else(|| fastrand::u64(..));
    println!("COX_TEST_SEED={seed}");
    let mut random = Rng::with_seed(seed);
    let mut site = Site::start_with_disks(COX, Size { servers: 1, agents: 2 }, &APPS.map(|app| app.engine)).unwrap();
    site.create(&APPS, 2).unwrap();
    let faults: Vec<Fault> = FAULTS.iter().flat_map(|(fault, weight)| vec![*fault; *weight]).collect();
    for number in 1..=setting("COX_TEST_ROUNDS").unwrap_or(DEFAULT_ROUNDS) {
        let fault = faults[random.usize(..faults.len())];
        let times = round(&mut site, fault, &mut random.fork());
        let times = times.with_context(|| format!("round {number} of seed {seed}: {fault:?}")).unwrap();
        println!("round {number}: {fault:?}: {times}");
    }
}

/// An app before a fault.
struct Protected {
    app: App,
    standby: Standby,
    runs: usize,
}

/// Waits until both apps run on one node, and have new copies on the other.
fn protect(site: &Site) -> Result<Vec<Protected>> {
    (2..=3).try_for_each(|number| site.wait_schedulable(number))?;
    // A short partition may have failed over only one of them.
    let home = site.home_of(&APPS[0])?;
    if site.home_of(&APPS[1])? != home {
        site.cox(&format!("volume move {} m{home}", APPS[1].name))?;
    }
    APPS.iter().try_for_each(|app| site.wait_writing(app, home))?;
    let time = now()?;
    let protect = |app: App| {
        let standby = site.wait_standby(&app, "a new copy", |it| it.covers >= time && it.node == other(home))?;
        Ok(Protected { app, standby, runs: site.log(&app).history()?.0.len() })
    };
    APPS.into_iter().map(protect).collect()
}

/// Returns the times that it measured.
fn round(site: &mut Site, fault: Fault, random: &mut Rng) -> Result<String> {
    let started = now()?;
    // A claim without a lease fails over sooner, which keeps these rounds short.
    let is_manual = matches!(fault, Fault::PowerCutAndCommand | Fault::PowerCutAndTaint | Fault::BothPowerCuts);
    APPS.iter().try_for_each(|app| set_mode(site, app, if is_manual { "true" } else { "automatic" }))?;
    let apps = protect(site)?;
    let (home, spare) = (other(apps[0].standby.node), apps[0].standby.node);
    let mut wait = |milliseconds| std::thread::sleep(Duration::from_millis(random.u64(milliseconds)));
    wait(0..2000);
    let struck = now()?;
    match fault {
        Fault::PowerCutAndCommand | Fault::PowerCutAndTaint | Fault::PowerCut => site.cut_power(home)?,
        Fault::Partition | Fault::ShortPartition => site.machines.unplug(home)?,
        Fault::StandbyPowerCut | Fault::BothPowerCuts => site.cut_power(spare)?,
        Fault::StandbyPartition => site.machines.unplug(spare)?,
    }
    let outcome = match fault {
        Fault::StandbyPowerCut | Fault::StandbyPartition => {
            wait(0..4000);
            if fault == Fault::StandbyPowerCut {
                site.boot(spare)?
            } else {
                site.machines.plug(spare)?
            }
            for (before, after) in apps.iter().zip(protect(site)?) {
                ensure!(after.runs == before.runs, "{} was restarted", before.app.name);
            }
            "undisturbed".to_owned()
        }
        Fault::ShortPartition => {
            wait(5000..25000);
            site.machines.plug(home)?;
            recover_from_short_partition(site, &apps, home)?
        }
        _ => fail_over(site, &apps, fault, struck)?,
    };
    // This also finds a writer that the old node has started since its return.
    APPS.iter().try_for_each(|app| site.log(app).history().map(drop))?;
    Ok(format!("prepared in {:.1} s; {outcome}; {:.1} s in all", struck - started, now()? - started))
}

fn fail_over(site: &mut Site, apps: &[Protected], fault: Fault, struck: f64) -> Result<String> {
    let (home, spare) = (other(apps[0].standby.node), apps[0].standby.node);
    if fault == Fault::BothPowerCuts {
        site.cut_power(home)?;
        site.boot(spare)?;
    }
    if fault == Fault::PowerCutAndTaint {
        site.cox(&format!("taint node m{home} {OUT_OF_SERVICE}"))?;
    } else if matches!(fault, Fault::PowerCutAndCommand | Fault::BothPowerCuts) {
        for app in APPS {
            site.cox(&format!("volume failover {}", app.name))?;
        }
    }
    let mut times = Vec::new();
    for Protected { app, standby, .. } in apps {
        check_failed_over(site, app, *standby)?;
        let history = site.log(app).history()?;
        let (old, new) = history.last_change()?;
        let (down, lost) = (new.started - struck, old.seconds_lost_in(new));
        times.push(format!("{} started after {down:.1} s and lost {lost:.1} s", app.name));
    }
    if fault == Fault::PowerCutAndTaint {
        site.cox(&format!("taint node m{home} {OUT_OF_SERVICE}-"))?;
    }
    if fault == Fault::Partition {
        site.machines.plug(home)?
    } else {
        site.boot(home)?
    }
    APPS.iter().try_for_each(|app| delete_former(site, app, home))?;
    Ok(times.join(", "))
}

fn recover_from_short_partition(site: &Site, apps: &[Protected], home: usize) -> Result<String> {
    site.wait_schedulable(home)?;
    let mut outcomes = Vec::new();
    for Protected { app, standby, runs } in apps {
        // Only then is it certain that no failover is still under way.
        site.wait_copied(app)?;
        let outcome = if site.home_of(app)? == home {
            site.wait_writing(app, home)?;
            let history = site.log(app).history()?;
            let is_complete = history.0[runs - 1..].windows(2).all(|pair| pair[0].lost_in(&pair[1]).is_empty());
            ensure!(is_complete, "{} has lost commits without a failover", app.name);
            if history.0.len() == *runs { "undisturbed" } else { "restarted" }
        } else {
            check_failed_over(site, app, *standby)?;
            delete_former(site, app, home)?;
            "failed over"
        };
        outcomes.push(format!("{} {outcome}", app.name));
    }
    Ok(outcomes.join(", "))
}

/// As its user would, so that the rounds do not fill the disk.
fn delete_former(site: &Site, app: &App, number: usize) -> Result<()> {
    let delete = |dir| fs::remove_dir_all(dir).with_context(|| format!("delete the former data of {}", app.name));
    site.wait_former(app, number)?.into_iter().try_for_each(delete)
}
