//! /var/log/pods and /var/log/containers, as Debian's rsyslog reads them from a Pod that mounts only /var/log.

use std::path::PathBuf;

use serde_json::json;
use testkit::kubectl::PATIENCE;
use testkit::net::run;
use testkit::{Image, debian, tools, wait_for};

use crate::node::{FOREVER, Node, Runtime, pod};

/// mmkubernetes takes the Pod's name from the file's name, and its labels from the API.
const RSYSLOG_CONFIG: &str = r#"
global(workDirectory="/tmp")
module(load="imfile")
module(load="mmkubernetes" kubernetesurl="https://10.96.0.1"
    tls.cacert="/var/run/secrets/kubernetes.io/serviceaccount/ca.crt"
    tokenfile="/var/run/secrets/kubernetes.io/serviceaccount/token")
template(name="record" type="string" string="%$!kubernetes!labels!app%/%$!kubernetes!container_name% %msg%\n")
input(type="imfile" file="/var/log/containers/*.log" tag="k8s" addMetadata="on")
action(type="mmkubernetes")
action(type="omfile" file="/tmp/shipped" template="record")
"#;

/// `shell:dev`, with rsyslog as its default command.
fn image() -> Image {
    let root = tools::folder().join("rsyslog").canonicalize().expect("rsyslog is missing: run `scripts/install test`");
    let modules = root.join(format!("usr/lib/{}-linux-gnu/rsyslog", std::env::consts::ARCH));
    let daemon = root.join("usr/sbin/rsyslogd");
    // rsyslog loads the `lm` modules on demand, so ldd does not list them.
    let names = ["imfile.so", "mmkubernetes.so", "lmnet.so", "lmregexp.so"];
    let mut programs: Vec<PathBuf> = names.map(|name| modules.join(name)).into();
    programs.push(daemon.clone());
    let command = [daemon.to_str().unwrap(), "-n", "-iNONE", "-M", modules.to_str().unwrap()];
    let image = Image::named("docker.io/library/shell:dev").busybox().unwrap().command(&command);
    debian::with_programs(image.file("/etc/rsyslog.conf", RSYSLOG_CONFIG.as_bytes(), 0o644), &programs).unwrap()
}

#[test]
#[ignore = "needs root, 1 node, rsyslog"]
fn rsyslog_ships_every_log_once_the_node_has_var_log() {
    let node = Node::prepare(Runtime::Within, &[]);
    let cox = |words: &[&str]| run(&mut node.machines.cox(1, words).unwrap()).unwrap();
    let up = || cox(&["up", "--detach", "--kubelet-arg=container-log-max-size=2Ki"]);

    // While another kubelet has the paths, the logs are only in the data directory, as before an upgrade.
    node.sh("mkdir -p /var/log/pods/theirs");
    let refusal = "/var/log/pods/theirs belongs to another kubelet";
    for output in [up(), cox(&["status"])] {
        assert!(output.contains(refusal), "{output}");
    }
    let (api, archive) = (node.api(), node.path("image.tar"));
    image().write(&archive).unwrap();
    cox(&["image", "load", archive.to_str().unwrap()]);
    api.kubectl(&["create", "clusterrolebinding", "logs", "--clusterrole=view", "--serviceaccount=default:default"])
        .unwrap();
    let mounts = json!([{"name": "logs", "mountPath": "/var/log", "readOnly": true}]);
    let volumes = json!({"volumes": [{"name": "logs", "hostPath": {"path": "/var/log"}}]});
    node.apply(&pod("rsyslog", "", json!({"command": null, "volumeMounts": mounts}), volumes));
    let old = node.run(&pod("old", &format!("echo before; {FOREVER}"), json!({}), json!({})));
    let collector = api.wait_ready("rsyslog").unwrap();
    assert_eq!(node.sh("find /var/log -mindepth 1"), "/var/log/pods\n/var/log/pods/theirs\n");

    cox(&["down"]);
    node.sh("rmdir /var/log/pods/theirs");
    for output in [up(), cox(&["status"])] {
        assert!(!output.contains("log collectors"), "{output}");
    }
    let shipped = |source: &str, text: &str| {
        let is_record = |line: &str| line.starts_with(source) && line.ends_with(&format!(" stdout F {text}"));
        let read = || api.kubectl(&["exec", "rsyslog", "--", "cat", "/tmp/shipped"]);
        let found = wait_for(text, PATIENCE, || Ok(read()?.lines().any(is_record).then_some(())));
        found.unwrap_or_else(|error| panic!("{error:#}\n{:?}\n{:?}", read(), api.kubectl(&["logs", "rsyslog"])));
    };
    shipped("old/main", "before");
    crate::node::assert_untouched(&api, &collector);

    node.exec("old", "seq 100 > /proc/1/fd/1");
    let new = node.run(&pod("new", &format!("echo hello; {FOREVER}"), json!({}), json!({})));
    shipped("new/main", "hello");
    let id = crate::node::first(&new)["containerID"].as_str().unwrap().rsplit('/').next().unwrap();
    let uid = |pod: &serde_json::Value| pod["metadata"]["uid"].as_str().unwrap().to_owned();
    let target = node.sh(&format!("readlink /var/log/containers/new_default_main-{id}.log"));
    assert_eq!(target, format!("/var/log/pods/default_new_{}/main/0.log\n", uid(&new)));
    assert!(node.exec("rsyslog", "touch /var/log/pods/x 2>&1; true").contains("Read-only"));

    let log = format!("/var/log/pods/default_old_{}/main/0.log", uid(&old));
    node.until(&format!("ls {log}.????????-?????? {log}"));
    // The container switches files just after the new one appears.
    wait_for("a line in the new file", PATIENCE, || {
        node.exec("old", "echo rotated > /proc/1/fd/1");
        node.try_sh(&format!("grep rotated {log}")).map(Some)
    })
    .unwrap();
    shipped("old/main", "rotated");

    // After the rotation: once a log is deleted, rsyslog 8.2302 may overlook another's new file, or resume that at the
    // deleted log's offset if it has the same inode number.
    api.kubectl(&["delete", "pod", "new"]).unwrap();
    node.until("! ls /var/log/pods /var/log/containers | grep new_");

    // The node did not create /var/log/pods.
    cox(&["reset", "--yes"]);
    assert_eq!(node.sh("find /var/log -mindepth 1; ! mountpoint -q /var/log/pods"), "/var/log/pods\n");
}
