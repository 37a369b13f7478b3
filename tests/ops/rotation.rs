//! `cox secrets rotate-key` on several servers.

use std::os::unix::fs::MetadataExt as _;

use apiserver_auth::seal::AesGcm;
use base64::Engine as _;
use serde_json::{Value, json};
use testkit::{Machines, Service};

use crate::support::{COX, Http, assert_contains, cox, eventually, output, refused, report, start_three, url};

fn key_file(machines: &Machines, number: usize) -> String {
    std::fs::read_to_string(machines.machine(number).data().join("pki/encryption.key")).unwrap()
}

/// Checks that this many servers encrypt with the last rotation's key, and that no Secret has another. Returns its ID.
#[track_caller]
fn assert_rotated(machines: &Machines, servers: usize) -> String {
    let status = report(machines, 1, "secrets status");
    let key = status["rotation"]["key"].as_str().unwrap();
    assert_eq!(status["rotation"]["phase"], "Complete", "{status:#}");
    let active: Vec<&Value> = status["servers"].as_array().unwrap().iter().map(|server| &server["active"]).collect();
    assert_eq!(active, vec![key; servers], "{status:#}");
    assert_eq!(status["secretsByKey"].as_object().unwrap().keys().collect::<Vec<_>>(), [key], "{status:#}");
    key.to_owned()
}

/// Writes a Secret through each server in turn, and reads it through the next.
#[track_caller]
fn assert_consistent(machines: &Machines, http: &Http, round: usize) {
    for writer in 1..=3 {
        let value = format!("{round:07}{writer}");
        http.write_secret(machines, writer, "changing", &value);
        assert_eq!(http.read_secret(machines, writer % 3 + 1, "changing"), Ok(value));
        assert_eq!(http.read_secret(machines, writer, "constant").as_deref(), Ok("same"));
    }
}

#[test]
#[ignore = "long; needs root, 4 nodes"]
fn a_rotation_survives_races_interruptions_and_late_servers() {
    let mut machines = Machines::new(COX, 4).unwrap();
    let old_token = start_three(&machines);
    let (http, first_key) = (Http::new(&machines), key_file(&machines, 1));
    http.write_secret(&machines, 1, "constant", "same");

    two_commands_at_once(&machines, &http);
    for number in 1..=3 {
        assert_contains(&key_file(&machines, number), &first_key);
    }
    the_new_key_is_only_in_the_key_file(&machines);
    interrupted_after_each_step(&mut machines, &http);

    cox(&machines, 4, &format!("server --detach --join {} --token {old_token}", url(&machines, 2)));
    assert_eq!(http.read_secret(&machines, 4, "constant").as_deref(), Ok("same"));
    assert_rotated(&machines, 4);

    changed_by_hand_on_one_server(&machines, &http);
}

fn two_commands_at_once(machines: &Machines, http: &Http) {
    std::thread::scope(|scope| {
        let commands = [1, 2].map(|number| scope.spawn(move || cox(machines, number, "secrets rotate-key")));
        for round in 0..100 {
            assert_consistent(machines, http, round);
            if commands.iter().all(|command| command.is_finished()) {
                break;
            }
        }
    });
    assert_rotated(machines, 3);
}

fn the_new_key_is_only_in_the_key_file(machines: &Machines) {
    let data = machines.machine(3).data();
    assert_eq!(data.join("pki/encryption.key").metadata().unwrap().mode() & 0o777, 0o600);
    let file = key_file(machines, 3);
    let encoded = file.lines().next().unwrap();
    let raw = base64::engine::general_purpose::STANDARD.decode(encoded).unwrap();
    let segments = std::fs::read_dir(data.join("store/log")).unwrap();
    let mut log: Vec<u8> = segments.flat_map(|segment| std::fs::read(segment.unwrap().path()).unwrap()).collect();
    log.truncate(log.iter().rposition(|byte| *byte != 0).unwrap());
    let has = |part: &[u8]| log.windows(part.len()).any(|window| window == part);
    assert!(has(b"/registry/cox/key-rotation") && !has(encoded.as_bytes()) && !has(&raw));

    // RBAC does not open the servers' endpoint, even to the administrator.
    let kubectl = machines.kubectl().unwrap();
    let request = ["create", "--raw", apiserver::ADMIN_PATH, "-f", "-"];
    let error = kubectl.feed(&request, r#"{"operation":"exportKeys"}"#).unwrap_err();
    assert_contains(&error.to_string(), "Forbidden");
}

/// The command holds no state, so one that is killed is a prefix of its requests.
fn interrupted_after_each_step(machines: &mut Machines, http: &Http) {
    let sync = json!({"operation": "syncKeys"});
    for done in [0, 1, 3, 4, 7] {
        let previous = http.step(machines, 1, json!({"operation": "rotation"}));
        let key = http.step(machines, 1, json!({"operation": "beginRotation", "previous": previous}))["key"].take();
        let activate = json!({"operation": "advanceRotation", "to": {"key": key, "phase": "Activating"}});
        let reencrypt = json!({"operation": "reencrypt", "after": null});
        let steps = [(2, &sync), (3, &sync), (1, &activate), (2, &sync), (1, &sync), (3, &sync), (1, &reencrypt)];
        for (number, request) in &steps[..done] {
            http.step(machines, *number, (*request).clone());
        }
        if done == 0 {
            assert_contains(&cox(machines, 2, "status"), "has not finished; run `cox secrets rotate-key`");
        }
        if done == 4 {
            // The only server that encrypts with the new key so far.
            machines.cut_power(2);
            machines.boot(2).unwrap();
            cox(machines, 2, "server --detach");
        }
        assert_consistent(machines, http, done);
        let key = key.as_str().unwrap();
        assert_contains(&cox(machines, 3, "secrets rotate-key"), &format!("resuming the rotation to key {key}"));
        assert_eq!(assert_rotated(machines, 3), key);
    }
}

fn changed_by_hand_on_one_server(machines: &Machines, http: &Http) {
    cox(machines, 4, "down");
    let edited = AesGcm::new_file_content().unwrap() + &key_file(machines, 4);
    std::fs::write(machines.machine(4).data().join("pki/encryption.key"), edited).unwrap();
    cox(machines, 4, "server --detach");
    http.write_secret(machines, 4, "constant", "next");
    for number in 1..=3 {
        eventually("the other servers to fetch the key", || {
            let read = http.read_secret(machines, number, "constant");
            assert_ne!(read.as_deref(), Ok("same"), "m{number} served the old value");
            read.is_ok()
        });
    }
    assert_contains(&cox(machines, 1, "secrets status"), "the servers encrypt with different keys");
    cox(machines, 1, "secrets rotate-key");
    assert_rotated(machines, 4);
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn the_servers_finish_a_rotation_whose_machine_lost_power() {
    let mut machines = Machines::new(COX, 3).unwrap();
    start_three(&machines);
    let http = Http::new(&machines);
    http.write_secret(&machines, 1, "constant", "same");
    let begun = http.step(&machines, 2, json!({"operation": "beginRotation", "previous": null}));
    machines.cut_power(2);
    machines.boot(2).unwrap();
    cox(&machines, 2, "server --detach");
    eventually("the rotation to finish", || report(&machines, 1, "secrets status")["rotation"]["phase"] == "Complete");
    assert_eq!(begun["key"], assert_rotated(&machines, 3));
    assert_consistent(&machines, &http, 0);
}

#[test]
#[ignore = "needs root, 1 node"]
fn a_snapshot_from_before_a_rotation_stays_readable() {
    let machines = Machines::new(COX, 1).unwrap();
    cox(&machines, 1, "up --detach");
    let (http, snapshot) = (Http::new(&machines), machines.home().join("snapshot"));
    http.write_secret(&machines, 1, "constant", "then");
    cox(&machines, 1, "secrets rotate-key");
    cox(&machines, 1, &format!("snapshot save {}", snapshot.display()));
    cox(&machines, 1, "secrets rotate-key");
    let newest = assert_rotated(&machines, 1);
    http.write_secret(&machines, 1, "constant", "late");

    cox(&machines, 1, "down");
    let data = machines.machine(1).data();
    std::fs::rename(data.join("store"), machines.home().join("replaced")).unwrap();
    let mut restore = machines.machine(1).command(COX).unwrap();
    output(restore.args(["snapshot", "restore"]).arg(&snapshot).arg("--data-dir").arg(data.join("store")), true);
    cox(&machines, 1, "up --detach");
    assert_eq!(http.read_secret(&machines, 1, "constant").as_deref(), Ok("then"));
    assert_eq!(report(&machines, 1, "secrets status")["servers"][0]["active"], newest, "the old key stays retired");
    cox(&machines, 1, "secrets rotate-key");
    assert_rotated(&machines, 1);
}

#[test]
#[ignore = "long; needs root, 2 nodes, etcd"]
fn an_external_etcd_is_checked_and_a_stopped_server_catches_up() {
    let mut machines = Machines::new(COX, 3).unwrap();
    let etcd_url = format!("http://{}:2379", machines.machine(3).ip);
    let mut etcd = machines.machine(3).command(testkit::tools::program("etcd")).unwrap();
    etcd.arg("--data-dir").arg(machines.home().join("etcd")).args(["--listen-peer-urls", "http://127.0.0.1:2390"]);
    etcd.args(["--listen-client-urls", &etcd_url, "--advertise-client-urls", &etcd_url]);
    let _etcd = Service::start(&mut etcd, &machines.home().join("etcd.log")).unwrap();
    let server = format!("server --detach --etcd-servers {etcd_url}");
    cox(&machines, 1, &server);
    let token = cox(&machines, 1, "token create --server");
    cox(&machines, 2, &format!("{server} --join {} --token {token}", url(&machines, 1)));
    let http = Http::new(&machines);
    http.write_secret(&machines, 1, "constant", "same");
    refused(&machines, 1, "member list", &format!("etcdctl --endpoints {etcd_url} member list"));
    assert_contains(&cox(&machines, 2, "secrets rotate-key"), "the key is in use on m1, m2");

    cox(&machines, 2, "down");
    eventually("m2's lease to end", || report(&machines, 1, "secrets status")["servers"][1].is_null());
    cox(&machines, 1, "secrets rotate-key");
    cox(&machines, 2, &server);
    assert_eq!(http.read_secret(&machines, 2, "constant").as_deref(), Ok("same"));
    eventually("m2 to be listed", || !report(&machines, 1, "secrets status")["servers"][1].is_null());
    assert_rotated(&machines, 2);

    eventually("/readyz to pass", || http.get(&machines, 1, "/readyz").code == 200);
    machines.cut_power(3);
    eventually("/readyz to fail", || http.get(&machines, 1, "/readyz").body.contains("[-]etcd failed"));
    assert_eq!(http.get(&machines, 1, "/livez").code, 200);
}
