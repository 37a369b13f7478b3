//! A single server whose data directory, host name, address or clock changes.

use std::time::Duration;

use serde_json::json;
use testkit::kubectl::PATIENCE;
use testkit::net::run;
use testkit::{Image, Kubectl, Machines, wait_for};

use crate::support::{COX, SERVER, assert_refused, cox, faketime, node_names, readdress, sh, token, wait_node_at};

fn image(machines: &Machines) -> String {
    let file = machines.home().join("image.tar");
    Image::named("docker.io/library/box:dev").busybox().unwrap().write(&file).unwrap();
    file.to_string_lossy().into_owned()
}

fn create(machines: &Machines, kubectl: &Kubectl, object: &serde_json::Value) -> anyhow::Result<String> {
    let file = machines.home().join("object.json");
    std::fs::write(&file, object.to_string())?;
    kubectl.kubectl(&["create", "--validate=false", "-o", "json", "-f", &file.to_string_lossy()])
}

fn pod(name: &str, script: &str) -> serde_json::Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
        "terminationGracePeriodSeconds": 1, "nodeSelector": {"kubernetes.io/hostname": "m1"},
        "containers": [{"name": "c", "image": "box:dev", "imagePullPolicy": "Never", "command": ["sh", "-c", script]}],
    }})
}

/// Polls once a second, for what takes several seconds.
fn eventually(what: &str, mut holds: impl FnMut() -> anyhow::Result<bool>) {
    wait_for(what, PATIENCE, || {
        let result = holds();
        if !matches!(result, Ok(true)) {
            std::thread::sleep(Duration::from_secs(1));
        }
        Ok(result?.then_some(()))
    })
    .unwrap();
}

#[test]
#[ignore = "needs root, 2 nodes"]
fn a_cluster_survives_a_new_path_host_name_and_address_and_then_grows() {
    let machines = Machines::new(COX, 2).unwrap();
    let old = machines.machine(1).dir.join("old");
    let at_old = |words: &[&str]| run(machines.machine(1).command(COX)?.args(words).arg("--data-dir").arg(&old));
    at_old(&["up", "--detach"]).unwrap();
    at_old(&["image", "load", &image(&machines)]).unwrap();
    // The link lets kubectl find its kubeconfig.
    sh(&machines, 1, "ln -s old $DATA");
    let kubectl = machines.kubectl().unwrap();
    let mut writer = pod("writer", "echo start >> /v/starts; exec sleep 100000");
    writer["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    writer["spec"]["volumes"] = json!([{"name": "v", "ephemeral": {"volumeClaimTemplate": {"spec":
        {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}}}}]);
    let mut job = pod("job", "echo finished");
    job["spec"]["restartPolicy"] = json!("Never");
    create(&machines, &kubectl, &json!({"apiVersion": "v1", "kind": "List", "items": [writer, job]})).unwrap();
    let starts = || kubectl.kubectl(&["exec", "writer", "--", "cat", "/v/starts"]);
    eventually("the first start", || Ok(starts()? == "start\n"));
    kubectl.wait(&["pod", "job"], "its end", |pod| pod["status"]["phase"] == "Succeeded").unwrap();
    let links = || sh(&machines, 1, "ip -o link | grep -o ': cox[0-9a-f]\\{8\\}' | sort -u");
    let old_links = links();

    sh(&machines, 1, "rm $DATA; mkdir $DATA; cp $DATA/../old/identity.json $DATA");
    assert_refused(cox(&machines, 1, &["up", "--detach"]), "which is in use");

    // The containers are left running.
    at_old(&["down"]).unwrap();
    sh(&machines, 1, "cd $DATA/..; rm -r data; mv old data; hostname changed");
    let address = readdress(&machines, 1, 101);
    let output = cox(&machines, 1, &["server", "--detach"]).unwrap();
    assert!(output.contains("the data directory moved") && output.contains("keeping the node name m1;"), "{output}");
    wait_node_at(&kubectl, "m1", &address);
    eventually("the second start, on the same volume", || Ok(starts()? == "start\nstart\n"));
    assert_eq!(kubectl.kubectl(&["logs", "job"]).unwrap(), "finished\n");
    assert_eq!(sh(&machines, 1, "pgrep -c -x sleep").trim(), "1");
    assert!(links().lines().count() == 1 && links() != old_links, "{old_links} {}", links());
    assert!(!old.exists());

    let (server, token) = (format!("https://{address}:6443"), token(&machines, &["--server"]));
    cox(&machines, 2, &["server", "--join", &server, "--token", &token, "--detach"]).unwrap();
    assert_eq!(node_names(&machines.kubectl_on(2).unwrap()), "m1 m2");
}

#[test]
#[ignore = "long; needs root, 2 nodes, faketime"]
fn a_cluster_survives_jumps_of_the_clock() {
    let machines = Machines::new(COX, 2).unwrap();
    let clock = machines.home().join("clock");
    let set_clock = |offset: &str| {
        std::fs::write(clock.with_extension("new"), offset).unwrap();
        std::fs::rename(clock.with_extension("new"), &clock).unwrap();
    };
    let start = |number: usize, words: &[&str]| {
        // libfaketime keeps files there.
        sh(&machines, number, "mount -t tmpfs shm /dev/shm");
        let mut command = machines.machine(number).command("env").unwrap();
        command.arg(format!("LD_PRELOAD={}", faketime())).arg(COX).args(words).arg("--data-dir");
        command.arg(machines.machine(number).data()).env("FAKETIME_TIMESTAMP_FILE", &clock);
        run(command.env("FAKETIME_CACHE_DURATION", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "1")).unwrap();
    };
    set_clock("+0");
    start(1, &["server", "--detach"]);
    let token = token(&machines, &["--ttl-hours", "0"]);
    start(2, &["agent", "--server", SERVER, "--token", &token, "--detach"]);
    cox(&machines, 1, &["image", "load", &image(&machines)]).unwrap();
    let kubectl = machines.kubectl().unwrap();
    create(&machines, &kubectl, &pod("idle", "exec sleep 100000")).unwrap();
    kubectl.wait_ready("idle").unwrap();

    // Every certificate has expired after the first jump, and was issued in the future after the second.
    for (offset, days) in [("+800d", 800), ("-800d", -800)] {
        set_clock(offset);
        let expected = jiff::Timestamp::now() + jiff::SignedDuration::from_hours(24 * days);
        eventually("the agent's heartbeat at the new time", || {
            let lease = kubectl.get(&["lease", "m2", "--namespace=kube-node-lease"])?;
            let renewed: jiff::Timestamp = lease["spec"]["renewTime"].as_str().unwrap_or_default().parse()?;
            Ok(renewed.duration_since(expected).abs() < jiff::SignedDuration::from_hours(24))
        });
        wait_node_at(&kubectl, "m2", "172.31.99.2");
        eventually("a valid token in the Pod", || {
            let file = "/var/run/secrets/kubernetes.io/serviceaccount/token";
            let token = kubectl.kubectl(&["exec", "idle", "--", "cat", file])?;
            let review =
                json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}});
            let review: serde_json::Value = serde_json::from_str(&create(&machines, &kubectl, &review)?)?;
            Ok(review["status"]["authenticated"] == true)
        });
    }
    assert_eq!(kubectl.get(&["pod", "idle"]).unwrap()["status"]["containerStatuses"][0]["restartCount"], 0);
}
