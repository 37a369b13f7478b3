//! A migration with its database, and Ctrl-C while a hook waits or runs.

use std::fs::{self, File};
use std::process::{Child, Command};

use serde_json::Value;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::wait_for;

use super::{HOOK, Lab, assert_has};

/// The database has no probe and opens its port late. The app crashes unless the schema exists.
const SHOP: &str = r#"
apiVersion: v1
kind: Secret
metadata: {name: settings}
stringData: {DATABASE: "http://store:5432/cgi-bin", SITE: "http://web"}
---
apiVersion: v1
kind: Service
metadata: {name: store}
spec: {selector: {app: store}, clusterIP: None, ports: [{port: 5432}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: store}
spec:
  serviceName: store
  selector: {matchLabels: {app: store}}
  volumeClaimTemplates:
  - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}}
  template:
    metadata: {labels: {app: store}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: store
        image: shell:dev
        volumeMounts: [{name: data, mountPath: /data}]
        command:
        - sh
        - -c
        - |
          sleep 2; mkdir -p /data/cgi-bin; cd /data/cgi-bin
          printf '#!/bin/sh\necho >/data/schema; echo; echo migrated' >migrate; chmod +x migrate
          exec httpd -f -p 5432 -h /data
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: web
        image: shell:dev
        envFrom: [{secretRef: {name: settings}}]
        command: [sh, -c, "wget -qO- store:5432/schema && exec httpd -f"]
"#;

fn write_hook(lab: &Lab, script: &str, secret: &str, pod_field: &str) {
    let hook = HOOK.replace("command:", &format!("envFrom: [{{secretRef: {{name: {secret}}}}}], command:"));
    let hook = hook.replace("restartPolicy: Never", &format!("restartPolicy: Never\n      {pod_field}"));
    lab.write("k8s/hook.yaml", &hook.replace("@SCRIPT", script));
}

fn spawn(lab: &Lab) -> Child {
    lab.command("--settle 0s").stderr(File::create(lab.cluster.home().join("output")).unwrap()).spawn().unwrap()
}

#[track_caller]
fn wait_output(lab: &Lab, part: &str) {
    let output = || fs::read_to_string(lab.cluster.home().join("output")).unwrap();
    assert!(wait_for(part, TIMEOUT, || Ok(output().contains(part).then_some(()))).is_ok(), "{}", output());
    println!("{}", output());
}

fn interrupt(child: &Child) {
    run(Command::new("kill").args(["-INT", &child.id().to_string()])).unwrap();
}

#[test]
#[ignore = "long; needs root, 1 node, git"]
fn a_migration_gets_its_database_and_survives_an_interrupt() {
    let lab = Lab::start();
    let cluster = &lab.cluster;
    lab.write("k8s/shop.yaml", SHOP);
    write_hook(&lab, "wget -qO- $DATABASE/migrate", "settings", "");
    assert_has(&lab.deploy("--settle 0s", 0), "StatefulSet store comes before hook Job migrate");
    let web = cluster.get(&["pods", "-l", "app=web"]).unwrap();
    assert_eq!(web["items"][0]["status"]["containerStatuses"][0]["restartCount"], 0);

    write_hook(&lab, "true", "setings", "");
    assert_has(&lab.deploy("", 1), "hook Job migrate needs Secret setings, which does not exist");

    write_hook(&lab, "true", "settings", "nodeSelector: {disk: none}");
    let mut child = spawn(&lab);
    wait_output(&lab, "\n    hook Job migrate: ");
    interrupt(&child);
    assert_eq!(child.wait().unwrap().code(), Some(130));
    let is_empty = |list: &Value| list["items"].as_array().is_some_and(Vec::is_empty);
    cluster.wait(&["jobs"], "the hook to be withdrawn", is_empty).unwrap();

    // The second interrupt leaves the migration running, so the next run must wait for it.
    write_hook(&lab, "until [ -f /tmp/go ]; do sleep 0.1; done", "settings", "");
    let mut child = spawn(&lab);
    let is_running = |list: &Value| list["items"][0]["status"]["phase"] == "Running";
    cluster.wait(&["pods", "-l", "job-name=migrate"], "the migration", is_running).unwrap();
    interrupt(&child);
    wait_output(&lab, "waiting for Job migrate, which is still running");
    interrupt(&child);
    assert_eq!(child.wait().unwrap().code(), Some(130));
    write_hook(&lab, "true", "settings", "");
    let mut child = spawn(&lab);
    wait_output(&lab, "waiting for Job migrate, which is still running");
    assert!(is_running(&cluster.get(&["pods", "-l", "job-name=migrate"]).unwrap()));
    // The container's end may cut the connection.
    drop(cluster.kubectl(&["exec", "job/migrate", "--", "touch", "/tmp/go"]));
    assert!(child.wait().unwrap().success());
}
