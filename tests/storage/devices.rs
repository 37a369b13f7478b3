//! Device plugins and CDI devices in Pods.

use std::time::Duration;

use serde_json::{Value, json};
use testkit::cluster::PATIENCE as TIMEOUT;
use testkit::kubectl::Kubectl;
use testkit::machines::Machines;
use testkit::net::run;
use testkit::{images, wait_for};

use crate::COX;
use crate::device_plugin::{Plugin, RESOURCE, register};

const SPEC: &str = include_str!("cdi/gpu.yaml");
const PROBE: &str = include_str!("cdi/probe.sh");
const PROBED: &str = "7 linked 0 44 1 3 read not-write\n";

fn shell(machines: &Machines, script: &str, argument: &str) -> anyhow::Result<String> {
    run(machines.machine(1).command("sh")?.args(["-c", script, argument]))
}

fn start(machines: &Machines) -> Kubectl {
    shell(machines, r#"mkdir -p /run/cdi && printf %s "$0" > /run/cdi/gpu.yaml"#, SPEC).unwrap();
    run(&mut machines.cox(1, &["server", "--detach"]).unwrap()).unwrap();
    machines.kubectl().unwrap()
}

fn container(name: &str, count: u32, script: &str) -> Value {
    let resources = json!({"limits": {RESOURCE: count}});
    json!({"name": name, "image": "shell:dev", "command": ["sh", "-c", script], "resources": resources})
}

fn create(kubectl: &Kubectl, name: &str, mut spec: Value) {
    spec["containers"] = json!([container("main", 1, "sleep 3600")]);
    spec["terminationGracePeriodSeconds"] = json!(0);
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    kubectl.apply(&pod.to_string()).unwrap();
}

fn wait_for_amounts(kubectl: &Kubectl, capacity: &str, allocatable: &str) {
    let has = |node: &Value| {
        node["status"]["capacity"][RESOURCE] == capacity && node["status"]["allocatable"][RESOURCE] == allocatable
    };
    kubectl.wait(&["node", "m1"], &format!("{allocatable} of {capacity} devices"), has).unwrap();
}

fn wait_for_device(kubectl: &Kubectl, pod: &str, id: &str, health: &str) -> Value {
    let expected = json!([{"name": RESOURCE, "resources": [{"resourceID": id, "health": health}]}]);
    let has = |pod: &Value| {
        let status = &pod["status"]["containerStatuses"][0];
        status["allocatedResourcesStatus"] == expected && status["ready"] == true
    };
    kubectl.wait(&["pod", pod], &format!("device {id} to be {health}"), has).unwrap()
}

fn wait_for_plugin_error(kubectl: &Kubectl, pod: &str) {
    let message = "cannot allocate example.test/gpu: its device plugin is not running";
    let has = |pod: &Value| pod["status"]["containerStatuses"][0]["state"]["waiting"]["message"] == message;
    kubectl.wait(&["pod", pod], message, has).unwrap();
}

#[test]
#[ignore = "needs root, 1 node"]
fn devices_stay_with_their_containers_through_a_restart_and_a_reboot() {
    let mut machines = Machines::new(COX, 1).unwrap();
    let kubectl = start(&machines);
    let archive = machines.home().join("shell.tar");
    images::shell().unwrap().write(&archive).unwrap();
    run(machines.cox(1, &["image", "load"]).unwrap().arg(&archive)).unwrap();
    let root = machines.machine(1).data().join("kubelet");
    let directory = root.join("device-plugins");
    let plugin = Plugin::start(&directory);
    let _invalid = register(&directory, "cpu");
    wait_for_amounts(&kubectl, "3", "3");
    let is_reported = |events: &Value| events.to_string().contains("cannot register the device plugin for cpu");
    kubectl.wait(&["events", "--field-selector=reason=DevicePluginFailed"], "the refusal", is_reported).unwrap();

    // The main container takes one of the init container's two.
    create(&kubectl, "first", json!({"initContainers": [container("init", 2, "test $GPUS = cb")]}));
    wait_for_device(&kubectl, "first", "b", "Healthy");
    assert_eq!(plugin.calls(), ["Allocate cb", "PreStart cb", "Allocate b", "PreStart b"]);
    assert_eq!(kubectl.kubectl(&["exec", "first", "-c", "main", "--", "sh", "-c", PROBE]).unwrap(), PROBED);
    let hook_ran = |file| shell(&machines, r#"grep -q '"status":"\(creating\|stopped\)"' $0"#, file).map(Some);
    wait_for("the hooks on the node", TIMEOUT, || hook_ran("/run/created").and(hook_ran("/run/stopped"))).unwrap();
    let client = grpc::Client::new(&root.join("pod-resources/kubelet.sock"));
    let list =
        async { client.call_encoded("/v1.PodResourcesLister/List", bytes::Bytes::new(), None::<Duration>).await };
    let list = String::from_utf8_lossy(&plugin.runtime.block_on(list).unwrap()).into_owned();
    assert!(
        list.contains("\n\x05first\x12\x07default\x1a\x1d\n\x04main\x12\x15\n\x10example.test/gpu\x12\x01b"),
        "{list:?}"
    );
    plugin.unhealthy.send_replace("b");
    wait_for_amounts(&kubectl, "3", "2");
    wait_for_device(&kubectl, "first", "b", "Unhealthy");
    plugin.unhealthy.send_replace("");
    wait_for_amounts(&kubectl, "3", "3");

    // After a restart, a Pod waits for the plugin, and does not get the devices of the first.
    drop(plugin);
    wait_for_amounts(&kubectl, "3", "0");
    let data = machines.machine(1).data();
    shell(&machines, "kill -9 $(cat $0/cox.pid) && flock $0/cox.lock true", data.to_str().unwrap()).unwrap();
    let kubectl = start(&machines);
    create(&kubectl, "second", json!({"nodeName": "m1"}));
    wait_for_plugin_error(&kubectl, "second");
    wait_for("a diagnosis", TIMEOUT, || {
        let text = String::from_utf8(machines.cox(1, &["why", "pod/second"])?.output()?.stdout)?;
        Ok(text.contains("container main waits for a device of example.test/gpu").then_some(()))
    })
    .unwrap();
    let plugin = Plugin::start(&directory);
    wait_for_device(&kubectl, "second", "a", "Healthy");
    let first = wait_for_device(&kubectl, "first", "b", "Healthy");
    assert_eq!(first["status"]["containerStatuses"][0]["restartCount"], 0);
    create(&kubectl, "excess", json!({"nodeName": "m1"}));
    let is_refused = |pod: &Value| pod["status"]["reason"] == "OutOfexample.test/gpu";
    kubectl.wait(&["pod", "excess"], "its refusal", is_refused).unwrap();
    kubectl.kubectl(&["delete", "pod", "first"]).unwrap();

    // After a reboot the plugin prepares the same device again, although it prefers another.
    drop(plugin);
    machines.cut_power(1);
    machines.boot(1).unwrap();
    shell(&machines, "echo rebooted > /run/id && mount --bind /run/id $0", "/proc/sys/kernel/random/boot_id").unwrap();
    let kubectl = start(&machines);
    wait_for_plugin_error(&kubectl, "second");
    let plugin = Plugin::start(&root.join("plugins_registry"));
    wait_for_device(&kubectl, "second", "a", "Healthy");
    assert_eq!(plugin.calls(), ["Allocate a", "PreStart a"]);
    create(&kubectl, "third", json!({}));
    wait_for_device(&kubectl, "third", "c", "Healthy");

    // Without a checkpoint, as after a restore from a backup, it does not start without a device.
    drop(plugin);
    machines.cut_power(1);
    std::fs::remove_file(root.join("device-checkpoint")).unwrap();
    machines.boot(1).unwrap();
    wait_for_plugin_error(&start(&machines), "third");
}
