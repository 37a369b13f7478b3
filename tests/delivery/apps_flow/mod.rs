//! Apps from end to end: from a push to a checked rollout, through bad commits, outages and lost leaders.

mod architectures;
mod bad_commits;
mod canary;
mod changes;
mod commands;
mod course;
mod followers;
mod leader;
mod outages;
mod promotion;
mod teams;
mod waits;

use std::process::Command;

use serde_json::Value;
use testkit::git::{Repository, Server};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{Image, Kubectl, Machines, wait_for};

use crate::COX;

const DOCKERFILE: &str = r#"FROM shell:dev AS base
COPY index.html start /www/
FROM base AS test
RUN grep version /www/index.html
FROM base
CMD ["sh", "/www/start"]
"#;

const START: &str = "exec httpd -f -p 8080 -h /www\n";

const WORKLOAD: &str = "apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  replicas: 2
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: shop
        readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1, timeoutSeconds: 30}
";

/// A Service for the Pods labelled `app: shop`, and an Ingress for every host.
const ROUTE: &str = "apiVersion: v1
kind: Service
metadata: {name: shop}
spec: {selector: {app: shop}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  rules:
  - http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: shop, port: {number: 80}}}}]}
";

/// A web server that responds with `version 1`.
const SHOP: [(&str, &str); 5] = [
    ("Dockerfile", DOCKERFILE),
    ("index.html", "version 1"),
    ("start", START),
    ("k8s/workload.yaml", WORKLOAD),
    ("k8s/route.yaml", ROUTE),
];

/// A Job that runs `script` as one of Argo CD's hooks.
fn hook(phase: &str, script: &str) -> String {
    format!(
        "apiVersion: batch/v1
kind: Job
metadata: {{name: {}, annotations: {{argocd.argoproj.io/hook: {phase}}}}}
spec:
  backoffLimit: 0
  template:
    spec: {{restartPolicy: Never, containers: [{{name: hook, image: shop, command: [sh, -c, '{script}']}}]}}
",
        phase.to_lowercase()
    )
}

/// Machines, and a Git server with the repository of the App `shop`.
struct Site {
    repository: Repository,
    git: Server,
    machines: Machines,
    /// The server that commands run on.
    server: usize,
}

impl Site {
    /// Starts no node.
    fn new(machine_count: usize) -> Self {
        let machines = Machines::new(COX, machine_count).unwrap();
        let git = Server::on_switch(&machines).unwrap();
        std::fs::write(machines.home().join("token"), testkit::git::TOKEN).unwrap();
        std::fs::create_dir(machines.home().join("holds")).unwrap();
        Self { repository: git.repository("shop").unwrap(), git, machines, server: 1 }
    }

    /// Three nodes, of which the first `servers` are servers and have `base`.
    fn with_nodes(servers: usize, base: &Image) -> Self {
        let site = Self::new(3);
        site.start(1, &["server"]);
        let (token, url) = (site.cox(&["token", "create", "--server"]), "https://172.31.99.1:6443");
        for number in [2, 3] {
            let [command, flag] = if number <= servers { ["server", "--join"] } else { ["agent", "--server"] };
            site.start(number, &[command, flag, url, "--token", token.trim()]);
        }
        (1..=servers).for_each(|number| site.load(number, base));
        site
    }

    fn start(&self, number: usize, words: &[&str]) {
        let mut command = self.machines.cox(number, words).unwrap();
        run(command.arg("--detach").env("COX_HOLDS_AT", self.file("holds"))).unwrap();
    }

    fn load(&self, number: usize, image: &Image) {
        image.write(self.file("image.tar").as_ref()).unwrap();
        run(&mut self.machines.cox(number, &["image", "load", &self.file("image.tar")]).unwrap()).unwrap();
    }

    fn file(&self, name: &str) -> String {
        self.machines.home().join(name).to_str().unwrap().to_owned()
    }

    fn command(&self, words: &[&str]) -> Command {
        self.machines.cox(self.server, words).unwrap()
    }

    #[track_caller]
    fn cox(&self, words: &[&str]) -> String {
        run(&mut self.command(words)).unwrap()
    }

    #[track_caller]
    fn cox_fails(&self, words: &[&str], expected: &str) {
        assert_has(&format!("{:#}", run(&mut self.command(words)).unwrap_err()), &[expected]);
    }

    fn kubectl(&self) -> Kubectl {
        self.machines.kubectl_on(self.server).unwrap()
    }

    /// Creates the App, which polls only when it is asked to, and waits until it is live.
    #[track_caller]
    fn create(&self, flags: &[&str]) -> String {
        let words = ["app", "create", "shop", "--repo", &self.repository.url, "--token-file", &self.file("token")];
        let defaults = ["--path", "k8s", "--interval", "1h", "--settle", "1s"];
        let output = self.cox(&[&words, &defaults[..], flags].concat());
        // `--wait` would give up at a fault of the environment, such as a slow node, which the controller retries.
        self.wait_run(&self.repository.git(&["rev-parse", "HEAD"]).unwrap(), "Live");
        output
    }

    fn poll(&self) {
        let request = format!("reconcile.fluxcd.io/requestedAt={:?}", std::time::SystemTime::now());
        self.cox(&["annotate", "--overwrite", "app/shop", &request]);
    }

    /// Pushes a commit, asks for a poll, and returns the commit's hash.
    fn push(&self, files: &[(&str, &str)]) -> String {
        let commit = self.repository.push("Change the shop", files).unwrap();
        self.poll();
        commit
    }

    /// Waits until the App's status satisfies a condition, and returns it.
    #[track_caller]
    fn wait_status(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let status = wait_for(what, 3 * TIMEOUT, || {
            let app: Value = serde_json::from_str(&run(&mut self.command(&["get", "app/shop", "-o", "json"]))?)?;
            Ok(Some(app["status"].clone()).filter(&holds))
        });
        assert!(status.is_ok(), "{status:?}\n{}", self.report());
        status.unwrap()
    }

    /// Waits until the newest run is of `commit` and has ended. It must have this outcome.
    #[track_caller]
    fn wait_run(&self, commit: &str, outcome: &str) -> Value {
        let has_ended = |run: &Value| {
            let will_go_on = run["outcome"] == "Canceled" || run["failure"]["fault"] == "Environment";
            run["revision"] == commit && run["outcome"] != "Running" && !will_go_on
        };
        let status = self.wait_status(&format!("the run of {commit}"), |status| has_ended(&status["runs"][0]));
        assert_eq!(status["runs"][0]["outcome"], outcome, "{}", self.report());
        status
    }

    fn report(&self) -> String {
        let commands: [&[&str]; 3] = [&["app", "status", "shop"], &["app", "logs", "shop"], &["get", "events"]];
        commands.map(|words| run(&mut self.command(words)).unwrap_or_else(|error| format!("{error:#}"))).join("\n")
    }

    /// Runs curl on the server.
    fn curl(&self, words: &[&str]) -> anyhow::Result<String> {
        let mut curl = self.machines.machine(self.server).command("curl")?;
        run(curl.args(["--silent", "--show-error", "--fail", "--max-time", "30"]).args(words))
    }

    /// A response of the Ingress.
    fn response(&self) -> anyhow::Result<String> {
        self.curl(&[&format!("http://{}/", self.machines.machine(self.server).ip)])
    }

    #[track_caller]
    fn wait_response(&self, expected: &str) {
        wait_for(&format!("the response {expected}"), TIMEOUT, || Ok((self.response()? == expected).then_some(())))
            .unwrap();
    }
}

fn ready(status: &Value) -> &Value {
    status["conditions"].as_array().into_iter().flatten().find(|it| it["type"] == "Ready").unwrap_or(&Value::Null)
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing from:\n{text}");
    }
}
