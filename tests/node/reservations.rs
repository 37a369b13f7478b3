//! The effect of reservations and CPU weights on busy Pods beside a busy system service.

use std::fs;
use std::ops::Range;

use kubelet_runtime::cgroup::Layout;
use serde_json::json;
use testkit::docker::Docker;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{Service, wait_for};

use crate::node::{KUBELET, Node, Runtime, assert_untouched, first, pod};

/// Names a top-level cgroup, like `system.slice`, and removes it on drop.
struct TestCgroup {
    layout: Layout,
    name: String,
}

impl TestCgroup {
    fn new(purpose: &str) -> Self {
        Self { layout: Layout::detect().unwrap(), name: format!("cox-test-{purpose}-{}", std::process::id()) }
    }
}

impl Drop for TestCgroup {
    fn drop(&mut self) {
        if let Err(error) = self.layout.remove(&self.name) {
            eprintln!("{error}");
        }
    }
}

/// A script that sleeps until it gets SIGUSR1, and then uses all the CPU time that it can get.
fn spinner(name: &str) -> String {
    format!("trap 'while :; do :; done' USR1; printf {name} > /proc/self/comm; sleep 1000 & wait")
}

/// Runs the spinners on one core until the first has had 3 s, and returns the CPU time of each. Other load on the
/// machine makes this take longer, but does not change the ratios.
fn compete<const N: usize>(node: &Node, names: [&str; N]) -> [f64; N] {
    let pids = names.map(|name| node.until(&format!("pgrep -ox {name}")).trim().to_owned()).join(" ");
    let core = "$(grep Cpus_allowed_list /proc/self/status | grep -o '[0-9]*$')";
    node.sh(&format!("for pid in {pids}; do taskset -pc {core} $pid; done; kill -USR1 {pids}"));
    let read = || -> Vec<f64> {
        let text = node.sh(&format!("sed -n 's/^se.sum_exec_runtime.* //p' $(printf '/proc/%s/sched ' {pids})"));
        text.lines().map(|milliseconds| milliseconds.parse::<f64>().unwrap() / 1e3).collect()
    };
    let read_at = |seconds| wait_for("CPU time", TIMEOUT, || Ok(Some(read()).filter(|now| now[0] > seconds))).unwrap();
    // The kernel needs a moment to move a group's weight to the core where its load is.
    let before = read_at(0.5);
    let after = read_at(before[0] + 3.0);
    node.sh(&format!("kill -STOP {pids}"));
    std::array::from_fn(|index| after[index] - before[index])
}

fn assert_ratio(what: &str, ratio: f64, expected: Range<f64>) {
    println!("{what}: {ratio:.3}");
    assert!(expected.contains(&ratio), "{what}: {ratio:.3} is outside {expected:?}");
}

#[test]
#[ignore = "needs root, 1 node"]
fn running_pods_get_only_what_is_not_reserved() {
    let node = Node::up(Runtime::Within, &[]);
    let pods = [
        ("guaranteed", json!({"limits": {"cpu": "50m", "memory": "32Mi"}})),
        ("burstable", json!({"requests": {"cpu": "150m"}})),
        ("besteffort", json!({})),
    ]
    .map(|(name, resources)| node.run(&pod(name, &spinner(name), json!({"resources": resources}), json!({}))));

    // This leaves 200m of CPU, 200 MiB and 50 processes.
    let number = |script| node.sh(script).trim().parse::<usize>().unwrap();
    let cpu = std::thread::available_parallelism().unwrap().get() * 1000 - 300;
    let memory = number("awk '/MemTotal/ {print $2}' /proc/meminfo") - (200 << 10);
    let pids = number("sort -n /proc/sys/kernel/pid_max /proc/sys/kernel/threads-max | head -1") - 50;
    node.configure(json!({
        "systemReserved": {"cpu": format!("{cpu}m"), "memory": format!("{memory}Ki")},
        "kubeReserved": {"cpu": "100m", "pid": pids.to_string()},
        "evictionHard": {"nodefs.available": "1Mi"},
    }));
    node.kill(KUBELET);
    node.start_kubelet();
    let run_to_end = |name, script| {
        node.apply(&pod(name, script, json!({}), json!({"restartPolicy": "Never"})));
        node.api().wait(&["pod", name], "its failure", |pod| pod["status"]["phase"] == "Failed").unwrap()
    };
    let greedy = run_to_end("memory", "exec dd if=/dev/zero of=/dev/null bs=250M count=1");
    assert_eq!(first(&greedy)["state"]["terminated"]["reason"], "OOMKilled");
    run_to_end("pids", "for n in $(seq 60); do sleep 1000 & done");
    assert!(node.api().kubectl(&["logs", "pids"]).unwrap().contains("can't fork"));

    let slice = TestCgroup::new("system");
    let directory = slice.layout.directory("cpu", &slice.name).unwrap();
    fs::create_dir(&directory).unwrap();
    let script = format!("echo 0 > {}/cgroup.procs; {}", directory.display(), spinner("service"));
    let mut command = node.machine().command("sh").unwrap();
    let _service = Service::start(command.args(["-c", &script]), &node.path("service.log")).unwrap();
    let [service, guaranteed, burstable, besteffort] =
        compete(&node, ["service", "guaranteed", "burstable", "besteffort"]);
    // 200m is 204 shares against 1024 on cgroup v1, and a weight of 8 against 100 on v2.
    let expected = if matches!(slice.layout, Layout::V1 { .. }) { 0.13..0.3 } else { 0.05..0.12 };
    assert_ratio("Pods to the service", (guaranteed + burstable + besteffort) / service, expected);
    assert_ratio("Burstable to Guaranteed", burstable / guaranteed, 2.0..4.5);
    assert_ratio("BestEffort to Burstable", besteffort / burstable, 0.0..0.3);
    for pod in &pods {
        assert_untouched(&node.api(), pod);
    }
}

#[test]
#[ignore = "needs root, 1 node, docker"]
fn cpu_shares_weigh_docker_containers_and_builds() {
    let node = Node::up(Runtime::Within, &[]);
    let exports = run(node.machines.cox(1, &["docker-env"]).unwrap().env("SHELL", "/bin/sh")).unwrap();
    let docker = Docker::new(node.api().entry, &exports, node.machines.home()).unwrap();
    // The default parent is shared with the containers of other tests.
    let parent = TestCgroup::new("docker");
    let flag = format!("--cgroup-parent={}", parent.name);
    for (name, shares) in [("heavy", "-c1024"), ("light", "-c256")] {
        docker.run(&["run", "-d", "--network=none", &flag, shares, "shell:dev", "sh", "-c", &spinner(name)]).unwrap();
    }
    fs::create_dir(node.path("context")).unwrap();
    fs::write(node.path("context/Dockerfile"), format!("FROM shell:dev\nRUN {}\n", spinner("step"))).unwrap();
    let mut command = docker.command(&["build", "--network=none", "--cpu-shares=256"]);
    let _build = Service::start(command.arg(node.path("context")), &node.path("build.log")).unwrap();
    let [heavy, light, step] = compete(&node, ["heavy", "light", "step"]);
    node.kill("pgrep -ox step");
    node.until("test -z \"$(ls data/builder/runs)\"");
    // 256 shares are a quarter of the default on cgroup v1, and 35% on v2.
    assert_ratio("the light to the heavy container", light / heavy, 0.15..0.5);
    assert_ratio("the build to the containers", step / (heavy + light), 0.15..0.5);
}
