//! `cox server --audit`: the default policy on a real cluster, a failing log in `cox status`, and the flush at exit.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use serde_json::{Value, json};
use testkit::disk::SmallDisk;
use testkit::net::run;
use testkit::{Cluster, Machines, images};

use crate::support::{COX, cox, eventually, refused};

#[test]
#[ignore = "needs root, 1 node"]
fn the_audit_log_records_people_reports_failures_and_is_flushed() {
    let machines = Machines::new(COX, 1).unwrap();
    let policy = machines.home().join("policy.yaml");
    fs::write(&policy, "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: None, user: [a]}]").unwrap();
    let start = format!("server --detach --audit-policy-file {}", policy.display());
    refused(&machines, 1, &start, "policy.yaml: rules[0]: unknown field `user`");
    refused(&machines, 1, "server --detach --max-requests-inflight 0 --max-mutating-requests-inflight 0", "no seats");

    cox(&machines, 1, "server --detach --audit");
    let (kubectl, directory) = (machines.kubectl().unwrap(), machines.machine(1).data().join("audit"));
    let log = directory.join("audit.log");
    assert_eq!(fs::metadata(&log).unwrap().permissions().mode() & 0o777, 0o600);
    // A symbolic link to itself cannot be opened. The rename leaves the server no moment to create the file again.
    std::os::unix::fs::symlink("audit.log", directory.join("loop")).unwrap();
    fs::rename(directory.join("loop"), &log).unwrap();
    kubectl.kubectl(&["create", "secret", "generic", "during", "--from-literal=key=hunter2"]).unwrap();
    let is_reported = || cox(&machines, 1, "status").contains("events waiting, 0 lost");
    eventually("the failure is reported", is_reported);
    fs::remove_file(&log).unwrap();
    eventually("the log recovers", || !is_reported());
    kubectl.kubectl(&["create", "role", "last", "--verb=get", "--resource=pods"]).unwrap();
    cox(&machines, 1, "down");

    let text = fs::read_to_string(&log).unwrap();
    let events: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let about = |name: &str| events.iter().find(|event| event["objectRef"]["name"] == name).unwrap();
    assert_eq!(about("during")["level"], "Metadata");
    assert_eq!(about("last")["requestObject"]["rules"][0]["verbs"][0], "get");
    assert!(!text.contains("hunter2") && !text.contains("aHVudGVyMg"));
    let is_noise = |event: &&Value| event["objectRef"]["resource"] == "leases" && event["verb"] == "update";
    assert_eq!(events.iter().find(is_noise), None);
}

#[test]
#[ignore = "needs root, 1 node, e2fsprogs"]
fn a_full_disk_is_reported_and_loses_no_event_of_an_exec() {
    let disk = SmallDisk::new(8).unwrap();
    let log = disk.path().join("audit.log");
    let cluster = Cluster::up(COX, &["--audit-log-path", &log.to_string_lossy()]).unwrap();
    cluster.load(&images::shell().unwrap()).unwrap();
    disk.fill().unwrap();
    // The file's last block may have room for a few more events.
    eventually("the full disk is reported", || {
        cluster.kubectl(&["get", "configmaps"]).unwrap();
        run(&mut cluster.cox(&["status"])).unwrap().contains("audit.log is failing: No space left on device")
    });
    let container = json!({"name": "c", "image": "shell:dev", "command": ["sleep", "1000"]});
    let pod =
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {"containers": [container]}});
    cluster.apply(&pod.to_string()).unwrap();
    cluster.wait_ready("p").unwrap();
    assert_eq!(cluster.kubectl(&["exec", "p", "--", "echo", "hello"]).unwrap().trim(), "hello");

    disk.make_room().unwrap();
    let of_exec = || {
        let text = fs::read_to_string(&log).unwrap();
        let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        let events = lines.map(|line| serde_json::from_str::<Value>(line).unwrap());
        events.filter(|event| event["objectRef"]["subresource"] == "exec").collect::<Vec<_>>()
    };
    eventually("the exec has ended in the log", || of_exec().len() >= 2);
    let events = of_exec();
    assert_eq!(events.iter().map(|event| &event["stage"]).collect::<Vec<_>>(), ["ResponseStarted", "ResponseComplete"]);
    assert_eq!(events[1]["responseStatus"]["code"], 101);
    assert!(events[1]["requestURI"].as_str().unwrap().contains("command=echo&command=hello"), "{events:?}");
}
