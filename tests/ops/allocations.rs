//! The allocations of a get, a create, a patch and a watch event stay within a budget.
//!
//! They are counted in the whole process, so a feature that works on each write shows here, wherever its code is.
//! Unlike time, the count hardly depends on the machine and its load.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use base64::Engine as _;
use serde_json::{Value, json};
use testkit::net::run;
use testkit::{Cluster, wait_for};

// The counts are about 21, 414, 525 and 2. Raise a budget only after `cargo xtask bench` has shown the cost.
const GET: u64 = 26;
const CREATE: u64 = 500;
const PATCH: u64 = 630;
const WATCH_EVENT: u64 = 4;

const TIMEOUT: Duration = Duration::from_secs(120);
const PODS: u64 = 100;
const WATCHERS: u64 = 20;
/// Timers allocate too, so the lowest of this many rounds counts.
const ROUNDS: u64 = 3;
const URL: &str = "https://127.0.0.1:6443/api/v1/namespaces/default/pods";

struct Client {
    cluster: Cluster,
    count: PathBuf,
}

impl Client {
    fn start() -> Result<Self> {
        let cluster = Cluster::prepare(env!("CARGO_BIN_EXE_cox"), &[])?;
        let count = cluster.home().join("count");
        std::fs::write(&count, b"")?;
        let mut up = cluster.cox(&["up", "--detach", "--node-name", "node-1", "--node-ip", &cluster.network.ip]);
        run(up.env("COX_COUNTS_ALLOCATIONS", &count))?;
        cluster.wait(&["serviceaccount", "default"], "the default ServiceAccount", |_| true)?;
        let config: Value = serde_json::from_str(&cluster.kubectl(&["config", "view", "--raw", "-o", "json"])?)?;
        let (server, user) = (&config["clusters"][0]["cluster"], &config["users"][0]["user"]);
        let files = [
            ("cacert", &server["certificate-authority-data"]),
            ("cert", &user["client-certificate-data"]),
            ("key", &user["client-key-data"]),
        ];
        for (name, data) in files {
            let pem = base64::engine::general_purpose::STANDARD.decode(data.as_str().unwrap())?;
            std::fs::write(cluster.home().join(name), pem)?;
        }
        Ok(Self { cluster, count })
    }

    fn allocations(&self) -> u64 {
        u64::from_ne_bytes(std::fs::read(&self.count).unwrap().try_into().unwrap())
    }

    /// curl, which sends one request after another on one connection. Each is a part of its configuration.
    fn curl(&self, name: &str, requests: impl Iterator<Item = String>) -> Result<Command> {
        let (home, mut common) = (self.cluster.home(), "http1.1\nfail\n".to_owned());
        for file in ["cacert", "cert", "key"] {
            writeln!(common, "{file} = {}", home.join(file).display())?;
        }
        let parts: Vec<String> = requests.map(|request| format!("{common}{request}\n")).collect();
        std::fs::write(home.join(name), parts.join("next\n"))?;
        let mut curl = self.cluster.network.command("curl");
        curl.args(["--silent", "--show-error", "--fail-early", "--config"]).arg(home.join(name));
        Ok(curl)
    }

    /// The allocations of one request for each Pod, all together. `request` gets the round and the Pod's name.
    fn measure(&self, request: impl Fn(u64, &str) -> String) -> Result<u64> {
        let mut lowest = u64::MAX;
        for round in 0..ROUNDS {
            let requests = (0..PODS).map(|pod| request(round, &format!("pod-{round}-{pod}")));
            let (mut curl, before) = (self.curl("requests", requests)?, self.allocations());
            run(&mut curl)?;
            lowest = lowest.min(self.allocations() - before);
        }
        Ok(lowest)
    }

    /// Returns once the watch has sent the existing Pods.
    fn watch(&self, number: u64) -> Result<Watcher> {
        let output = self.cluster.home().join(format!("events-{number}"));
        let request = format!("url = {URL}?watch=true\nno-buffer\nmax-time = 900\noutput = {}", output.display());
        let curl = self.curl(&format!("watch-{number}"), [request].into_iter())?.stdin(Stdio::null()).spawn()?;
        let watcher = Watcher { curl, output };
        watcher.wait_for_events(ROUNDS * PODS)?;
        Ok(watcher)
    }
}

struct Watcher {
    curl: Child,
    output: PathBuf,
}

impl Watcher {
    fn wait_for_events(&self, count: u64) -> Result<()> {
        wait_for("a watch's events", TIMEOUT, || {
            let events = std::fs::read_to_string(&self.output).unwrap_or_default();
            Ok((events.lines().count() as u64 == count).then_some(()))
        })
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        drop(self.curl.kill().and_then(|()| self.curl.wait()));
    }
}

fn with_body(method: &str, url: &str, content_type: &str, body: &Value) -> String {
    format!("request = {method}\nurl = {url}\nheader = content-type:{content_type}\ndata = {body}")
}

fn create(name: &str) -> String {
    let container = json!({
        "name": "web", "image": "nginx:1.25", "ports": [{"containerPort": 80}], "env": [{"name": "A", "value": "b"}],
        "resources": {"requests": {"cpu": "10m", "memory": "16Mi"}},
    });
    let spec = json!({"schedulerName": "none", "containers": [container]});
    let pod = json!({"metadata": {"name": name, "labels": {"app": "web"}}, "spec": spec});
    with_body("POST", URL, "application/json", &pod)
}

fn patch(name: &str, value: &str) -> String {
    let patch = json!({"metadata": {"labels": {"step": value}}});
    with_body("PATCH", &format!("{URL}/{name}"), "application/merge-patch+json", &patch)
}

#[test]
#[ignore = "needs root, 1 node"]
fn requests_stay_within_their_budget_of_allocations() -> Result<()> {
    let client = Client::start()?;
    let creates = client.measure(|_, name| create(name))?;
    let gets = client.measure(|_, name| format!("url = {URL}/{name}"))?;
    let patches = client.measure(|_, name| patch(name, "first"))?;
    let watchers = (0..WATCHERS).map(|number| client.watch(number)).collect::<Result<Vec<_>>>()?;
    let watched_patches = client.measure(|_, name| patch(name, "second"))?;
    watchers.iter().try_for_each(|watcher| watcher.wait_for_events(2 * ROUNDS * PODS))?;

    let measured = [
        ("get", gets / PODS, GET),
        ("create", creates / PODS, CREATE),
        ("patch", patches / PODS, PATCH),
        ("watch event", watched_patches.saturating_sub(patches) / PODS / WATCHERS, WATCH_EVENT),
    ];
    let report = measured.map(|(what, count, budget)| format!("{what}: {count} of {budget}")).join(", ");
    println!("{report}");
    ensure!(gets > PODS, "allocations are not counted, which takes a debug build");
    ensure!(measured.iter().all(|(_, count, budget)| count <= budget), "over the budget of allocations: {report}");
    Ok(())
}
