//! Takes the directories of servers and agents through rotations.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use apiserver_auth::pki::{Authority, LIFETIME, Pki};
use jiff::Timestamp;
use tempfile::TempDir;

use crate::names::{CA, CA_KEY, JOURNAL};
use crate::plan::{self, Machine};
use crate::record::{Record, effective};
use crate::{Directory, Files, Phase, Staged, State, bundle, order, supplied};

fn server() -> (TempDir, Directory, Staged) {
    let dir = tempfile::tempdir().unwrap();
    Pki::ensure(dir.path(), &[], Timestamp::now()).unwrap();
    let directory = Directory::new(dir.path().to_owned());
    let staged = directory.generate(None, Timestamp::now()).unwrap();
    directory.stage(&staged).unwrap();
    (dir, directory, staged)
}

fn state(staged: &Staged, phase: Phase) -> State {
    State { rotation: staged.rotation.clone(), phase }
}

#[test]
fn old_clients_verify_the_server_until_the_last_phase() {
    let ((dir, directory, staged), now) = (server(), Timestamp::now());
    let old = directory.read(CA).unwrap();
    let missing = || plan::missing_phase(&staged.rotation, &bundle::hashes(&directory.read(CA).unwrap()));
    for (phase, trusted) in [(Phase::Trust, 2), (Phase::Issue, 2), (Phase::Drop, 1)] {
        assert_eq!(missing(), Some(phase));
        assert!(directory.enter(state(&staged, phase)).unwrap());
        assert!(!directory.enter(state(&staged, Phase::Trust)).unwrap(), "a machine never goes back");
        let mut pki = Pki::ensure(dir.path(), &[], now).unwrap();
        directory.complete(&mut pki).unwrap();
        assert_eq!(pki.ca.public_key_hash() == staged.rotation.ca, phase != Phase::Trust);
        assert_eq!([bundle::hashes(&pki.bundles.cluster).len(), pki.keys.public().len()], [trusted; 2]);
        let verified = supplied::verify_server(&pki.ca, &[], &pki.serving.certificate, &old, now);
        assert_eq!(verified.is_ok(), phase != Phase::Drop, "{phase}");
    }
    assert_eq!(missing(), None);
    assert_eq!(directory.former().unwrap(), bundle::hashes(&old));
    let renewed = Pki::ensure(dir.path(), &[], now + LIFETIME * 9).unwrap();
    assert!(renewed.ca.not_after > now + LIFETIME * 18, "the new CA is renewed like the first");
}

#[test]
fn a_supplied_ca_is_never_due_for_renewal() {
    let (dir, now) = (tempfile::tempdir().unwrap(), Timestamp::now());
    let ca = Authority::generate("company", LIFETIME, now).unwrap();
    std::fs::write(dir.path().join(CA), ca.certificate).unwrap();
    std::fs::write(dir.path().join(CA_KEY), ca.key).unwrap();
    assert!(Pki::ensure(dir.path(), &[], now).unwrap().renew_at().unwrap() > now);
}

#[test]
fn an_order_holds_only_unchanged_for_its_node_and_cluster() {
    let ((_dir, directory, staged), (_other, _, foreign)) = (server(), server());
    let (old, new) = (directory.read(CA).unwrap(), staged.rotation.new.get(CA));
    let signed = order::sign(&staged, Phase::Trust, "uid").unwrap();
    assert!(!signed.contains("PRIVATE"));
    assert!(order::verify(&signed, "uid", &old).is_ok() && order::verify(&signed, "uid", new).is_ok());
    assert!(order::verify(&signed, "other", &old).is_err());
    assert!(order::verify(&signed.replace("\"Trust\"", "\"Drop\""), "uid", &old).is_err());
    assert!(order::verify(&order::sign(&foreign, Phase::Trust, "uid").unwrap(), "uid", &old).is_err());
    assert!(directory.stage(&foreign).is_err());
}

#[test]
fn an_interrupted_change_is_finished_at_the_next_start() {
    let (dir, directory, staged) = server();
    // A directory in the key's place stops the transaction after the certificate was replaced.
    std::fs::remove_file(dir.path().join(CA_KEY)).unwrap();
    std::fs::create_dir(dir.path().join(CA_KEY)).unwrap();
    assert!(directory.enter(state(&staged, Phase::Issue)).is_err());
    std::fs::remove_dir(dir.path().join(CA_KEY)).unwrap();
    directory.recover().unwrap();
    assert_eq!(Pki::ensure(dir.path(), &[], Timestamp::now()).unwrap().ca.public_key_hash(), staged.rotation.ca);
    assert!(!dir.path().join(JOURNAL).exists());
    assert!(directory.commit(&Files([("../outside".to_owned(), String::new())].into())).is_err());
}

#[test]
fn recovery_creates_no_file() {
    let (dir, directory, _) = server();
    for (name, content) in [(JOURNAL, r#"{"a":"new","b":"new"}"#), ("a", "new"), ("b", "old"), ("b.0.tmp", "new")] {
        std::fs::write(dir.path().join(name), content).unwrap();
        // Stands in for a full disk.
        std::fs::create_dir(dir.path().join(format!("{name}.{}.tmp", std::process::id()))).unwrap();
    }
    directory.recover().unwrap();
    assert_eq!(["a", "b", JOURNAL].map(|name| directory.read(name).unwrap()), ["new", "new", ""]);
}

#[test]
fn a_server_refuses_other_keys_under_the_ordered_id() {
    let (_dir, directory, staged) = server();
    let mut ordered = directory.generate(None, Timestamp::now()).unwrap();
    ordered.rotation.id = staged.rotation.id;
    assert!(directory.enter(state(&ordered, Phase::Trust)).is_err());
}

#[test]
fn a_restored_store_catches_up_with_the_machines() {
    let (_dir, _, staged) = server();
    let record = |phase| Some(Record::new(&staged.rotation, phase));
    let other = |former| Some(Record { id: "other".to_owned(), former, phase: Phase::Trust, reissued: None });
    let later = other(vec![staged.rotation.ca.clone()]);
    for (stored, expected) in [
        (None, record(Phase::Drop)),
        (other(Vec::new()), record(Phase::Drop)),
        (record(Phase::Trust), record(Phase::Drop)),
        (record(Phase::Complete), record(Phase::Complete)),
        (later.clone(), later),
    ] {
        assert_eq!(effective(stored, Some(&state(&staged, Phase::Drop))), expected);
    }
}

#[test]
fn servers_go_first_and_one_at_a_time() {
    let machine = |name: &str| Machine {
        name: name.to_owned(),
        is_server: name.contains("server"),
        is_ready: !name.contains("off"),
        is_left_out: name.contains("left"),
        is_ordered: name.contains("ordered"),
        is_done: name.contains("done"),
    };
    for (names, expected) in [
        ("agent server1 server2", "server1"),
        ("server1 server2-ordered", "server2-ordered"),
        ("agent server-off", "server-off"),
        ("a-off b-left c d server-done", "c a-off b-left"),
        ("a-done server-done", ""),
    ] {
        let machines: Vec<Machine> = names.split(' ').map(machine).collect();
        let due: Vec<&str> = plan::due(&machines).iter().map(|machine| machine.name.as_str()).collect();
        assert_eq!(due.join(" "), expected);
    }
}
