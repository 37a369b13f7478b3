//! Kubelet, runtime, shim and machine are each killed at every step of a Pod's life: the Pod gets to its state, no
//! container runs twice, a bystander is not touched, and nothing is left.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use kubelet_runtime::faults::{FURTHER_PLACES, PLACES, VARIABLE};
use serde_json::{Value, json};
use testkit::disk::SmallDisk;
use testkit::kubectl::{PATIENCE, condition};
use testkit::net::run;
use testkit::registry::{ADDRESS, Registry};
use testkit::{Network, Service, images, wait_for};

use crate::node::{COX, FOREVER, KUBELET, Node, Runtime, assert_untouched, first, plain, pod};

/// A kill may let a life end without passing a later place; the next life passes it.
const LIVES: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Kubelet,
    Runtime,
    Shim,
    Machine,
}

struct Trial {
    victim: Victim,
    registry: Registry,
    node: Node,
    /// Places at which nobody was killed yet.
    ahead: BTreeSet<&'static str>,
    bystanders_shim: String,
}

/// It uses all that has a place. A container that finds another one of its kind alive says so on the machine's disk.
fn subject(node: &Node, life: usize) -> Value {
    let script = format!(
        "echo >> /disk/ran; /bin/ps > /tmp/ps; test $(grep -c '/disk/ra[n]' /tmp/ps) = 1 || cat /tmp/ps >> /disk/twice; \
         cat /sub /token/token > /memory/seen; {FOREVER}"
    );
    let mount = |name: &str| json!({"name": name, "mountPath": format!("/{name}")});
    let succeeds = json!({"exec": {"command": ["true"]}});
    let container = json!({
        "image": format!("{ADDRESS}/subject:{life}"),
        "ports": [{"containerPort": 80, "hostPort": 8080}],
        "resources": {"limits": {"memory": "64Mi"}, "requests": {"memory": "16Mi"}},
        "lifecycle": {"postStart": succeeds, "preStop": succeeds},
        "readinessProbe": {"exec": {"command": ["test", "-s", "/memory/seen"]}, "periodSeconds": 1, "timeoutSeconds": 9},
        "volumeMounts": [
            mount("disk"), mount("memory"), mount("token"), {"name": "token", "mountPath": "/sub", "subPath": "token"},
        ],
    });
    let volumes = json!([
        {"name": "disk", "hostPath": {"path": node.path("seen"), "type": "DirectoryOrCreate"}},
        {"name": "memory", "emptyDir": {"medium": "Memory"}},
        {"name": "token", "projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}},
    ]);
    pod(
        "subject",
        &script,
        container,
        json!({"hostPID": true, "volumes": volumes, "terminationGracePeriodSeconds": 20}),
    )
}

impl Trial {
    /// Kills the victim if somebody stands at a place, and starts it again. Whether one did.
    fn attend(&mut self) -> bool {
        let file = |node: &Node, place: &str| node.path(&format!("holds/{place}.reached"));
        let reached: Vec<_> = self.ahead.iter().copied().filter(|place| file(&self.node, place).exists()).collect();
        if reached.is_empty() {
            return false;
        }
        println!("{:?} is killed at {reached:?}", self.victim);
        let whom = match self.victim {
            Victim::Kubelet => KUBELET.to_owned(),
            Victim::Runtime => "pgrep -f '^[^ ]*cox runtime'".to_owned(),
            Victim::Shim => format!("pgrep -x cox-shim | grep -vx {}", self.bystanders_shim),
            Victim::Machine => String::new(),
        };
        if self.victim == Victim::Machine {
            self.node.machines.cut_power(1);
            self.node.machines.boot(1).unwrap();
            self.registry = Registry::on(self.node.machine(), self.node.machines.home()).unwrap();
        } else {
            self.node.kill(&whom);
        }
        for place in reached {
            self.ahead.remove(place);
            std::fs::remove_file(file(&self.node, place)).unwrap();
        }
        match self.victim {
            Victim::Kubelet | Victim::Machine => self.node.spawn_kubelet(),
            Victim::Runtime => self.node.spawn_runtime(),
            Victim::Shim => {}
        }
        true
    }

    /// Runs kubectl until it succeeds and what it prints `holds`, and attends meanwhile.
    fn until(&mut self, words: &[&str], holds: impl Fn(&Value) -> bool) {
        let mut since = Instant::now();
        loop {
            let api = self.node.api();
            let said = std::thread::scope(|scope| {
                let asking = scope.spawn(|| api.kubectl(&[&["--request-timeout=20s"], words].concat()));
                let next = Instant::now() + Duration::from_millis(500);
                while !asking.is_finished() || Instant::now() < next {
                    if self.attend() {
                        since = Instant::now();
                    }
                    std::thread::sleep(Duration::from_millis(5));
                }
                asking.join().unwrap()
            });
            if said.as_ref().is_ok_and(|text| holds(&serde_json::from_str(text).unwrap_or_default())) {
                return;
            }
            let described = || api.kubectl(&["describe", "pod", "subject"]).unwrap_or_default();
            assert!(since.elapsed() < PATIENCE, "{:?}: {words:?}: {:?}\n{}", self.victim, said.err(), described());
        }
    }

    fn life(&mut self, number: usize) {
        let image = images::shell().unwrap().file("/life", &[number as u8], 0o644);
        self.registry.push_on(self.node.machine(), &image, &format!("subject:{number}")).unwrap();
        let file = self.node.path("subject.json");
        std::fs::write(&file, subject(&self.node, number).to_string()).unwrap();
        let get = ["get", "pod", "subject", "--ignore-not-found", "-ojson"];
        let is_ready = |pod: &Value| condition(pod, "Ready") == Some("True");
        self.until(&["apply", "--validate=false", "-f", file.to_str().unwrap()], |_| true);
        self.until(&get, is_ready);
        let more = r#"{"spec":{"containers":[{"name":"main","resources":{"limits":{"memory":"96Mi"}}}]}}"#;
        self.until(&["patch", "pod", "subject", "--subresource=resize", "-p", more], |_| true);
        self.until(&get, |pod| is_ready(pod) && first(pod)["resources"]["limits"]["memory"] == "96Mi");
        // One set of files in the volume, and the limit in fact.
        let look =
            "cd /sys/fs/cgroup; echo [$(ls -d /token/..2* | wc -l), $(cat memory.max memory/memory.limit_in_bytes)]";
        self.until(&["exec", "subject", "--", "sh", "-c", look], |seen| *seen == json!([1, 96 << 20]));
        if number > 0 {
            // It does not end by itself, and has to be killed.
            self.node.sh("pkill -STOP -f '^sh -c echo' || true");
        }
        self.until(&["delete", "pod", "subject", "--wait=false", "--ignore-not-found", "--grace-period=2"], |_| true);
        self.until(&get, Value::is_null);
    }
}

fn kill_at_each_place(victim: Victim) {
    let is_apart = matches!(victim, Victim::Kubelet | Victim::Runtime);
    let node = Node::prepare(if is_apart { Runtime::Apart } else { Runtime::Within }, &[]);
    node.configure(json!({"crashLoopBackOff": {"maxContainerRestartPeriod": "1s"}}));
    node.use_plugins();
    let node = node.started();
    // On a machine that loses its power nobody stands by.
    let bystander = (victim != Victim::Machine).then(|| node.run(&plain("bystander")));
    let bystanders_shim = node.sh("cat data/run/shim/*.pid || true");
    let ahead: BTreeSet<_> = PLACES.into_iter().chain(FURTHER_PLACES).collect();
    ahead.iter().for_each(|place| std::fs::write(node.path("holds").join(place), "").unwrap());
    let registry = Registry::on(node.machine(), node.machines.home()).unwrap();
    let mut trial = Trial { victim, registry, node, ahead, bystanders_shim };
    let mut lives = 0;
    while !trial.ahead.is_empty() {
        assert!(lives < LIVES, "{victim:?}: nobody comes to {:?}", trial.ahead);
        trial.life(lives);
        lives += 1;
    }
    trial.until(&["get", "nodes"], |_| true);
    let node = &trial.node;
    assert_eq!(node.sh("cat seen/twice || true"), "", "{victim:?}");
    if victim == Victim::Kubelet {
        assert_eq!(node.sh("cat seen/ran").lines().count(), lives, "a kubelet's end is nothing to a container");
    }
    bystander.iter().for_each(|before| assert_untouched(&node.api(), before));
    node.clear();
}

/// Side by side, for they mostly wait.
#[test]
#[ignore = "long; needs root, 4 nodes, cni, iptables, registry, skopeo"]
fn whoever_is_killed_at_whichever_step() {
    std::thread::scope(|scope| {
        for victim in [Victim::Kubelet, Victim::Runtime, Victim::Shim, Victim::Machine] {
            scope.spawn(move || kill_at_each_place(victim));
        }
    });
}

/// The trial above keeps what the machine's memory had of its disk; this one does not.
#[test]
#[ignore = "needs root, busybox, e2fsprogs, procps, registry, skopeo"]
fn a_layer_that_was_unpacked_when_the_power_went_is_whole() {
    let (network, home) = (Network::lonely().unwrap(), tempfile::tempdir().unwrap());
    let disk = SmallDisk::journaled(64).unwrap();
    let registry = Registry::start(&network, home.path()).unwrap();
    registry.push(&network, &images::shell().unwrap(), "shell:1", home.path()).unwrap();
    let (wanted, data) = (home.path().join("layers unpacked"), disk.path().join("data"));
    std::fs::write(&wanted, "").unwrap();
    let mut pull = network.command(COX);
    pull.args(["image", "pull", &format!("{ADDRESS}/shell:1"), "--data-dir"]).arg(&data).env(VARIABLE, home.path());
    let pulling = Service::start(&mut pull, &home.path().join("log")).unwrap();
    wait_for("the layers", PATIENCE, || Ok((!wanted.exists()).then_some(()))).unwrap();
    // Names come to the disk with anybody's sync, contents do not.
    std::fs::File::open(data.join("runtime/layers")).unwrap().sync_all().unwrap();
    disk.cut_power().unwrap();
    pulling.kill().unwrap();
    disk.restart().unwrap();
    run(&mut pull).unwrap();
    run(network.command("sh").args(["-c", "cmp /bin/busybox runtime/layers/*/fs/bin/busybox"]).current_dir(data))
        .unwrap();
}
