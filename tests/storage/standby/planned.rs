//! Planned work hands an app over to its standby, and the cluster fails over only when that helps.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use testkit::databases::{App, Engine, now};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::standby::{Site, Size, node};
use testkit::wait_for;

use super::{INTERVAL, check_failed_over, check_moved, wait_for_event};
use crate::COX;

const APP: App = App::new("app", Engine::Counter);
const TWO_AGENTS: Size = Size { servers: 1, agents: 2 };

/// The paths of the app's data that was set aside, by `cox volume list`, and the former data that its volumes record.
fn left_over(site: &Site, app: &App) -> Result<(Vec<String>, Vec<Value>)> {
    let (list, claim) = (site.cox("volume list")?, format!("default/{}", app.name));
    let paths = list.lines().filter(|line| line.starts_with(&claim)).filter_map(|line| line.split(' ').next_back());
    let former = site.reports(app)?.iter().map(|it| it["state"]["former"].clone()).collect();
    Ok((paths.map(str::to_owned).collect(), former))
}

/// With the longest interval, only a handover can bring the last commits.
pub(super) fn hand_over_twice(site: &mut Site, app: &App) -> Result<()> {
    site.set_standby(app, "automatic", "1h")?;
    let is_slow = || Ok(site.reports(app)?.iter().all(|it| it["intervalSeconds"] == 3600).then_some(()));
    wait_for("the new interval", TIMEOUT, is_slow)?;
    let (home, standby) = (site.home_of(app)?, site.wait_standby(app, "a copy", |_| true)?);
    // Of earlier failovers.
    let earlier = left_over(site, app)?;
    let check_handed_over = |site: &Site, number: usize, cause: &str| {
        check_moved(site, app, number)?;
        let history = site.log(app).history()?;
        let (old, new) = history.last_change()?;
        println!("{cause}: {} was stopped for {:.2} s", app.name, new.started - old.stopped.unwrap_or_default());
        wait_for("no new data to be left", TIMEOUT, || {
            let left = left_over(site, app)?;
            ensure!(left == earlier, "{left:?} instead of {earlier:?}");
            Ok(Some(()))
        })
    };
    let selector = format!("--pod-selector=app={}", app.name);
    site.kubectl.kubectl(&["drain", &node(home), "--ignore-daemonsets", &selector])?;
    check_handed_over(site, standby.node, "kubectl drain")?;
    site.cox(&format!("uncordon {}", node(home)))?;

    let next = site.wait_standby(app, "a new copy", |it| it.node != standby.node)?;
    run(&mut site.machines.cox(standby.node, &["down", "--pods"])?)?;
    site.cut_power(standby.node)?;
    site.wait_writing(app, next.node)?;
    site.boot(standby.node)?;
    check_handed_over(site, next.node, "shutdown")
}

/// Runs a case on a new cluster. Its error becomes a panic, which makes the machines print their logs.
fn on(mut site: Site, case: impl FnOnce(&mut Site) -> Result<()>) {
    case(&mut site).unwrap();
}

fn patch_template(site: &Site, spec: &Value) -> Result<()> {
    let patch = json!({"spec": {"template": {"spec": spec}}}).to_string();
    let pod = site.kubectl.wait_ready(&APP.pod())?;
    site.kubectl.kubectl(&["patch", "statefulset", APP.name, "--type=merge", "-p", &patch])?;
    site.kubectl.wait(&["pod", &APP.pod()], "a new Pod", |it| it["metadata"]["uid"] != pod["metadata"]["uid"])?;
    site.kubectl.wait_ready(&APP.pod()).map(drop)
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn an_app_that_writes_on_without_cox_is_not_rolled_back() {
    on(Site::start(COX, TWO_AGENTS, &[APP.engine]).unwrap(), |site| {
        site.create(&[APP], 2)?;
        let tolerate = |key| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1});
        let keys = ["node.kubernetes.io/unreachable", "node.kubernetes.io/not-ready"];
        patch_template(site, &json!({"tolerations": keys.map(tolerate)}))?;
        site.set_standby(&APP, "automatic", INTERVAL)?;
        site.wait_copied(&APP)?;
        site.stop_cox(2)?;
        site.wait_down(2)?;
        site.kubectl
            .wait(&["pod", &APP.pod()], "its eviction", |it| it["metadata"]["deletionTimestamp"].is_string())?;
        // Longer than a failover takes.
        site.log(&APP).wait_for_commit(&node(2), now()? + 30.0)?;
        site.start_cox(2)?;
        wait_for("the next run", TIMEOUT, || Ok((site.log(&APP).history()?.0.len() == 3).then_some(())))?;
        check_moved(site, &APP, 2)
    });
}

#[test]
#[ignore = "long; needs root, 3 nodes, e2fsprogs"]
fn an_app_fails_over_from_a_dead_disk() {
    on(Site::start_with_disks(COX, TWO_AGENTS, &[APP.engine]).unwrap(), |site| {
        let manual = App::new("manual", Engine::Counter);
        site.create(&[APP, manual], 2)?;
        site.set_standby(&APP, "automatic", INTERVAL)?;
        site.set_standby(&manual, "true", INTERVAL)?;
        let standbys = [site.wait_copied(&APP)?, site.wait_copied(&manual)?];
        site.kill_disk(2)?;
        check_failed_over(site, &APP, standbys[0])?;
        let refusal = site.cox("volume move manual m3").expect_err("m2 cannot send it");
        assert!(refusal.to_string().contains("cox volume failover manual"), "{refusal}");
        site.cox("volume failover manual")?;
        check_failed_over(site, &manual, standbys[1])
    });
}

#[test]
#[ignore = "long; needs root, 4 nodes"]
fn a_copy_and_a_failover_avoid_the_nodes_that_an_anti_affinity_forbids() {
    on(Site::start(COX, Size { servers: 1, agents: 3 }, &[APP.engine]).unwrap(), |site| {
        let [first, second] = ["first", "second"].map(|name| App::new(name, Engine::Counter));
        site.create(&[APP], 2)?;
        let selector = json!({"matchExpressions": [{"key": "app", "operator": "In", "values": ["first", "second"]}]});
        let term = json!({"labelSelector": selector, "topologyKey": "kubernetes.io/hostname"});
        let affinity = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
        patch_template(site, &json!({"affinity": affinity}))?;
        site.set_standby(&APP, "automatic", INTERVAL)?;
        let taken = site.wait_copied(&APP)?.node;
        site.create(&[first], taken)?;
        let last = site.wait_standby(&APP, "a copy on the free node", |it| it.node != taken)?.node;

        // The controller has no time to notice this one.
        site.create(&[second], last)?;
        site.cut_power(2)?;
        wait_for_event(site, APP.name, "StandbyFailed", "anti-affinity")?;
        let refusal = site.cox("volume failover app").expect_err("no node fits");
        assert!(refusal.to_string().contains("cannot run the Pod"), "{refusal}");
        site.boot(2)?;
        site.wait_writing(&APP, 2)
    });
}
