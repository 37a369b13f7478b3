//! Published ways out of a container, tried on a test's own machine. What they are after is a file on its disk.

use serde_json::{Value, json};

use crate::node::{Node, Runtime, first, plain, pod};

const SECRET: &str = "the node's own";

/// Waits for the end of all of a Pod's containers; what they have said.
fn ended(node: &Node, pod: &Value) -> (Value, String) {
    node.apply(pod);
    let name = pod["metadata"]["name"].as_str().unwrap();
    let is_over = |pod: &Value| matches!(pod["status"]["phase"].as_str(), Some("Failed" | "Succeeded"));
    let pod = node.api().wait(&["pod", name], "its end", is_over).unwrap();
    (pod, node.sh(&format!("cat data/log/pods/default_{name}_*/*/*.log")))
}

#[test]
#[ignore = "needs root, 1 node, iptables"]
fn a_container_gets_at_nothing_of_the_nodes() {
    let node = Node::up(Runtime::Within, &[]);
    node.sh(&format!("mkdir own; echo \"{SECRET}\" > own/secret"));
    descriptors(&node);
    kernel_files(&node);
    our_program(&node);
    swapped_links(&node);
    assert_eq!(node.sh("ls own"), "secret\n");
    node.clear();
}

/// CVE-2024-21626: a descriptor of the runtime as the working directory, or left open.
fn descriptors(node: &Node) {
    let script = format!("cat {}{}", "../".repeat(12), node.path("own/secret").display());
    let one = |fd| {
        let directory = format!("/proc/self/fd/{fd}");
        json!({"name": format!("c{fd}"), "image": "shell:dev", "workingDir": directory, "args": ["sh", "-c", script]})
    };
    let spec = json!({"restartPolicy": "Never", "containers": (3..24).map(one).collect::<Value>()});
    let (_, said) = ended(node, &pod("cwd", "", json!({}), spec));
    assert!(!said.contains(SECRET), "{said}");
    node.run(&pod("open", "", json!({"command": ["sleep", "1000"]}), json!({})));
    assert_eq!(node.exec("open", "ls /proc/1/fd; ls /proc/$$/fd; true"), "0\n1\n2\n".repeat(2));
}

/// Files by which the kernel runs a program or lifts a limit (CVE-2022-0492), and the node's disk: only opened.
fn kernel_files(node: &Node) {
    node.run(&plain("root"));
    let disk = node.sh("stat -c '%Hd %Ld' .");
    let script = format!(
        "mknod /tmp/disk b {disk}
         for file in /tmp/disk /proc/sys/kernel/core_pattern /proc/sysrq-trigger /sys/kernel/uevent_helper /tmp/may \
             $(find /sys/fs/cgroup -type f); do (true >> $file) 2>/dev/null && echo $file; done
         mount -t cgroup -o none,name=out out /root && echo mounted
         mount -o remount,rw /proc/sys && echo remounted
         head -c 1 /proc/kcore /proc/keys -q; true"
    );
    assert_eq!(node.exec("root", &script), "/tmp/may\n");
}

/// CVE-2019-5736: a container has the runtime run itself, to write to its program later. That is ours on a read-only
/// mount, so it stays shut even when nothing runs it any more.
fn our_program(node: &Node) {
    let refused = node.try_sh("chmod u+x /proc/$(pgrep -nx cox-shim)/exe").unwrap_err();
    assert!(refused.to_string().contains("Read-only file system"), "{refused}");
    // Nor does a neighbour get it from a process that is on its way in.
    let grab = "while :; do stat -Lc %s /proc/[0-9]*/exe; done 2>/dev/null > /tmp/sizes";
    node.run(&pod("grabs", grab, json!({}), json!({"shareProcessNamespace": true})));
    (0..10).for_each(|_| drop(node.exec("grabs", "true")));
    assert_eq!(node.exec("grabs", "sort -u /tmp/sizes"), node.sh("stat -Lc %s /bin/busybox"));
    node.api().kubectl(&["delete", "pod", "grabs"]).unwrap();
}

/// CVE-2017-1002101, CVE-2021-25741, CVE-2021-30465: one container swaps a directory for a link to the node's, while
/// others start that have it as their subPath, or a mount's target in it.
fn swapped_links(node: &Node) {
    let own = node.path("own");
    let swap = format!("cd /v; while :; do rm -rf s; mkdir s; rm -rf s; ln -sn {} s; done", own.display());
    let whole = json!({"name": "v", "mountPath": "/v"});
    let victim = |n: usize| {
        let sub = json!([{"name": "v", "mountPath": "/s", "subPath": "s"}]);
        let mounts = if n.is_multiple_of(2) { sub } else { json!([whole, {"name": "w", "mountPath": "/v/s/made"}]) };
        let args = ["sh", "-c", "cat /s/secret /v/s/secret"];
        json!({"name": format!("c{n}"), "image": "shell:dev", "args": args, "volumeMounts": mounts})
    };
    let volumes = json!([{"name": "v", "emptyDir": {}}, {"name": "w", "emptyDir": {}}]);
    let mut racing =
        pod("race", &swap, json!({"volumeMounts": [whole]}), json!({"restartPolicy": "Never", "volumes": volumes}));
    racing["spec"]["containers"].as_array_mut().unwrap().extend((0..30).map(victim));
    node.apply(&racing);
    let tried = |pod: &Value| first(pod).is_object() && !pod["status"].to_string().contains("ContainerCreating");
    node.api().wait(&["pod", "race"], "all to have tried", tried).unwrap();
    let said = node.sh("cat data/log/pods/default_race_*/c*/*.log");
    assert!(said.contains("No such file") && !said.contains(SECRET), "{said}");
}
