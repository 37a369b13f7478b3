//! Scheduled backups: the default, counting across restarts, failures and retention.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};
use testkit::kubectl::PATIENCE;
use testkit::{Cluster, wait_for};

use crate::{COX, entries, fails, succeeds, text};

/// Waits until the server's record of its backups satisfies a condition, and returns it.
pub fn wait_record(cluster: &Cluster, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    let read = || Ok(serde_json::from_slice(&fs::read(cluster.dir.join("run/backups-scheduled.json"))?)?);
    wait_for(what, PATIENCE, || read().map(|record| Some(record).filter(&holds))).unwrap()
}

/// The cluster has had a backup. Afterwards it has a claim that needs none.
fn claims_without_a_copy_are_named(cluster: &Cluster) {
    let on_server = |expected: &[&str]| succeeds(&mut cluster.cox(&["status"]), expected);
    let kubeconfig = text(&cluster.dir.join("kubeconfig"));
    let remote = |flags: &[&str]| cluster.verb(&[&["status", "--kubeconfig", &kubeconfig], flags].concat());
    let everywhere = |expected: &[&str]| [on_server(expected), succeeds(&mut remote(&[]), expected)];
    let add_claim = |name: &str| {
        let metadata = json!({"name": name, "annotations": {"volume.kubernetes.io/selected-node": "node-1"}});
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec});
        cluster.feed(&["create", "-f", "-"], &claim.to_string()).unwrap();
        let claim = cluster.wait(&["pvc", name], "a volume", |claim| claim["status"]["phase"] == "Bound").unwrap();
        // A Pod would have the kubelet create it.
        fs::create_dir_all(cluster.dir.join("storage").join(claim["spec"]["volumeName"].as_str().unwrap())).unwrap();
    };
    let file = text(&cluster.home().join("manual"));
    let save = |flags: &[&str]| cluster.cox(&[&["backup", "save", &file], flags].concat());

    add_claim("db");
    succeeds(&mut save(&[]), &[]);
    everywhere(&["claims    0 of 1 copied", "problems: no backup has a copy of claim default/db; hint:"]);
    let report: Value = serde_json::from_slice(&remote(&["-o", "json"]).output().unwrap().stdout).unwrap();
    assert_eq!(report["claims"], json!([{"name": "default/db", "state": "leftOut", "lastCopy": null}]));
    let limited = cluster.kubectl(&["config", "view", "--raw", "-o", "json"]).unwrap();
    let mut limited: Value = serde_json::from_str(&limited).unwrap();
    limited["users"][0]["user"]["as"] = json!("guest");
    let path = text(&cluster.home().join("guest"));
    fs::write(&path, limited.to_string()).unwrap();
    let skipped = "skipped   you may not list the PersistentVolumes";
    succeeds(&mut cluster.verb(&["status", "--kubeconfig", &path]), &[skipped]);

    fails(&mut save(&["--volumes", "default/db", "--volumes", "default/typo"]), "incomplete");
    everywhere(&["on node-1 is incomplete: ", "default/typo: it does not exist"]);
    succeeds(&mut save(&["--all-volumes"]), &[]);
    everywhere(&["claims    1 of 1 copied", "problems: none"]);
    cluster.kubectl(&["annotate", "pvc", "db", "coxswain/needs-backup=false"]).unwrap();
    assert!(!on_server(&["problems: none"]).contains("claims "));
}

#[test]
#[ignore = "needs root, 1 node"]
fn backups_are_counted_across_restarts_and_failures_are_shown() {
    let cluster = Cluster::up(COX, &[]).unwrap();
    let status = |expected: &[&str]| succeeds(&mut cluster.cox(&["status"]), expected);
    let mut record = wait_record(&cluster, "the first start to be recorded", |_| true);
    status(&["backup    none yet, next in 1"]);
    succeeds(&mut cluster.cox(&["down"]), &[]);

    // The first start was long ago, and no run since has lasted 12 hours.
    record["since"] = json!("2020-01-01T00:00:00Z");
    fs::write(cluster.dir.join("run/backups-scheduled.json"), record.to_string()).unwrap();
    cluster.start().unwrap();
    let record = wait_record(&cluster, "the overdue backup", |record| record["last"].is_object());
    let first = record["last"]["location"].as_str().unwrap();
    status(&[&format!(" ago ({first}), next in 1"), "problems: none"]);
    succeeds(&mut cluster.cox(&["backup", "list"]), &[first]);
    succeeds(Command::new(COX).args(["backup", "verify", first]), &["valid", "on node-1"]);
    claims_without_a_copy_are_named(&cluster);
    succeeds(&mut cluster.cox(&["down"]), &[]);

    // A file is in the way of the new destination.
    let destination = cluster.home().join("elsewhere");
    fs::write(&destination, "").unwrap();
    fails(&mut cluster.cox(&["up", "--backup-to", "s3://bucket"]), "--backup-key-file");
    let mut start = cluster.cox(&["up", "--detach", "--backup-schedule", "@every 1s", "--backup-retention", "2"]);
    succeeds(start.args(["--backup-to", &text(&destination)]), &[]);
    wait_record(&cluster, "a failure", |record| record["failure"].is_string());
    status(&[&format!("problems: scheduled backups are failing: create {}", destination.display())]);
    fs::remove_file(&destination).unwrap();
    let record = wait_record(&cluster, "the retry", |record| record["failure"].is_null());
    status(&["problems: none"]);
    let oldest = std::path::Path::new(record["last"]["location"].as_str().unwrap());
    let manual = succeeds(&mut cluster.cox(&["backup", "save", &text(&destination)]), &["/manual-node-1-"]);
    wait_for("the oldest backup to be removed", PATIENCE, || Ok((!oldest.exists()).then_some(()))).unwrap();

    succeeds(&mut cluster.cox(&["reset", "--yes"]), &["kept its backups"]);
    assert_eq!(entries(&cluster.dir.join("backups")), [std::path::Path::new(first)]);
    assert!(entries(&destination).iter().any(|path| manual.contains(&text(path))), "retention spares manual backups");
}
