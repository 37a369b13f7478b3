//! Moves that copy first, standby copies and failover, as their users see them.

mod backups;
mod fencing;
mod planned;
mod random_faults;
mod slow_disk;

use std::fs;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use testkit::databases::{App, Engine, now};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::standby::{Site, Size, Standby, node};
use testkit::wait_for;

use crate::COX;

/// The shortest that is allowed.
const INTERVAL: &str = "1s";
const BALLAST_MIB: u64 = 16;
const DB: App = App::new("db", Engine::Sqlite);
const PAIR: App = App { class: "standby", ..App::new("pair", Engine::Counter) };

/// A part of the gate test. Each starts with what the earlier ones have left.
type Step = fn(&mut Site) -> Result<()>;

fn create_class(site: &Site, name: &str, parameters: &Value) -> Result<()> {
    let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": name},
        "provisioner": "coxswain/local-path", "volumeBindingMode": "WaitForFirstConsumer", "parameters": parameters});
    site.kubectl.apply(&class.to_string()).map(drop)
}

/// Puts machine N into the zone that is the Nth letter.
fn set_zones(site: &Site, zones: &str) -> Result<()> {
    let label = |(number, zone)| site.cox(&format!("label node m{number} topology.kubernetes.io/zone={zone}"));
    (1..).zip(zones.chars()).map(label).try_for_each(|result| result.map(drop))
}

/// Sets `coxswain/standby` to `true` or `automatic`, and waits until the volumes have a lease only for the latter.
fn set_mode(site: &Site, app: &App, mode: &str) -> Result<()> {
    site.set_standby(app, mode, INTERVAL)?;
    let is_automatic = mode == "automatic";
    let applies = |it: &Value| it["isAutomatic"] == is_automatic && it["state"]["lease"].is_object() == is_automatic;
    wait_for(&format!("the mode {mode}"), TIMEOUT, || Ok(site.reports(app)?.iter().all(applies).then_some(())))
}

/// Waits for an event about a claim that has this reason or type, and whose message contains `part`.
fn wait_for_event(site: &Site, claim: &str, kind: &str, part: &str) -> Result<()> {
    let matches = |event: &Value| {
        let has_part = event["message"].as_str().is_some_and(|message| message.contains(part));
        has_part && (event["reason"] == kind || event["type"] == kind)
    };
    let selector = format!("involvedObject.kind=PersistentVolumeClaim,involvedObject.name={claim}");
    let has_event = |list: &Value| list["items"].as_array().is_some_and(|events| events.iter().any(matches));
    site.kubectl.wait(&["events", "--field-selector", &selector], &format!("{kind} {part}"), has_event).map(drop)
}

/// Writes a file into an app's volume, by whose content its copies can be found.
fn mark(site: &Site, app: &App) -> Result<()> {
    Ok(fs::write(site.directory(app.name)?.join("mark"), format!("the mark of {}\n", app.name))?)
}

/// Whether a machine has a file of [`mark`], apart from data that it has set aside.
fn has_mark(site: &Site, app: &App, number: usize) -> Result<bool> {
    let mut grep = Command::new("grep");
    grep.args(["-rqsF", "--exclude-dir=replaced-*", &format!("the mark of {}", app.name)]);
    Ok(grep.arg(site.machines.machine(number).data().join("storage")).status()?.success())
}

fn wait_unmarked(site: &Site, app: &App, number: usize) -> Result<()> {
    let what = format!("m{number} to remove its copy of {}", app.name);
    wait_for(&what, TIMEOUT, || Ok((!has_mark(site, app, number)?).then_some(())))
}

/// Checks that an app has been moved to a node, with every commit.
fn check_moved(site: &Site, app: &App, number: usize) -> Result<()> {
    site.wait_writing(app, number)?;
    let history = site.log(app).history()?;
    let (old, new) = history.last_change()?;
    ensure!(old.stopped.is_some(), "{} was not stopped in order", app.name);
    ensure!(old.lost_in(new).is_empty(), "{} has lost {:?}", app.name, old.lost_in(new));
    Ok(())
}

/// Checks that an app runs on its standby's node, with sound data that is no older than the cluster had reported.
fn check_failed_over(site: &Site, app: &App, standby: Standby) -> Result<()> {
    site.wait_writing(app, standby.node)?;
    let history = site.log(app).history()?;
    let (old, new) = history.last_change()?;
    let first_lost = old.lost_in(new).first();
    ensure!(first_lost.is_none_or(|it| it.time >= standby.covers), "{} lacks {first_lost:?} of {standby:?}", app.name);
    Ok(())
}

#[test]
#[ignore = "needs root, 4 nodes, sqlite"]
fn apps_keep_their_data_through_moves_and_failovers() -> Result<()> {
    let mut site = Site::start(COX, Size { servers: 1, agents: 3 }, &[Engine::Sqlite])?;
    set_zones(&site, "aaab")?;
    create_class(&site, PAIR.class, &json!({"standby": "true", "standbyInterval": INTERVAL}))?;
    site.create(&[PAIR], 2)?;
    site.create(&[DB], 3)?;
    let steps: [(&str, Step); 9] = [
        ("class", a_class_puts_one_copy_of_both_claims_into_the_other_zone),
        ("idle", an_idle_volume_causes_no_writes),
        ("move to the standby", a_move_to_the_standby_sends_only_the_rest),
        ("move", a_move_copies_before_it_stops_the_pod),
        ("annotation", an_annotation_adds_a_standby_and_a_bad_one_is_reported),
        ("failover", a_failover_needs_a_dead_node_and_keeps_its_newer_data),
        ("off", turning_the_standby_off_removes_the_copy),
        ("partition", a_partition_fails_over_without_a_second_writer),
        ("handover", |site| planned::hand_over_twice(site, &PAIR)),
    ];
    for (name, step) in steps {
        let started = now()?;
        // A panic makes the machines print their logs.
        step(&mut site).context(name).unwrap();
        println!("{name}: {:.1} s", now()? - started);
    }
    Ok(())
}

fn a_class_puts_one_copy_of_both_claims_into_the_other_zone(site: &mut Site) -> Result<()> {
    let ballast = format!("head -c {BALLAST_MIB}M /dev/urandom > ballast");
    run(Command::new("sh").args(["-c", &ballast]).current_dir(site.directory(PAIR.name)?))?;
    assert_eq!(site.wait_copied(&PAIR)?.node, 4);
    assert_eq!(site.reports(&DB)?, [Value::Null]);
    wait_for_event(site, PAIR.name, "StandbyPlaced", "m4")
}

fn an_idle_volume_causes_no_writes(site: &mut Site) -> Result<()> {
    let wait_for_rounds = |seconds: f64| {
        let time = now()? + seconds;
        site.wait_standby(&PAIR, "later rounds", |standby| standby.covers >= time)
    };
    let state = || {
        let files = site.shell(4, "find storage -printf '%p %i %s %C@\\n' | sort")?;
        let versions = "jsonpath={range .items[*]}{.metadata.name} {.metadata.resourceVersion}{'\\n'}{end}";
        let objects = site.kubectl.kubectl(&["get", "pv,pvc,events", "-o", versions])?;
        let of_pair = objects.lines().filter(|line| line.starts_with("pvc-") || line.starts_with(PAIR.name));
        anyhow::Ok(format!("{files}{}", of_pair.collect::<Vec<_>>().join("\n")))
    };
    site.log(&PAIR).set_idle(true)?;
    wait_for_rounds(2.0)?;
    let before = state()?;
    wait_for_rounds(3.0)?;
    assert_eq!(state()?, before);
    site.log(&PAIR).set_idle(false)?;
    site.wait_writing(&PAIR, 2)
}

fn a_move_to_the_standby_sends_only_the_rest(site: &mut Site) -> Result<()> {
    let received = || anyhow::Ok(site.shell(4, "awk '/eth0:/ { print $2 }' /proc/net/dev")?.trim().parse::<u64>()?);
    let (before, ballast) = (received()?, fs::read(site.directory(PAIR.name)?.join("ballast"))?);
    site.cox("volume move pair m4")?;
    let bytes = received()? - before;
    assert!(bytes < (BALLAST_MIB << 20) / 2, "m4 has received {bytes} bytes");
    assert!(fs::read(site.directory(PAIR.name)?.join("ballast"))? == ballast);
    check_moved(site, &PAIR, 4)
}

fn a_move_copies_before_it_stops_the_pod(site: &mut Site) -> Result<()> {
    let hold = site.machines.home().join("volume held");
    fs::write(&hold, "")?;
    mark(site, &DB)?;
    let mut moving = site.command("volume move db m2")?.stdout(Stdio::null()).spawn()?;
    wait_for("the hold", TIMEOUT, || Ok((!hold.exists() || moving.try_wait()?.is_some()).then_some(())))?;
    assert!(has_mark(site, &DB, 2)?, "nothing was copied before the hold");
    site.wait_writing(&DB, 3)?;
    fs::remove_file(hold.with_extension("reached"))?;
    assert!(moving.wait()?.success());
    check_moved(site, &DB, 2)?;
    wait_unmarked(site, &DB, 3)
}

fn an_annotation_adds_a_standby_and_a_bad_one_is_reported(site: &mut Site) -> Result<()> {
    for (mode, interval, bad) in [("maybe", INTERVAL, "maybe"), ("true", "48h", "48h")] {
        site.set_standby(&DB, mode, interval)?;
        wait_for_event(site, DB.name, "Warning", bad)?;
    }
    site.set_standby(&DB, "true", INTERVAL)?;
    assert_eq!(site.wait_copied(&DB)?.node, 4);
    let list = site.cox("volume list")?;
    assert!(list.lines().any(|line| line.starts_with("db ") && line.contains("m2") && line.contains("m4")), "{list}");
    Ok(())
}

fn a_failover_needs_a_dead_node_and_keeps_its_newer_data(site: &mut Site) -> Result<()> {
    let refusal = site.cox("volume failover db").expect_err("m2 is up");
    assert!(refusal.to_string().contains("m2"), "{refusal}");
    let (standby, old) = (site.standby(&DB)?, site.directory(DB.name)?);
    site.machines.unplug(2)?;
    fs::write(old.join("newer"), "only on m2")?;
    site.wait_writing(&DB, 2)?;
    site.cut_power(2)?;
    let printed = site.cox("volume failover db")?;
    assert!(printed.contains("m4") && printed.contains(" old"), "{printed}");
    check_failed_over(site, &DB, standby)?;
    wait_for_event(site, DB.name, "FailedOver", "m4")?;

    site.boot(2)?;
    let former = site.wait_former(&DB, 2)?;
    assert_eq!(fs::read_to_string(former[0].join("newer"))?, "only on m2");
    wait_for_event(site, DB.name, "FormerDataKept", "m2")?;
    let list = site.cox("volume list")?;
    assert!(list.lines().any(|line| line.contains("Replaced") && line.contains("m2")), "{list}");
    site.wait_writing(&DB, 4)?;
    assert!(!site.directory(DB.name)?.join("newer").exists());
    assert_eq!(site.log(&DB).history()?.nodes(), ["m3", "m2", "m4"]);
    Ok(())
}

fn turning_the_standby_off_removes_the_copy(site: &mut Site) -> Result<()> {
    let standby = site.wait_copied(&DB)?;
    assert!(standby.node != 4 && has_mark(site, &DB, standby.node)?);
    site.set_standby(&DB, "false", INTERVAL)?;
    (2..=3).try_for_each(|number| wait_unmarked(site, &DB, number))?;
    assert!(site.wait_former(&DB, 2)?[0].join("newer").exists() && has_mark(site, &DB, 4)?);
    Ok(())
}

fn a_partition_fails_over_without_a_second_writer(site: &mut Site) -> Result<()> {
    // The annotation overrides the class.
    set_mode(site, &PAIR, "automatic")?;
    let standby = site.wait_copied(&PAIR)?;
    site.machines.unplug(4)?;
    check_failed_over(site, &PAIR, standby)?;
    // Only the app that asked for it is fenced.
    site.wait_writing(&DB, 4)?;
    site.machines.plug(4)?;
    site.wait_former(&PAIR, 4)?;
    site.wait_writing(&PAIR, standby.node)?;
    assert_eq!(site.log(&PAIR).history()?.nodes(), ["m2", "m4", &node(standby.node)]);
    assert_eq!(site.log(&DB).history()?.nodes(), ["m3", "m2", "m4"]);
    Ok(())
}
