//! Automatic failover stops the old writer whatever `cox` does there, and stops no app without need.

use anyhow::{Result, ensure};
use serde_json::json;
use testkit::databases::{App, Engine, now};
use testkit::standby::{OUT_OF_SERVICE, Site, Size, Standby, node};
use testkit::topology;

use super::{INTERVAL, check_failed_over, create_class, has_mark, mark, set_zones, wait_unmarked};
use crate::COX;

const APP: App = App::new("app", Engine::Counter);
/// The machine on which the app starts.
const HOME: usize = 2;
const TWO_AGENTS: Size = Size { servers: 1, agents: 2 };
const THREE_AGENTS: Size = Size { servers: 1, agents: 3 };
const THREE_SERVERS: Size = Size { servers: 3, agents: 0 };
/// Longer than a lease, and than the wait before an automatic failover.
const OUTAGE_SECONDS: f64 = 30.0;

/// Runs a case on a new cluster. Its error becomes a panic, which makes the machines print their logs.
fn on_cluster(size: Size, case: impl FnOnce(&mut Site) -> Result<()>) {
    let mut site = Site::start(COX, size, &[APP.engine]).unwrap();
    case(&mut site).unwrap();
}

fn start_app(site: &Site, mode: &str) -> Result<Standby> {
    site.create(&[APP], HOME)?;
    mark(site, &APP)?;
    site.set_standby(&APP, mode, INTERVAL)?;
    site.wait_copied(&APP)
}

/// Checks that the app's first container still commits after this time.
fn check_undisturbed(site: &Site, seconds: f64) -> Result<()> {
    site.log(&APP).wait_for_commit(&node(HOME), now()? + seconds)?;
    let history = site.log(&APP).history()?;
    ensure!(history.nodes() == [node(HOME)], "the app has run on {:?}", history.nodes());
    Ok(())
}

/// Checks that the returned node keeps its data, and that the app has run once on each node.
fn check_returned(site: &Site, standby: Standby) -> Result<()> {
    site.wait_former(&APP, HOME)?;
    site.wait_copied(&APP)?;
    site.wait_writing(&APP, standby.node)?;
    assert_eq!(site.log(&APP).history()?.nodes(), [node(HOME), node(standby.node)]);
    Ok(())
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn a_partitioned_node_is_fenced_although_its_cox_is_stopped() {
    on_cluster(TWO_AGENTS, |site| {
        let standby = start_app(site, "automatic")?;
        site.stop_cox(HOME)?;
        site.machines.unplug(HOME)?;
        check_failed_over(site, &APP, standby)?;
        site.machines.plug(HOME)?;
        site.start_cox(HOME)?;
        check_returned(site, standby)
    });
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn a_partitioned_node_is_fenced_although_its_cox_is_frozen() {
    on_cluster(TWO_AGENTS, |site| {
        let standby = start_app(site, "automatic")?;
        site.signal_cox(HOME, "STOP")?;
        site.machines.unplug(HOME)?;
        check_failed_over(site, &APP, standby)?;
        // It wakes up alone, believes that the Pod is still its own, and has time to restart it.
        site.signal_cox(HOME, "CONT")?;
        site.log(&APP).wait_for_commit(&node(standby.node), now()? + OUTAGE_SECONDS / 2.0)?;
        site.machines.plug(HOME)?;
        check_returned(site, standby)
    });
}

#[test]
#[ignore = "long; needs root, 3 nodes, nft"]
fn losing_only_the_servers_stops_no_app() {
    on_cluster(TWO_AGENTS, |site| {
        start_app(site, "automatic")?;
        site.cut_power(1)?;
        check_undisturbed(site, OUTAGE_SECONDS)?;
        site.boot(1)?;
        site.wait_copied(&APP)?;

        // Now the server runs, and only the app's node cannot reach it.
        let rule = format!("type filter hook input priority -500; ip saddr {} drop", site.machines.machine(1).ip);
        site.shell(HOME, &format!("nft 'table ip test {{ chain in {{ {rule}; }}; }}'"))?;
        check_undisturbed(site, 2.5 * OUTAGE_SECONDS)?;
        site.shell(HOME, "nft delete table ip test")?;
        site.wait_schedulable(HOME)?;
        site.wait_copied(&APP)?;
        check_undisturbed(site, 0.0)
    });
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn a_lease_that_cannot_be_written_stops_the_app_only_when_its_node_is_cut_off() {
    on_cluster(TWO_AGENTS, |site| {
        let standby = start_app(site, "automatic")?;
        // No file can replace a directory. A renewal may create its file again before that is there.
        let block = "for _ in 1 2 3; do rm -rf $name; ! mkdir $name || break; done";
        site.shell(HOME, &format!("cd /run/cox/leases/*/*-*; for name in server standby; do {block}; done"))?;
        check_undisturbed(site, OUTAGE_SECONDS)?;
        site.machines.unplug(HOME)?;
        check_failed_over(site, &APP, standby)
    });
}

#[test]
#[ignore = "long; needs root, 4 nodes"]
fn losing_only_the_standby_stops_no_app_and_the_copy_is_rebuilt() {
    on_cluster(THREE_AGENTS, |site| {
        let lost = start_app(site, "automatic")?.node;
        site.cut_power(lost)?;
        check_undisturbed(site, OUTAGE_SECONDS)?;
        let standby = site.wait_standby(&APP, "another copy", |standby| standby.node != lost)?;
        site.boot(lost)?;
        wait_unmarked(site, &APP, lost)?;
        check_undisturbed(site, 0.0)?;
        site.cut_power(HOME)?;
        check_failed_over(site, &APP, standby)
    });
}

#[test]
#[ignore = "long; needs root, 4 nodes"]
fn a_cordoned_standby_is_rebuilt() {
    on_cluster(THREE_AGENTS, |site| {
        let cordoned = start_app(site, "automatic")?.node;
        site.cox(&format!("cordon m{cordoned}"))?;
        let standby = site.wait_standby(&APP, "another copy", |standby| standby.node != cordoned)?;
        assert!(has_mark(site, &APP, standby.node)?);
        wait_unmarked(site, &APP, cordoned)?;
        check_undisturbed(site, OUTAGE_SECONDS)
    });
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn a_manual_standby_waits_for_the_out_of_service_taint() {
    on_cluster(TWO_AGENTS, |site| {
        let standby = start_app(site, "true")?;
        site.machines.unplug(HOME)?;
        site.wait_down(HOME)?;
        check_undisturbed(site, OUTAGE_SECONDS)?;
        assert_eq!(site.home_of(&APP)?, HOME);
        site.cut_power(HOME)?;
        site.cox(&format!("taint node m{HOME} {OUT_OF_SERVICE}"))?;
        check_failed_over(site, &APP, standby)?;
        site.cox(&format!("taint node m{HOME} {OUT_OF_SERVICE}-"))?;
        site.boot(HOME)?;
        check_returned(site, standby)
    });
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn restarting_cox_on_each_node_stops_no_app() {
    on_cluster(TWO_AGENTS, |site| {
        start_app(site, "automatic")?;
        for number in 1..=3 {
            site.stop_cox(number)?;
            check_undisturbed(site, if number == HOME { OUTAGE_SECONDS } else { 0.0 })?;
            site.start_cox(number)?;
            site.wait_copied(&APP)?;
        }
        check_undisturbed(site, OUTAGE_SECONDS)?;
        // The fence works as before.
        let standby = site.wait_copied(&APP)?;
        site.machines.unplug(HOME)?;
        check_failed_over(site, &APP, standby)?;
        site.machines.plug(HOME)?;
        check_returned(site, standby)
    });
}

/// The first server leads, and is the only one in its zone.
fn start_with_standby_on_leader(site: &mut Site) -> Result<Standby> {
    site.use_server(3)?;
    set_zones(site, "baa")?;
    let standby = start_app(site, "automatic")?;
    assert_eq!((standby.node, leader(site)?), (1, Some(1)));
    Ok(standby)
}

fn leader(site: &Site) -> Result<Option<usize>> {
    Ok(topology::holder(&site.kubectl.get(&["lease", "kube-controller-manager", "-n", "kube-system"])?))
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn an_app_fails_over_to_the_leader_and_away_from_it() {
    on_cluster(THREE_SERVERS, |site| {
        let standby = start_with_standby_on_leader(site)?;
        site.machines.unplug(HOME)?;
        check_failed_over(site, &APP, standby)?;
        site.machines.plug(HOME)?;
        check_returned(site, standby)?;

        site.wait_schedulable(HOME)?;
        let standby = site.wait_copied(&APP)?;
        assert_eq!(leader(site)?, Some(1));
        site.machines.unplug(1)?;
        check_failed_over(site, &APP, standby)?;
        site.machines.plug(1)?;
        site.wait_former(&APP, 1)?;
        site.wait_writing(&APP, standby.node)?;
        assert_eq!(site.log(&APP).history()?.nodes(), ["m2", "m1", &node(standby.node)]);
        Ok(())
    });
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn losing_the_leader_that_has_the_standby_stops_no_app() {
    on_cluster(THREE_SERVERS, |site| {
        start_with_standby_on_leader(site)?;
        site.cut_power(1)?;
        check_undisturbed(site, OUTAGE_SECONDS)?;
        site.wait_standby(&APP, "a copy on m3", |standby| standby.node == 3)?;
        check_undisturbed(site, 0.0)
    });
}

#[test]
#[ignore = "long; needs root, 3 nodes, e2fsprogs"]
fn an_enforced_size_holds_after_a_failover() {
    on_cluster(TWO_AGENTS, |site| {
        let app = App { class: "capped", request: "20Mi", ..APP };
        let parameters = json!({"enforceSize": "true", "standby": "automatic", "standbyInterval": INTERVAL});
        create_class(site, app.class, &parameters)?;
        site.create(&[app], HOME)?;
        let standby = site.wait_copied(&app)?;
        site.cut_power(HOME)?;
        check_failed_over(site, &app, standby)?;
        site.boot(HOME)?;
        check_returned(site, standby)?;
        site.log(&app).set_idle(true)?;
        let fill = ["exec", &app.pod(), "--", "dd", "if=/dev/zero", "of=/data/large", "bs=1M", "count=40"];
        let refusal = site.kubectl.kubectl_fails(&fill)?;
        assert!(refusal.contains("No space left"), "{refusal}");
        Ok(())
    });
}
