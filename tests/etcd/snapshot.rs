//! What `etcdctl snapshot save` gets of `cox store` is a file of etcd's: its tools find it whole, and an etcd that is
//! restored from it has the same keys, versions and history.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::etcdctl::Side;
use crate::service::{COX, cox_store, etcdctl, real_etcd};

/// Runs one of etcdctl's commands that ask no server; returns what it printed.
fn tool(words: &[&str], file: &Path) -> String {
    let mut command = etcdctl("127.0.0.1:1");
    let output = command.args(words).arg(file).output().unwrap();
    assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Starts etcd on what was restored beside the data directory's place.
fn restored_etcd(dir: &Path, port: u16) -> Command {
    real_etcd(&dir.with_file_name("restored"), port)
}

#[test]
#[ignore = "needs etcd"]
fn etcd_goes_on_from_a_snapshot_of_ours() {
    let dir = tempfile::tempdir().unwrap();
    let (file, restored) = (dir.path().join("saved"), dir.path().join("restored"));
    let ours = Side::start(cox_store, dir.path(), "cox");
    // Long enough that the tree of pages has three levels.
    for part in 0..4 {
        let puts: String = (0..100).map(|key| format!("put k/{part}/{key} {}\n", "x".repeat(1500))).collect();
        assert!(ours.ask(&["txn"], &format!("\n{puts}\n\n")).starts_with("SUCCESS"));
    }
    ours.ask(&["put", "large"], &"y".repeat(1_000_000));
    ours.ask(&["put", "k/0/0", "changed"], "");
    ours.ask(&["del", "k/1/", "--prefix"], "");
    ours.ask(&["compact", "6"], "");
    ours.ask(&["del", "k/0/1"], "");
    ours.ask(&["lease", "grant", "600"], "");

    assert!(ours.ask(&["snapshot", "save", file.to_str().unwrap()], "").contains("(exit Some(0))"));
    let status: Value = serde_json::from_str(&tool(&["snapshot", "status", "-w", "json"], &file)).unwrap();
    assert_eq!(status["revision"], 9, "{status}");
    tool(&["snapshot", "restore", "--data-dir", restored.to_str().unwrap()], &file);

    let theirs = Side::start(restored_etcd, dir.path(), "etcd");
    for words in [
        &["get", "--prefix", "", "-w", "json"][..],
        &["get", "--prefix", "", "--rev", "7", "-w", "json"],
        &["get", "--prefix", "", "--rev", "5"],
        &["endpoint", "hashkv", "-w", "json"],
        &["lease", "list"],
        &["put", "next", "1", "-w", "json"],
    ] {
        let (mine, yours) = (ours.ask(words, ""), theirs.ask(words, ""));
        assert!(mine == yours, "{words:?}: ours {:.900}, the restored one's {:.900}", mine, yours);
    }
}

fn cox(words: &[&str]) -> std::process::Output {
    Command::new(COX).args(words).output().unwrap()
}

/// Starts our store on what was restored beside the data directory's place.
fn restored_store(dir: &Path, port: u16) -> Command {
    cox_store(&dir.with_file_name("restored"), port)
}

#[test]
#[ignore = "needs etcd"]
fn we_go_on_from_a_snapshot_of_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let (file, restored) = (dir.path().join("saved"), dir.path().join("restored"));
    let (file, restored) = (file.to_str().unwrap(), restored.to_str().unwrap());
    let theirs = Side::start(real_etcd, dir.path(), "etcd");
    for part in 0..3 {
        let puts: String = (0..100).map(|key| format!("put k/{part}/{key} {}\n", "x".repeat(700))).collect();
        assert!(theirs.ask(&["txn"], &format!("\n{puts}\n\n")).starts_with("SUCCESS"));
    }
    theirs.ask(&["put", "large"], &"y".repeat(300_000));
    theirs.ask(&["del", "k/1/", "--prefix"], "");
    theirs.ask(&["compact", "5"], "");
    theirs.ask(&["put", "k/0/0", "changed"], "");
    theirs.ask(&["lease", "grant", "600"], "");
    assert!(theirs.ask(&["snapshot", "save", file], "").contains("(exit Some(0))"));

    let status = cox(&["snapshot", "status", file]);
    let said = String::from_utf8(status.stdout).unwrap();
    assert!(said.starts_with("revision 7, 201 keys,") && said.contains(" since revision 5, 1 leases"), "{said}");
    assert!(cox(&["snapshot", "restore", file, "--data-dir", restored]).status.success());
    let again = cox(&["snapshot", "restore", file, "--data-dir", restored]);
    assert!(!again.status.success() && String::from_utf8_lossy(&again.stderr).contains("already"), "{again:?}");

    let ours = Side::start(restored_store, dir.path(), "cox");
    for words in [
        &["get", "--prefix", "", "-w", "json"][..],
        &["get", "--prefix", "", "--rev", "5", "-w", "json"],
        &["get", "--prefix", "", "--rev", "4"],
        &["endpoint", "hashkv", "-w", "json"],
        &["lease", "list"],
        &["put", "next", "1", "-w", "json"],
    ] {
        let (mine, yours) = (ours.ask(words, ""), theirs.ask(words, ""));
        assert!(mine == yours, "{words:?}: the restored one's {:.900}, etcd's {:.900}", mine, yours);
    }
}

#[test]
#[ignore = "needs etcd"]
fn a_running_store_is_saved_from_its_files_or_over_the_wire() {
    let dir = tempfile::tempdir().unwrap();
    let side = Side::start(cox_store, dir.path(), "cox");
    for key in ["a", "b", "c"] {
        side.ask(&["put", key, "1"], "");
    }
    let (place, endpoint) = (dir.path().join("cox"), format!("http://{}", side.endpoint));
    for (name, source) in [("files", ["--data-dir", place.to_str().unwrap()]), ("wire", ["--endpoints", &endpoint])] {
        let file = dir.path().join(name);
        let file = file.to_str().unwrap();
        let saved = cox(&[&["snapshot", "save", file], &source[..]].concat());
        assert!(saved.status.success(), "{saved:?}");
        let verified = cox(&["snapshot", "verify", file]);
        let said = String::from_utf8(verified.stdout).unwrap();
        assert!(verified.status.success() && said.contains("valid, revision 4, 3 keys"), "{said}");
    }
    assert!(side.ask(&["put", "d", "1"], "").starts_with("OK"), "nobody disturbed it");
}

#[test]
#[ignore = "needs etcd"]
fn a_damaged_snapshot_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("saved");
    let side = Side::start(cox_store, dir.path(), "cox");
    side.ask(&["put", "a", "1"], "");
    side.ask(&["snapshot", "save", file.to_str().unwrap()], "");
    let whole = std::fs::read(&file).unwrap();
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    let cases = [
        (&flipped[..], "checksum mismatch"),
        (&whole[..whole.len() - 32], "the checksum is missing"),
        (&whole[..5000], "the checksum is missing"),
        (&[], "the checksum is missing"),
    ];
    for (bytes, why) in cases {
        std::fs::write(&file, bytes).unwrap();
        let refused = cox(&["snapshot", "status", file.to_str().unwrap()]);
        let said = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert!(!refused.status.success() && said.contains(why), "{why}: {said}");
    }
    // Without the checksum it is as good as a member's own file.
    std::fs::write(&file, &whole[..whole.len() - 32]).unwrap();
    let taken = cox(&["snapshot", "status", "--skip-hash-check", file.to_str().unwrap()]);
    assert!(String::from_utf8_lossy(&taken.stdout).starts_with("revision 2, 1 keys"), "{taken:?}");
}
