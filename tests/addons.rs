//! The folders `manifests/` and `images/` of the data directory, on real clusters.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use serde_json::Value;
use testkit::kubectl::PATIENCE;
use testkit::net::run;
use testkit::{Cluster, Kubectl, Machines, containerd, images, wait_for};

const COX: &str = env!("CARGO_BIN_EXE_cox");

/// Sorts before the file with its namespace and its kind.
const APP: &str = "
apiVersion: example.com/v1
kind: Widget
metadata: {name: small, namespace: shop}
spec: {size: 1}
---
apiVersion: v1
kind: Pod
metadata: {name: app}
spec:
  terminationGracePeriodSeconds: 0
  containers:
    - name: main
      image: shell:dev
      imagePullPolicy: Never
      command: [sleep, '3600']
      # The API server adds a default inside this atomic field, which must not count as a change.
      env: [{name: NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: once}
spec:
  ttlSecondsAfterFinished: 0
  template:
    spec:
      restartPolicy: Never
      containers: [{name: main, image: 'shell:dev', command: ['true']}]
";

const BASE: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
---
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: 'shop:reader', namespace: stray}
";

/// Removes every image that it may, as soon as the kubelet starts.
const EAGER_IMAGE_GC: &str = "
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
imageGCHighThresholdPercent: 1
imageGCLowThresholdPercent: 0
imageMinimumGCAge: 1ns
";

fn config_map(name: &str, value: &str) -> String {
    format!("---\napiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: {name}\ndata:\n  key: {value}\n")
}

fn write(path: &Path, content: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

fn wait_for_value(kubectl: &Kubectl, name: &str, value: &str) -> Result<Value> {
    kubectl.wait(&["configmap", name], value, |map| map["data"]["key"] == value)
}

/// The messages of the events with this reason, once for each occurrence.
fn events(kubectl: &Kubectl, reason: &str) -> Result<Vec<String>> {
    let list = kubectl.get(&["events", &format!("--field-selector=reason={reason}")])?;
    let repeated = |event: &Value| {
        let count = usize::try_from(event["count"].as_u64().unwrap_or(1)).unwrap();
        vec![event["message"].as_str().unwrap().to_owned(); count]
    };
    Ok(list["items"].as_array().unwrap().iter().flat_map(repeated).collect())
}

fn wait_for_event(kubectl: &Kubectl, reason: &str, text: &str) -> Result<()> {
    let found = || Ok(events(kubectl, reason)?.iter().any(|message| message.contains(text)).then_some(()));
    wait_for(&format!("the event {reason} with {text:?}"), PATIENCE, found)
}

/// Waits until the output of a command satisfies a condition, and returns it.
fn wait_for_output(mut command: Command, holds: impl Fn(&str) -> bool) -> Result<String> {
    wait_for(&format!("the output of {command:?}"), PATIENCE, || {
        let output = run(&mut command)?;
        anyhow::ensure!(holds(&output), "{output}");
        Ok(Some(output))
    })
}

#[test]
#[ignore = "needs root, 1 node"]
fn manifests_stay_applied_and_archives_stay_loaded() -> Result<()> {
    let home = tempfile::tempdir()?;
    let config = home.path().join("kubelet.yaml");
    write(&config, EAGER_IMAGE_GC);
    let cluster = Cluster::prepare(COX, &[&format!("--kubelet-arg=config={}", config.display())])?;
    let (manifests, archives) = (cluster.dir.join("manifests"), cluster.dir.join("images"));
    write(&manifests.join("app.yaml"), APP);
    write(&manifests.join("z/base.yml"), BASE);
    write(&manifests.join("broken.yaml"), "kind: [");
    write(&manifests.join("typo.yaml"), &(config_map("typo", "a") + "dta: {}\n" + &config_map("beside-typo", "a")));
    for ignored in [".hidden.yaml", "backup.yaml~", "off.yaml", "off.yaml.skip"] {
        write(&manifests.join(ignored), &config_map("ignored", "a"));
    }
    write(&archives.join("broken.tar"), "not an archive");
    images::shell()?.write(&archives.join("shell.tar"))?;
    cluster.load(&images::web()?)?;
    cluster.start()?;

    cluster.wait_ready("app")?;
    assert_eq!(events(&cluster, "ErrImageNeverPull")?, [""; 0]);
    let widget = ["widget/small", "--namespace=shop"];
    cluster.wait(&widget, "the custom object", |_| true)?;
    wait_for_value(&cluster, "beside-typo", "a")?;
    let problems =
        ["manifests/broken.yaml is not applied: ", "manifests/typo.yaml: ConfigMap typo: ", "images/broken.tar"];
    wait_for_output(cluster.cox(&["status"]), |text| problems.iter().all(|line| text.contains(line)))?;
    wait_for_event(&cluster, "ManifestFailed", "dta")?;
    wait_for_event(&cluster, "ImageArchiveFailed", "broken.tar")?;
    wait_for_event(&cluster, "FreeDiskSpaceFailed", "freed 0 bytes")?;

    // Corrected and new files take effect, also when they come from Windows.
    write(&manifests.join("typo.yaml"), &(config_map("typo", "a") + &config_map("beside-typo", "a")));
    let windows = format!("\u{feff}{}{}", config_map("kept", "a"), config_map("dropped", "a")).replace('\n', "\r\n");
    write(&manifests.join("broken.yaml"), &windows);
    images::shell()?.tag("docker.io/library/late:1").write(&archives.join("broken.tar"))?;
    wait_for_value(&cluster, "dropped", "a")?;
    wait_for_event(&cluster, "ImageArchiveLoaded", "late:1")?;
    wait_for_output(cluster.cox(&["status"]), |text| !text.contains("manifests/") && !text.contains("images/"))?;

    // Changes to the manifests' fields are undone, and others stay.
    cluster.kubectl(&["patch", "configmap/kept", "-p", r#"{"data": {"key": "edited", "own": "stays"}}"#])?;
    cluster.kubectl(&[&["delete", "--wait=false"], &widget[..]].concat())?;
    assert_eq!(wait_for_value(&cluster, "kept", "a")?["data"]["own"], "stays");
    cluster.wait(&widget, "the object to come back", |_| true)?;
    wait_for_event(&cluster, "ManifestRestored", "Widget shop/small")?;
    cluster.kubectl(&["wait", "--for=delete", "job/once", "--timeout=120s"])?;

    edits_while_stopped(&cluster, &manifests)?;
    cluster.kubectl_fails(&["get", "configmap/ignored"])?;
    cluster.kubectl_fails(&["get", "job/once"])?;
    // The Pod was applied again after the restart, before the deletions.
    let mut restored = events(&cluster, "ManifestRestored")?;
    restored.retain(|message| !message.contains("Widget") && !message.contains("ConfigMap kept"));
    assert_eq!(restored, [""; 0]);
    let loads = events(&cluster, "ImageArchiveLoaded")?;
    assert_eq!(loads.len(), 2, "the restart loads nothing again: {loads:?}");
    assert!(run(&mut cluster.cox(&["image", "list"]))?.contains("web:dev"));
    run(&mut cluster.cox(&["image", "remove", "late:1"]))?;

    fs::remove_file(archives.join("shell.tar"))?;
    fs::remove_file(archives.join("broken.tar"))?;
    run(&mut cluster.cox(&["reset", "--yes"]))?;
    assert!(manifests.join("app.yaml").exists() && !archives.exists());
    Ok(())
}

/// An object that leaves its file is deleted, unless it moved, holds data, or its whole file was removed.
fn edits_while_stopped(cluster: &Cluster, manifests: &Path) -> Result<()> {
    let role_uid = || cluster.kubectl(&["get", "clusterrole/shop:reader", "-o", "jsonpath={.metadata.uid}"]);
    let (role, moved) = (role_uid()?, cluster.get(&["configmap/kept"])?);
    cluster.kill()?;
    write(&manifests.join("broken.yaml"), &config_map("new", "a"));
    write(&manifests.join("z/base.yml"), &BASE[BASE.rfind("---").unwrap()..].replace(", namespace: stray", ""));
    write(&manifests.join("z/moved.yaml"), &config_map("kept", "b"));
    fs::remove_file(manifests.join("typo.yaml"))?;
    cluster.start()?;

    wait_for_event(cluster, "ManifestObjectDeleted", "ConfigMap dropped")?;
    wait_for_event(cluster, "ManifestObjectKept", "CustomResourceDefinition widgets.example.com")?;
    cluster.kubectl_fails(&["get", "configmap/dropped"])?;
    assert_eq!(wait_for_value(cluster, "kept", "b")?["metadata"]["uid"], moved["metadata"]["uid"]);
    assert_eq!(cluster.get(&["namespace/shop"])?["status"]["phase"], "Active");
    assert_eq!(role_uid()?, role);
    cluster.get(&["configmap/typo"]).map(drop)
}

#[test]
#[ignore = "needs root, 2 nodes, containerd"]
fn the_newest_file_wins_between_servers_and_containerd_loads_no_archive() -> Result<()> {
    let machines = Machines::new(COX, 2)?;
    let file = |number: usize| machines.machine(number).data().join("manifests/shared.yaml");
    let write_aged = |number: usize, value: &str, hours: u64| -> Result<()> {
        let draft = machines.home().join("draft");
        write(&draft, &(config_map("shared", value) + &config_map(&format!("only-{number}"), "a")));
        fs::File::open(&draft)?.set_modified(SystemTime::now() - Duration::from_secs(hours * 3600))?;
        Ok(fs::rename(draft, file(number))?)
    };
    let wait_for_status = |number, holds: fn(&str) -> bool| wait_for_output(machines.cox(number, &["status"])?, holds);
    run(&mut machines.cox(1, &["server", "--detach"])?)?;
    let token = run(&mut machines.cox(1, &["token", "create", "--server"])?)?;
    let _containerd = containerd::start(machines.machine(2))?;
    let join = ["server", "--join", "https://172.31.99.1:6443", "--token", token.trim(), "--detach", containerd::FLAG];
    run(&mut machines.cox(2, &join)?)?;
    let kubectl = machines.kubectl()?;

    write_aged(1, "first", 2)?;
    write_aged(2, "older", 3)?;
    wait_for_status(2, |text| text.contains("ConfigMap shared: server m1 applied a different version"))?;
    wait_for_value(&kubectl, "shared", "first")?;
    wait_for_value(&kubectl, "only-2", "a")?;
    write_aged(2, "newer", 1)?;
    wait_for_status(1, |text| text.contains("ConfigMap shared: server m2 applied a different version"))?;
    let settled = wait_for_value(&kubectl, "shared", "newer")?;
    write_aged(1, "newer", 0)?;
    for number in [1, 2] {
        wait_for_status(number, |text| !text.contains("manifests/"))?;
    }
    assert_eq!(kubectl.get(&["configmap/shared"])?, settled, "equal files cause no write");
    write(&file(1), &config_map("only-1", "a"));
    wait_for_event(&kubectl, "ManifestObjectKept", "server m2 applied it")?;
    assert_eq!(kubectl.get(&["configmap/shared"])?, settled, "another server's object stays");

    write(&machines.machine(2).data().join("images/app.tar"), "");
    wait_for_status(2, |text| text.contains("images/app.tar is not loaded: this node uses an external")).map(drop)
}
