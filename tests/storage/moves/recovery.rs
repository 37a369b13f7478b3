//! The cluster ends interrupted moves and restores by itself. The cases run at once, because each takes half a minute.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use testkit::wait_for;

use super::{TIMEOUT, Three, claim_spec, holds, idle, shell, start_agent};

/// A command that has come to a fault point, in itself or in a node.
struct Paused {
    command: Child,
    reached: PathBuf,
}

impl Paused {
    fn at(cluster: &Three, line: &str, process: &str, point: &str) -> Self {
        let dir = holds(&cluster.machines, process);
        let hold = dir.join(point);
        fs::write(&hold, "").unwrap();
        let command = cluster.command(line).env("COX_HOLDS_AT", dir).stderr(Stdio::piped()).spawn().unwrap();
        wait_for(point, TIMEOUT, || Ok((!hold.exists()).then_some(()))).unwrap();
        Self { command, reached: hold.with_extension("reached") }
    }

    /// Lets the command run to its end.
    fn finish(self) -> Output {
        fs::remove_file(self.reached).unwrap();
        self.command.wait_with_output().unwrap()
    }

    /// As [`Self::finish`]. Returns the command's standard error if it fails.
    fn resume(self) -> Option<String> {
        let output = self.finish();
        (!output.status.success()).then(|| String::from_utf8(output.stderr).unwrap())
    }
}

/// Creates claims on a node, and a StatefulSet that is named after the first and mounts each at `/CLAIM`.
fn create(cluster: &Three, claims: &[&str], node: &str) {
    let each = |item: &dyn Fn(&str) -> Value| claims.iter().map(|name| item(name)).collect::<Vec<_>>();
    let mut items = each(&|name| {
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": claim_spec(),
            "metadata": {"name": name, "annotations": {"volume.kubernetes.io/selected-node": node}}})
    });
    let mounts = each(&|name| json!({"name": name, "mountPath": format!("/{name}")}));
    let volumes = each(&|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
    let spec = json!({"terminationGracePeriodSeconds": 1, "volumes": volumes,
        "containers": [{"name": "c", "image": "idle:dev", "volumeMounts": mounts}]});
    let labels = json!({"app": claims[0]});
    items.push(json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": claims[0]},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": spec}}}));
    cluster.kubectl.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string()).unwrap();
    for claim in claims {
        cluster.wait_output(&format!("{}-0", claims[0]), &format!("echo {claim} > /{claim}/file"), "");
    }
}

/// The content of a node's volumes, followed by the names of any leftovers.
fn contents(storage: &Path) -> String {
    shell(storage, "cat pvc-*/file | sort; ls -A .transfers; ls | sed /^pvc-/d").trim().replace('\n', " ")
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn the_cluster_ends_interrupted_transfers_and_leaves_a_slow_one_alone() {
    let mut cluster = Three::start(&idle(), &[]);
    cluster.wait_untainted();
    let apps: [&[&str]; 5] = [&["slow"], &["marked"], &["copied", "copied2"], &["split", "split2"], &["committed"]];
    apps.iter().for_each(|claims| create(&cluster, claims, "m2"));
    create(&cluster, &["restored"], "m3");
    let backup = cluster.machines.home().join("backup").display().to_string();
    cluster.cox(&format!("backup save {backup} --volumes default/restored"), true, &[]);

    let moving = |claim: &str, process, point| Paused::at(&cluster, &format!("volume move {claim} m1"), process, point);
    let slow = moving("slow", "m2", "volume sent");
    // The servers cannot tell a paused command from a dead one.
    let late = [("marked", "volume marked"), ("copied", "volume copied"), ("split", "one volume committed")];
    let late = late.map(|(claim, point)| moving(claim, claim, point));
    let committed = moving("committed", "committed", "volume committed");

    let restore = Paused::at(&cluster, &format!("volume restore restored {backup}"), "m3", "volume moved aside");
    cluster.machines.unplug(3).unwrap();
    cluster.machines.cut_power(3);
    let cut = Instant::now();
    assert!(restore.resume().is_some());
    assert!(cut.elapsed() < Duration::from_secs(60), "the command took {:?} to fail", cut.elapsed());
    cluster.machines.boot(3).unwrap();
    start_agent(&cluster.machines, 3);

    wait_for("all transfers but the slow one to end", TIMEOUT, || {
        std::thread::sleep(Duration::from_millis(500));
        let annotations = cluster.kubectl.kubectl(&["get", "pv", "-o", "jsonpath={.items[*].metadata.annotations}"])?;
        Ok((annotations.matches("coxswain/transfer").count() <= 1).then_some(()))
    })
    .unwrap();
    assert_eq!([slow.resume(), committed.resume()], [None, None]);
    for command in late {
        let error = command.resume().unwrap();
        assert!(error.contains("the cluster has ended the transfer"), "{error}");
    }
    let found = [1, 2, 3].map(|number| contents(&cluster.storage(number)));
    assert_eq!(found, ["committed slow split split2", "copied copied2 marked", "restored"]);
    for app in apps.iter().map(|claims| claims[0]).chain(["restored"]) {
        cluster.wait_output(&format!("{app}-0"), &format!("cat /{app}/file"), &format!("{app}\n"));
    }
    a_move_succeeds_although_its_pod_cannot_be_watched(&cluster);
}

/// Adds a context to the server's kubeconfig, in which the administrator impersonates the user of that name.
fn add_context(cluster: &Three, name: &str) {
    let text = cluster.kubectl.kubectl(&["config", "view", "--raw", "-o", "json"]).unwrap();
    let mut config: Value = serde_json::from_str(&text).unwrap();
    for (list, entry, field) in [("users", "user", "as"), ("contexts", "context", "user")] {
        let mut copy = config[list][0].clone();
        copy["name"] = json!(name);
        copy[entry][field] = json!(name);
        config[list].as_array_mut().unwrap().push(copy);
    }
    fs::write(cluster.machines.machine(1).data().join("kubeconfig"), config.to_string()).unwrap();
}

/// Here the user loses the right to list Pods when the transfer ends. A partition at that moment has the same effect.
fn a_move_succeeds_although_its_pod_cannot_be_watched(cluster: &Three) {
    let kubectl = |line: &str| cluster.kubectl.kubectl(&Vec::from_iter(line.split(' ')));
    for (role, resources) in [("volumes", "nodes,nodes/proxy,pv,pvc,statefulsets"), ("pods", "pods")] {
        kubectl(&format!("create clusterrole {role} --verb=* --resource={resources}")).unwrap();
        kubectl(&format!("create clusterrolebinding {role} --clusterrole={role} --user=mover")).unwrap();
    }
    let wait_for_right = |expected: bool| {
        let may_list = || kubectl("auth can-i list pods --as=mover").is_ok();
        wait_for("the right to change", TIMEOUT, || Ok((may_list() == expected).then_some(()))).unwrap();
    };
    wait_for_right(true);
    add_context(cluster, "mover");
    let moving = Paused::at(cluster, "volume move marked m1 --context mover", "mover", "volume discarded");
    kubectl("delete clusterrolebinding pods").unwrap();
    wait_for_right(false);
    let output = moving.finish();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(
        output.status.success() && stderr.contains("warning: cannot check whether the Pod has started"),
        "{stderr}"
    );
    cluster.wait_output("marked-0", "cat /marked/file", "marked\n");
}
