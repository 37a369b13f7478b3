//! The leader is killed in each step of a run, and a cluster is restored without its images.

use std::path::PathBuf;

use serde_json::Value;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{images, wait_for};

use super::{SHOP, Site, assert_has, hook};

/// Makes the leader stop when it next starts `step`.
pub(super) fn hold(site: &Site, step: &str) {
    std::fs::write(site.file(&format!("holds/{step}")), "").unwrap();
}

pub(super) fn wait_held(site: &Site, step: &str) {
    let reached = PathBuf::from(site.file(&format!("holds/{step}.reached")));
    let waited = wait_for(&format!("the step {step}"), 3 * TIMEOUT, || Ok(reached.exists().then_some(())));
    assert!(waited.is_ok(), "{waited:?}\n{}", site.report());
}

/// Waits until the leader has stopped at `step`, kills its process, and returns its number.
fn kill_at(site: &mut Site, step: &str) -> usize {
    wait_held(site, step);
    kill_leader(site)
}

/// Kills the process of the server that runs the Apps, and returns its number.
pub(super) fn kill_leader(site: &mut Site) -> usize {
    let is_held = |lease: &Value| lease["spec"]["holderIdentity"].as_str().is_some_and(|holder| !holder.is_empty());
    let lease = site.kubectl().wait(&["lease", "cox-apps", "-n", "kube-system"], "a holder", is_held).unwrap();
    let number = lease["spec"]["holderIdentity"].as_str().unwrap()[1..2].parse().unwrap();
    let machine = site.machines.machine(number);
    let script = "kill -9 $(cat $0/cox.pid) && flock $0/cox.lock true";
    run(machine.command("sh").unwrap().args(["-c", script]).arg(machine.data())).unwrap();
    site.server = number % 3 + 1;
    number
}

#[test]
#[ignore = "long; needs root, 3 nodes, git, openssl, python3"]
fn a_run_survives_the_leaders_death_in_each_step() {
    let mut site = Site::with_nodes(3, &images::shell().unwrap());
    // The leader must die with the only copy of its image, as it does if no other node has fetched that yet.
    site.cox(&["label", "nodes", "--all", "coxswain/image-copies=false"]);
    site.repository.push("Open the shop", &SHOP).unwrap();
    site.create(&[]);

    // The first server to die stays down. It alone has built the new image, so the next leader must start over.
    hold(&site, "pre-hooks");
    let hooks = format!("{}---\n{}", hook("PreSync", "true"), hook("PostSync", "true"));
    let commit = site.push(&[("index.html", "version 2"), ("k8s/hooks.yaml", &hooks)]);
    wait_held(&site, "pre-hooks");
    site.wait_status("the step to be stored", |status| {
        status["conditions"][1]["message"].as_str().is_some_and(|message| message.ends_with("pre-hooks"))
    });
    let steps = ["fetch", "test", "build", "render", "apply", "rollout", "post-hooks", "verify"];
    steps.iter().for_each(|step| hold(&site, step));
    let killed = kill_at(&mut site, "pre-hooks");
    site.wait_status("another server to repeat the run", |status| status["runs"][0]["number"] == 3);
    site.start(killed, &["server"]);

    // Which server goes on depends on whether the killed one is back before its Lease expires.
    for step in steps {
        let killed = kill_at(&mut site, step);
        site.start(killed, &["server"]);
        if matches!(step, "fetch" | "test" | "build" | "render") {
            site.wait_response("version 1");
        }
    }
    site.wait_run(&commit, "Live");
    site.wait_response("version 2");
    assert_has(&site.cox(&["app", "logs", "shop", "--run", "2"]), &["resumes on m", "no node has the images"]);

    hold(&site, "rollback");
    site.repository.git(&["rm", "k8s/hooks.yaml"]).unwrap();
    let bad = site.push(&[("start", "exit 1")]);
    let killed = kill_at(&mut site, "rollback");
    site.start(killed, &["server"]);
    assert_eq!(site.wait_run(&bad, "RolledBack")["lastAppliedRevision"], commit);
    site.wait_response("version 2");
}

#[test]
#[ignore = "long; needs root, 1 node, git, openssl, python3"]
fn a_restored_cluster_rebuilds_the_live_commit() {
    let (mut site, base) = (Site::new(2), images::shell().unwrap());
    site.start(1, &["server"]);
    site.load(1, &base);
    let live = site.repository.push("Open the shop", &SHOP).unwrap();
    site.create(&[]);
    let bad = site.push(&[("index.html", "untested")]);
    site.wait_run(&bad, "Failed");
    site.cox(&["backup", "save", &site.file("backup"), "--no-images", "--no-encrypt"]);

    site.machines.cut_power(1);
    site.server = 2;
    site.cox(&["backup", "restore", &site.file("backup")]);
    site.load(2, &base);
    site.start(2, &["server"]);
    let status = site.wait_run(&live, "Live");
    assert_eq!([&status["runs"][0]["trigger"], &status["lastAttemptedRevision"]], ["Rebuild", &bad]);
    site.wait_response("version 1");
}
