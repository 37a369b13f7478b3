//! Commands and objects in a test's namespace of the shared cluster.

use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use serde_json::{Value, json};
use testkit::kubectl::condition;
use testkit::machines::Machine;
use testkit::net::run;
use testkit::shared::Shared;
use testkit::topology::{self, ROUTES, SERVERS};
use testkit::{Kubectl, Machines, wait_for};

use super::COX;

/// Ends a test that would hang. One wait can span an App's build and rollout on a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(300);
/// Serves the Pod's name on port 8080, logs a line, and then responds to each line of its standard input.
const WEB: &str = "mkdir /www; hostname >/www/index.html; httpd -p 8080 -h /www; echo started $HOSTNAME; \
    while read -r line; do echo $HOSTNAME read $line; done";

/// One test's view of the shared cluster. Machines are given by their numbers.
pub struct Lab {
    shared: Shared,
    /// A server that led neither the store nor the controllers when the test began.
    pub follower: usize,
}

impl Lab {
    /// Must be a test's first step.
    pub fn join() -> Self {
        let shared = Shared::join(COX).unwrap();
        Self { follower: topology::follower(shared.machines(), "kube-controller-manager").unwrap(), shared }
    }

    pub fn machines(&self) -> &Machines {
        self.shared.machines()
    }

    pub fn machine(&self, number: usize) -> &Machine {
        self.machines().machine(number)
    }

    pub fn namespace(&self) -> &str {
        self.shared.namespace()
    }

    /// A path that only this test uses, and that all machines see.
    pub fn file(&self, name: &str) -> String {
        format!("{}/{}-{name}", self.machines().home().display(), self.namespace())
    }

    /// The administrator's access from a machine. A server uses its own API server, and the agent the follower's.
    pub fn kubectl(&self, number: usize) -> Kubectl {
        let server = if SERVERS.contains(&number) { number } else { self.follower };
        let mut kubectl = self.machines().kubectl_on(number).unwrap();
        kubectl.kubeconfig = self.machine(server).data().join("kubeconfig");
        kubectl
    }

    /// `cox LINE -n NAMESPACE` on a machine, with the access of [`Lab::kubectl`].
    pub fn cox(&self, number: usize, line: &str) -> Command {
        let mut command = self.machine(number).command(COX).unwrap();
        command.args(line.split(' ')).args(["-n", self.namespace()]);
        command.env("KUBECONFIG", self.kubectl(number).kubeconfig).env("HOME", self.machines().home());
        command
    }

    /// `cox LINE` for a machine's own data directory.
    pub fn local(&self, number: usize, line: &str) -> Command {
        let mut command = self.machines().cox(number, &line.split(' ').collect::<Vec<_>>()).unwrap();
        command.env_remove("KUBECONFIG");
        command
    }

    /// A script in a Pod, through the follower.
    pub fn exec(&self, pod: &str, script: &str) -> Command {
        let mut command = self.cox(self.follower, &format!("exec {pod}"));
        command.args(["--", "sh", "-c", script]);
        command
    }

    pub fn curl(&self, number: usize, line: &str) -> Command {
        let mut command = self.machine(number).command("curl").unwrap();
        command.args(["-fsS", "--noproxy", "*", "--max-time", "30"]).args(line.split(' '));
        command
    }

    /// Creates objects through the follower.
    #[track_caller]
    pub fn create(&self, objects: &[Value]) {
        let file = self.file("objects.json");
        std::fs::write(&file, json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string()).unwrap();
        run(&mut self.cox(self.follower, &format!("create --validate=false -f {file}"))).unwrap();
    }

    #[track_caller]
    pub fn wait(&self, object: &str, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        self.kubectl(self.follower).wait(&[object, "-n", self.namespace()], what, holds).unwrap()
    }

    #[track_caller]
    pub fn wait_ready(&self, pod: &str) -> Value {
        self.wait(&format!("pod/{pod}"), "the Pod to be Ready", |pod| condition(pod, "Ready") == Some("True"))
    }

    /// Starts the Pod `web-N` with a Service on each of these machines, and waits until it has logged that it serves.
    pub fn start_web(&self, nodes: &[usize]) {
        let objects = |node: &usize| [pod(&format!("web-{node}"), *node, WEB), service(&format!("web-{node}"))];
        self.create(&nodes.iter().flat_map(objects).collect::<Vec<_>>());
        for node in nodes {
            self.wait_ready(&format!("web-{node}"));
            eventually_prints(&mut self.cox(self.follower, &format!("logs web-{node}")), &["started"]);
        }
    }

    /// As [`Lab::start_web`], at the end of each route.
    pub fn start_targets(&self) {
        self.start_web(&ROUTES.map(|route| route.to));
    }
}

/// A Pod that runs a script on a machine, labelled `app: NAME`.
pub fn pod(name: &str, node: usize, script: &str) -> Value {
    let container = json!({"name": "main", "image": "shell:dev", "imagePullPolicy": "Never", "stdin": true,
        "command": ["sh", "-c", script]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}},
        "spec": {"nodeName": format!("m{node}"), "terminationGracePeriodSeconds": 1, "containers": [container]}})
}

/// A NodePort Service that leads from port 80 to port 8080 of the [`pod`] with the same name.
pub fn service(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"type": "NodePort", "selector": {"app": name}, "ports": [{"port": 80, "targetPort": 8080}]}})
}

/// Runs a command that must succeed and print all of `expected`. Returns its standard output and error.
#[track_caller]
pub fn prints(command: &mut Command, expected: &[&str]) -> String {
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let has_all = expected.iter().all(|part| text.contains(part));
    assert!(output.status.success() && has_all, "{command:?} should succeed and print {expected:?}:\n{text}");
    text
}

/// Repeats a command until its standard output has all of `expected`, for state that takes time to spread.
#[track_caller]
pub fn eventually_prints(command: &mut Command, expected: &[&str]) -> String {
    let attempt = || {
        let text = run(command)?;
        ensure!(expected.iter().all(|part| text.contains(part)), "{command:?} printed:\n{text}");
        Ok(Some(text))
    };
    wait_for(&format!("the output {expected:?}"), TIMEOUT, attempt).unwrap()
}

/// Repeats a command until it fails and prints `expected`.
#[track_caller]
pub fn eventually_fails(command: &mut Command, expected: &str) {
    let attempt = || {
        let output = command.output()?;
        ensure!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(expected), "{output:?}");
        Ok(Some(()))
    };
    wait_for(&format!("the error {expected:?}"), TIMEOUT, attempt).unwrap();
}
