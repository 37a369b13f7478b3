//! `cox cluster reboot` under databases that write all the time.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use testkit::databases::{self, App, Engine, Log, now};
use testkit::hosts::{API_ADDRESS, Hosts};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::wait_for;

use crate::support::{COX, addresses, succeeds};

/// With the node on which each starts.
const WITH_STANDBY: [(App, &str); 3] = [
    (App::new("postgres", Engine::Postgres), "m4"),
    (App::new("mariadb", Engine::MariaDb), "m1"),
    (App::new("sqlite", Engine::Sqlite), "m2"),
];
const WITHOUT_STANDBY: (App, &str) = (App::new("waiting", Engine::Counter), "m3");

#[test]
#[ignore = "long; needs root, 4 nodes, openssl, ssh, sshd, sudo, postgres, mariadb, sqlite"]
fn a_reboot_hands_databases_over_and_loses_no_row() -> Result<()> {
    let hosts = &Hosts::new(COX, 4)?;
    let (servers, agent) = (addresses(&[1, 2, 3]), addresses(&[4]));
    succeeds(hosts, &format!("create --server {servers} --agent {agent} --api-address {API_ADDRESS}"));
    let logs = &hosts.shared().join("commits");
    deploy(hosts, logs)?;
    wait_for("the standbys", TIMEOUT, || require_standbys(hosts).map(Some))?;
    let earlier_problems = problems(hosts)?;

    let preview = succeeds(hosts, "reboot --dry-run");
    assert!(preview.contains("default/waiting will be down while the node is cordoned"), "{preview}");
    assert_eq!(preview.matches("will be down while").count(), 1, "{preview}");
    assert!(succeeds(hosts, "reboot").contains("the reboot is complete"));

    let (kubectl, ended) = (hosts.kubectl()?, now()?);
    for (app, first_node) in WITH_STANDBY.into_iter().chain([WITHOUT_STANDBY]) {
        kubectl.wait_ready(&app.pod())?;
        let (pod, log) = (kubectl.get(&["pod", &app.pod()])?, Log(logs.join(app.name)));
        log.wait_for_commit(pod["spec"]["nodeName"].as_str().context("the Pod has no node")?, ended)?;
        let history = log.history()?;
        for [old, new] in history.0.array_windows() {
            let stopped = old.stopped.with_context(|| format!("{} was killed on {}", app.name, old.node))?;
            let (pause, outage) =
                (new.started - stopped, new.commits[0].time - old.commits[old.commits.len() - 1].time);
            eprintln!(
                "{}, {} to {}: {pause:.2} s from stop to start, {outage:.2} s without a commit",
                app.name, old.node, new.node
            );
            assert_eq!(old.lost_in(new).len(), 0, "{} has lost commits of {}", app.name, old.node);
        }
        let nodes = history.nodes();
        if app.name == WITHOUT_STANDBY.0.name {
            assert_eq!(nodes, [first_node; 2]);
        } else {
            assert!(nodes.len() > 1 && nodes.array_windows().all(|[old, new]| old != new), "{}: {nodes:?}", app.name);
        }
    }

    wait_for("the reboot to leave nothing behind", TIMEOUT, || {
        require_standbys(hosts)?;
        let (left, listed) = (&problems(hosts)? - &earlier_problems, json(hosts, "volume list -A")?);
        ensure!(left.is_empty(), "there are new problems: {left:?}");
        ensure!(listed["unused"][0].is_null(), "there is unused data: {}", listed["unused"]);
        Ok(Some(()))
    })
}

/// Returns when each app commits.
fn deploy(hosts: &Hosts, logs: &Path) -> Result<()> {
    let (kubectl, archive) = (hosts.kubectl()?, hosts.shared().join("databases.tar"));
    databases::image(&WITH_STANDBY.map(|(app, _)| app.engine))?.write(&archive)?;
    for number in 1..=4 {
        hosts.sh(number, &format!("cox image load {}", archive.display()))?;
    }
    fs::create_dir(logs)?;
    fs::set_permissions(logs, fs::Permissions::from_mode(0o777))?;
    for (app, node) in WITH_STANDBY.into_iter().chain([WITHOUT_STANDBY]) {
        kubectl.apply(&app.objects(node, logs).to_string())?;
        Log(logs.join(app.name)).wait_for_commit(node, 0.0)?;
    }
    for claim in WITH_STANDBY.iter().flat_map(|(app, _)| app.claims()) {
        kubectl.kubectl(&["annotate", "pvc", &claim, "coxswain/standby=automatic"])?;
    }
    Ok(())
}

fn json(hosts: &Hosts, command: &str) -> Result<Value> {
    serde_json::from_str(&hosts.sh(1, &format!("cox {command} -o json"))?)
        .with_context(|| format!("parse cox {command}"))
}

/// Fails unless each claim that asks for a standby has one to which the cluster would fail over.
fn require_standbys(hosts: &Hosts) -> Result<()> {
    let listed = json(hosts, "volume list")?;
    let armed = listed["claims"].as_array().into_iter().flatten().filter(|claim| claim["standby"]["automatic"] == true);
    let expected: usize = WITH_STANDBY.iter().map(|(app, _)| app.claims().len()).sum();
    ensure!(armed.count() == expected, "the claims are {listed}");
    Ok(())
}

/// The problems of `cox status` without their digits, because ages and sizes change.
fn problems(hosts: &Hosts) -> Result<BTreeSet<String>> {
    let status = json(hosts, "status")?;
    let listed = status["problems"].as_array().with_context(|| format!("cox status returns {status}"))?;
    Ok(listed.iter().map(|problem| problem["message"].to_string().replace(char::is_numeric, "")).collect())
}
