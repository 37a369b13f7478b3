//! What a user with `edit` in one namespace gains by Coxswain's annotations on a Pod: nothing.

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};
use testkit::cluster::Cluster;

const COMPOSE: &str = "coxswain/compose";

/// Prints the file `own/file` through the first mount, and whether it can write there.
fn pod(name: &str, mounts: &Value, options: &Value) -> Value {
    let items = ["own/file", "other/file"].map(|path| json!({"key": "text", "path": path}));
    let script = "cat /own/file; touch /own/file 2>/dev/null || echo ' read-only'; ls /.cox-node-writes 2>/dev/null; :";
    json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "annotations": {COMPOSE: options.to_string()}},
        "spec": {"restartPolicy": "Never",
            "containers": [{"name": "c", "image": "shell:dev", "imagePullPolicy": "Never",
                "command": ["sh", "-c", script], "volumeMounts": mounts}],
            "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "guarded"}},
                {"name": "files", "configMap": {"name": "release", "items": items}}]}})
}

/// Needs the default StorageClass.
pub fn grant_nothing(cluster: &Cluster) {
    for line in [
        "create rolebinding editor --clusterrole=edit --user=editor",
        "create role patcher --verb=get,patch --resource=pods",
        "create rolebinding patcher --role=patcher --user=patcher",
        "create configmap release --from-literal=text=new",
    ] {
        cluster.kubectl(&line.split(' ').collect::<Vec<_>>()).unwrap();
    }
    cluster.apply(&crate::claim("guarded", "local-path")).unwrap();
    let run = |name: &str, mounts: Value, options: Value| {
        let file = cluster.home().join(format!("{name}.json"));
        fs::write(&file, pod(name, &mounts, &options).to_string()).unwrap();
        cluster.kubectl(&["create", "--as=editor", "-f", file.to_str().unwrap()]).unwrap();
        cluster.wait(&["pod", name], "Succeeded", |pod| pod["status"]["phase"] == "Succeeded").unwrap();
        cluster.kubectl(&["logs", name]).unwrap()
    };
    let own = json!({"name": "v", "mountPath": "/own", "subPath": "own", "readOnly": true});
    run("first", json!([own]), json!({}));
    let volume = cluster.get(&["pvc", "guarded"]).unwrap()["spec"]["volumeName"].as_str().unwrap().to_owned();
    let root = cluster.get(&["pv", &volume]).unwrap()["spec"]["local"]["path"].as_str().map(PathBuf::from).unwrap();
    for directory in ["own", "other"] {
        fs::create_dir_all(root.join(directory)).unwrap();
        fs::write(root.join(directory).join("file"), "old").unwrap();
    }

    let synced = ["own", "other"].map(|path| json!({"volume": "v", "path": path, "committed": "files"}));
    let options = json!({"container": "c", "synced": synced});
    assert_eq!(run("reader", json!([own]), options.clone()), "old read-only\n");
    let for_node = json!({"name": "v", "mountPath": "/.cox-node-writes/0", "subPath": "own"});
    assert_eq!(run("updated", json!([own, for_node]), options), "new read-only\n");
    assert_eq!(fs::read_to_string(root.join("other/file")).unwrap(), "old");
    assert_eq!(fs::read_dir(&root).unwrap().count(), 2, "the node wrote into the claim's root");

    let long = "x".repeat(5000);
    for (user, key, value, expected) in [
        ("patcher", "coxswain/backup-command", "id", "pods/exec"),
        ("patcher", "coxswain/move", "true", "pods/eviction"),
        ("editor", "coxswain/backup-command", "id", ""),
        ("editor", "coxswain/max-pause", &long, "at most 4 KiB"),
        ("editor", COMPOSE, "{}", "cannot be changed"),
    ] {
        let (user, pair) = (format!("--as={user}"), format!("{key}={value}"));
        let result = cluster.kubectl(&["annotate", "--overwrite", &user, "pod", "reader", &pair]);
        let error = result.err().map(|error| format!("{error:#}")).unwrap_or_default();
        assert!(error.contains(expected) && error.is_empty() == expected.is_empty(), "{user} {key}: {error}");
    }
    cluster.kubectl(&["delete", "pod", "first", "reader", "updated"]).unwrap();
}
