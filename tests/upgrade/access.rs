//! Opens the revocations, CA rotations, Compose App and lab that commit da463a33 wrote.
//!
//! `cargo xtask upgrade record-access --from da463a33` made the archive, and its source lists the contents. The users'
//! certificates last ten years, as do the CAs of all archives. A server renews its own when it starts.

use serde_json::{Value, json};
use testkit::Kubectl;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::stored::{COMPOSE_OBJECTS, Disk, LAB};

use crate::{unpacked, wait_for_output};

const ARCHIVE: &str = "da463a33-access";
/// Only authenticated users may make this request.
const REQUEST: [&str; 3] = ["get", "--raw", "/api"];
const REVOKED: &str = "the client certificate was revoked";

pub fn start(disk: &Disk) {
    disk.provide_busybox().unwrap();
    disk.sh("cox server --detach").unwrap();
}

fn user(disk: &Disk, file: &str) -> Kubectl {
    Kubectl { kubeconfig: disk.path().join("users").join(file), ..disk.kubectl().unwrap() }
}

/// The client also verifies the server, with the CA that its kubeconfig has.
#[track_caller]
fn assert_accepted(disk: &Disk, file: &str) {
    user(disk, file).kubectl(&REQUEST).map_err(|error| error.context(file.to_owned())).unwrap();
}

#[track_caller]
fn assert_refused(disk: &Disk, file: &str, reason: &str) {
    // Otherwise a client with a dropped CA would give up before the server could refuse it.
    let words = [&REQUEST[..], &["--insecure-skip-tls-verify"]].concat();
    let error = user(disk, file).kubectl_fails(&words).unwrap();
    assert!(error.contains(reason), "{file}: {error}");
}

/// The first rotation and the revocations after it are in force.
fn check_users(disk: &Disk) {
    assert_refused(disk, "first-ca", "You must be logged in");
    assert_accepted(disk, "valid");
    assert_refused(disk, "revoked-certificate", REVOKED);
    assert_refused(disk, "revoked-user", REVOKED);
    assert_accepted(disk, "reissued");

    let listed: Value = serde_json::from_str(&disk.cox(&["access", "list", "-o", "json"]).unwrap()).unwrap();
    for name in ["jane", "joe"] {
        let own = listed["certificates"].as_array().unwrap().iter().filter(|it| it["user"] == name);
        let mut revoked: Vec<bool> = own.map(|it| it["revoked"] == true).collect();
        revoked.sort_unstable();
        assert_eq!(revoked, [false, true], "{name}: {listed}");
    }
}

/// Deploys the stored Compose App again. Returns the output of [`COMPOSE_OBJECTS`] before and after that.
pub fn redeploy_compose_app(disk: &Disk) -> [String; 2] {
    let state = "cox exec deploy/web -- /programs/busybox sh -c 'echo $RELEASE; /programs/busybox cat /data/note'";
    wait_for_output(disk, state, "second\nfrom the volume\n");

    // Only a run converts the Compose file again, so the same files come back as a new commit.
    let server = disk.git_server().unwrap();
    let files = [("compose.yaml", include_str!("compose.yaml")), (".env", "RELEASE=second\n")];
    let commit = server.repository("public").unwrap().push("again", &files).unwrap();
    wait_for_output(disk, "cox app retry notes --wait; cox app status notes", &commit[..7]);
    let recorded = disk.sh("cat objects").unwrap();
    assert!(recorded.contains("PersistentVolumeClaim notes-data "), "{recorded}");
    wait_for_output(disk, state, "second\nfrom the volume\n");
    let current = disk.sh(COMPOSE_OBJECTS).unwrap();

    // The new repository lacks that commit, so only the stored release has its objects.
    disk.sh("cox app rollback notes $(cat first-commit)").unwrap();
    wait_for_output(disk, state, "first\nfrom the volume\n");
    [recorded, current]
}

#[test]
#[ignore = "needs root, 1 node, docker-compose, git, openssl, python3"]
fn revocations_a_rotated_ca_and_a_compose_app_open() {
    let disk = unpacked(ARCHIVE);
    start(&disk);
    check_users(&disk);
    let resumed = disk.sh("cox certificates rotate-ca --resume 2>&1").unwrap();
    assert!(resumed.contains("No CA rotation is in progress"), "{resumed}");

    // The migration replaces only the Pod, and adds a NetworkPolicy.
    let [recorded, current] = redeploy_compose_app(&disk);
    let mut kept = recorded.lines().filter(|line| !line.starts_with("Pod "));
    assert!(kept.all(|line| current.contains(line)) && current.contains("NetworkPolicy "), "{recorded}\n{current}");
}

#[test]
#[ignore = "needs root, 1 node"]
fn an_unfinished_ca_rotation_resumes() {
    let disk = unpacked(ARCHIVE);
    disk.sh("rm -r data; mv rotating data").unwrap();
    start(&disk);
    wait_for_output(&disk, "cox status 2>&1 || true", "the CA rotation has not finished (phase 2 of 3");
    check_users(&disk);
    assert_accepted(&disk, "third-ca");

    disk.sh("cox certificates rotate-ca --resume --yes").unwrap();
    assert_accepted(&disk, "third-ca");
    assert_refused(&disk, "valid", "You must be logged in");
}

#[test]
#[ignore = "needs root, 1 node"]
fn a_lab_starts_and_is_removed_with_its_context() {
    let disk = unpacked(ARCHIVE);
    let listed: Value = serde_json::from_str(&disk.cox(&["lab", "list", "-o", "json"]).unwrap()).unwrap();
    let lab = &listed["labs"][0];
    let nodes = lab["nodes"].as_array().unwrap().iter();
    let nodes: Value = nodes.map(|it| json!([it["name"], it["role"], it["state"], it["address"]])).collect();
    let expected =
        json!([["server-1", "server", "stopped", "10.207.0.11"], ["agent-1", "agent", "stopped", "10.207.0.12"]]);
    assert_eq!(nodes, expected);
    assert_eq!(lab["network"], "connected");

    // The certificates of the agent and of the lab's context expire after a year, so neither is used.
    disk.sh(&format!("export COX_READY_TIMEOUT={}s; cox lab start --name {LAB} server-1", TIMEOUT.as_secs())).unwrap();
    let note = format!("cd /; cox lab shell --name {LAB} -- cox get configmap note -o jsonpath={{.data.text}}");
    assert_eq!(disk.sh(&note).unwrap(), "from-the-lab");

    // The lab has recorded that it created this file.
    let kubeconfig = disk.path().join("lab.kubeconfig");
    assert!(kubeconfig.exists());
    disk.cox(&["lab", "down", "--name", LAB]).unwrap();
    assert!(!kubeconfig.exists() && !disk.path().join("data/labs").join(LAB).exists());
}
