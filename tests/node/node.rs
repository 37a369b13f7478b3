//! A cluster of one machine, with its runtime in the same process or in another; and the Pods that these tests make.

use std::path::PathBuf;
use std::process::Command;

use kubelet_runtime::faults;
use serde_json::{Value, json};
use testkit::kernel::Traces;
use testkit::kubectl::{PATIENCE, condition};
use testkit::machines::Machine;
use testkit::net::run;
use testkit::{Kubectl, Machines, Service, containerd, images, wait_for};

pub const COX: &str = env!("CARGO_BIN_EXE_cox");
pub const FOREVER: &str = "trap 'exit 0' TERM; while :; do sleep 1000 & wait; done";
/// Prints the process that has the kubelet.
pub const KUBELET: &str = "pgrep -f '^[^ ]*cox up'";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Runtime {
    Within,
    /// `cox runtime`, behind its socket.
    Apart,
    Containerd,
}

pub struct Node {
    runtime: Runtime,
    flags: Vec<String>,
    services: Vec<Service>,
    pub machines: Machines,
}

impl Node {
    /// A machine on which nothing runs yet. `flags` are for `cox up`.
    pub fn prepare(runtime: Runtime, flags: &[&str]) -> Node {
        let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let node = Node { runtime, flags, services: Vec::new(), machines: Machines::new(COX, 1).unwrap() };
        node.sh("mkdir holds net.d kubelet.d");
        node
    }

    /// One that is Ready and has the image `shell:dev`.
    pub fn up(runtime: Runtime, flags: &[&str]) -> Node {
        Node::prepare(runtime, flags).started()
    }

    pub fn started(mut self) -> Node {
        self.start_runtime();
        self.start_kubelet();
        let archive = self.path("shell.tar");
        images::shell().unwrap().write(&archive).unwrap();
        match self.runtime {
            Runtime::Containerd => containerd::load(self.machine(), &archive).unwrap(),
            _ => drop(run(self.machines.cox(1, &["image", "load"]).unwrap().arg(archive)).unwrap()),
        }
        self
    }

    pub fn start_runtime(&mut self) {
        self.sh("mount --make-rshared /");
        match self.runtime {
            Runtime::Within => {}
            Runtime::Containerd => self.services.push(containerd::start(self.machine()).unwrap()),
            Runtime::Apart => {
                self.sh("rm -f /run/cox/runtime.sock");
                self.spawn_runtime();
                self.until("test -S /run/cox/runtime.sock");
            }
        }
    }

    /// `cox runtime`, without waiting for it.
    pub fn spawn_runtime(&mut self) {
        self.services.push(Service::start(&mut self.cox(&["runtime"]), &self.path("runtime.log")).unwrap());
    }

    pub fn start_kubelet(&self) {
        run(self.kubelet().arg("--detach")).unwrap();
    }

    /// Without waiting for it.
    pub fn spawn_kubelet(&mut self) {
        self.services.push(Service::start(&mut self.kubelet(), &self.path("data/log/cox.log")).unwrap());
    }

    fn kubelet(&self) -> Command {
        let mut command = self.cox(&["up"]);
        command.arg(format!("--kubelet-arg=config-dir={}", self.path("kubelet.d").display())).args(&self.flags);
        command.args(match self.runtime {
            Runtime::Within => None,
            Runtime::Apart => Some("--container-runtime-endpoint=unix:///run/cox/runtime.sock"),
            Runtime::Containerd => Some(containerd::FLAG),
        });
        command
    }

    fn cox(&self, words: &[&str]) -> Command {
        let mut command = self.machines.cox(1, words).unwrap();
        command.arg("--cni-conf-dir").arg(self.path("net.d")).env(faults::VARIABLE, self.path("holds"));
        command
    }

    /// Kills the machine's processes that a command prints, and waits for their end.
    pub fn kill(&self, whom: &str) {
        let pids = self.sh(&format!("for pid in $({whom}); do kill -9 $pid || true; echo $pid; done"));
        // Threads end one by one, and locks with the last.
        let threads = pids.lines().map(|pid| format!("test $(ls /proc/{pid}/task | wc -l) -le 1"));
        threads.for_each(|ended| drop(self.until(&ended)));
    }

    /// Fields of the KubeletConfiguration, from the next start on.
    pub fn configure(&self, mut fields: Value) {
        (fields["apiVersion"], fields["kind"]) =
            ("kubelet.config.k8s.io/v1beta1".into(), "KubeletConfiguration".into());
        std::fs::write(self.path("kubelet.d/test.conf"), fields.to_string()).unwrap();
    }

    /// From now on CNI plugins connect Pods.
    pub fn use_plugins(&self) {
        let network = containerd::network(self.machine(), "10.244.0.0/24");
        std::fs::write(self.path("net.d/10-pods.conflist"), network.to_string()).unwrap();
    }

    pub fn machine(&self) -> &Machine {
        self.machines.machine(1)
    }

    /// On the machine's disk.
    pub fn path(&self, name: &str) -> PathBuf {
        self.machine().dir.join(name)
    }

    pub fn api(&self) -> Kubectl {
        self.machines.kubectl().unwrap()
    }

    /// Runs a script on the machine, in its disk's directory. It sees no processes but the machine's.
    pub fn try_sh(&self, script: &str) -> anyhow::Result<String> {
        run(self.machine().command("sh")?.args(["-ec", &format!("cd {}\n{script}", self.machine().dir.display())]))
    }

    pub fn sh(&self, script: &str) -> String {
        self.try_sh(script).unwrap()
    }

    pub fn until(&self, script: &str) -> String {
        wait_for(script, PATIENCE, || self.try_sh(script).map(Some)).unwrap()
    }

    /// Makes the Pod and waits until it is Ready.
    pub fn run(&self, pod: &Value) -> Value {
        self.apply(pod);
        self.api().wait_ready(pod["metadata"]["name"].as_str().unwrap()).unwrap()
    }

    pub fn apply(&self, object: &Value) {
        self.api().apply(&object.to_string()).unwrap();
    }

    pub fn exec(&self, pod: &str, script: &str) -> String {
        self.api().kubectl(&["exec", pod, "--", "sh", "-c", script]).unwrap()
    }

    /// Waits for an event of this reason whose message has these words.
    pub fn event(&self, pod: &str, reason: &str, words: &str) {
        let selector = format!("--field-selector=involvedObject.name={pod},reason={reason}");
        let says = |event: &Value| event["message"].as_str().unwrap().contains(words);
        let found =
            self.api().wait(&["events", &selector], words, |all| all["items"].as_array().unwrap().iter().any(says));
        found.unwrap_or_else(|error| panic!("{error:#}\n{:?}", self.api().kubectl(&["get", "events"])));
    }

    /// Waits until the Node's condition is so.
    pub fn is(&self, kind: &str, status: &str) -> Value {
        self.api().wait(&["node", "m1"], kind, |node| condition(node, kind) == Some(status)).unwrap()
    }

    /// Deletes all Pods, and waits until nothing of any is left.
    pub fn clear(&self) {
        self.api().kubectl(&["delete", "pods", "--all", "--timeout=120s"]).unwrap();
        let others = "ip -o link show master cni0; ls -A /run/netns; ls ipam/pods | grep ^10; \
            iptables-save | grep DNAT.--to; ls -A data/log/containers; ls -A data/runtime/tmp; \
            pgrep -a 'sleep|runc|crun|runsc|^exe$'";
        let cleared = wait_for("nothing to be left", PATIENCE, || {
            let (traces, others) = (Traces::on(self.machine())?, self.try_sh(&format!("set +e; {others}; true"))?);
            anyhow::ensure!(traces == Traces::default() && others.is_empty(), "{traces:#?}\n{others}");
            Ok(Some(()))
        });
        cleared.unwrap();
    }
}

/// A Pod that runs a script, with further fields of its container and of its spec.
pub fn pod(name: &str, script: &str, container: Value, spec: Value) -> Value {
    let with = |mut usual: Value, more: Value| {
        usual.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        usual
    };
    let container = with(json!({"name": "main", "image": "shell:dev", "command": ["sh", "-c", script]}), container);
    let spec = with(json!({"terminationGracePeriodSeconds": 2, "containers": [container]}), spec);
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}}, "spec": spec})
}

pub fn plain(name: &str) -> Value {
    pod(name, FOREVER, json!({}), json!({}))
}

/// A RuntimeClass with the name of its handler.
pub fn class(name: &str) -> Value {
    json!({"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": name}, "handler": name})
}

/// The status of a Pod's first container.
pub fn first(pod: &Value) -> &Value {
    &pod["status"]["containerStatuses"][0]
}

/// A Pod that was `before` so still has the same process.
pub fn assert_untouched(api: &Kubectl, before: &Value) {
    let now = api.wait_ready(before["metadata"]["name"].as_str().unwrap()).unwrap();
    assert_eq!(first(&now)["containerID"], first(before)["containerID"], "{now:#}");
}
