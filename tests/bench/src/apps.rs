//! `cargo xtask bench apps` and `idle-apps`: the time from a push to its effect, and the memory of idle Apps.

use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::{Value, json};
use testkit::git::{Repository, Server};
use testkit::kubectl::{PATIENCE as TIMEOUT, condition};
use testkit::net::run;
use testkit::{Cluster, images, wait_for};

use crate::build::wait_for_version;
use crate::{process, table};

/// Each time is the median of this many pushes.
const ROUNDS: usize = 5;
const IDLE_APPS: usize = 100;
const MAX_PUSH_MS: f64 = 2000.0;
const MAX_IDLE_MB: f64 = 10.0;
/// Time for the allocator to return what it has freed.
const REST: Duration = Duration::from_secs(15);

const DOCKERFILE: &str =
    "FROM shell:dev\nCOPY version /www/\nEXPOSE 8080\nCMD [\"httpd\", \"-f\", \"-p\", \"8080\", \"-h\", \"/www\"]\n";

fn config(version: usize) -> String {
    format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: config}}\ndata: {{version: '{version}'}}\n")
}

/// An App with a webhook.
struct App<'a> {
    cluster: &'a Cluster,
    name: &'a str,
    repository: Repository,
    /// What `cox app create` printed.
    created: String,
}

impl<'a> App<'a> {
    fn create(cluster: &'a Cluster, git: &Server, name: &'a str, files: &[(&str, &str)]) -> Result<Self> {
        let repository = git.repository(&format!("public-{name}"))?;
        repository.push("First", files)?;
        let words = ["app", "create", name, "--repo", &repository.url, "--webhook", "--settle", "0s", "--wait"];
        Ok(Self { cluster, name, created: run(&mut cluster.cox(&words))?, repository })
    }

    /// Pushes the commits, and sends the webhook as a forge would.
    fn push(&self) -> Result<()> {
        let field = |name: &str| {
            let found = self.created.lines().find_map(|line| line.trim().strip_prefix(name));
            found.map(str::trim).with_context(|| format!("`cox app create` printed no {name}"))
        };
        self.repository.git(&["push", "--quiet", "origin", "HEAD"])?;
        let mut curl = self.cluster.network.command("curl");
        curl.args(["--silent", "--show-error", "--fail", "--cacert"]).arg(self.cluster.dir.join("pki/ca.crt"));
        curl.args(["--header", &format!("X-Gitlab-Token: {}", field("Secret:")?), "--data", "{}", field("URL:")?]);
        run(&mut curl).map(drop)
    }

    /// Waits until `commit` is live, and returns the milliseconds of its build.
    fn wait_live(&self, commit: &str) -> Result<f64> {
        let app =
            self.cluster.wait(&["app", self.name], "live", |app| app["status"]["lastAppliedRevision"] == commit)?;
        let steps = app["status"]["runs"][0]["steps"].as_array().context("the run has no steps")?;
        Ok(steps.iter().filter(|step| step["step"] == "build").filter_map(|step| step["milliseconds"].as_f64()).sum())
    }
}

fn print_median(name: &str, mut milliseconds: Vec<f64>, most: Option<f64>) {
    milliseconds.sort_by(f64::total_cmp);
    table::measure(name, milliseconds[milliseconds.len() / 2], "ms", most);
}

/// Measures on one node, from the start of `git push`.
pub fn pushes(cox: &Path) -> Result<()> {
    let cluster = Cluster::up(cox, &[])?;
    let git = Server::beside(&cluster.network)?;
    cluster.load(&images::shell()?)?;
    table::header(table::MEASURES);
    push_to_response(&cluster, &git)?;

    let app = App::create(&cluster, &git, "config", &[("config.yaml", &config(0))])?;
    let words =
        ["get", "configmap/config", "--watch", "-o", "jsonpath={.data.version}{\"\\n\"}", "--request-timeout=10m"];
    let mut watch = cluster.kubectl_command(&words).stdout(Stdio::piped()).spawn().context("start kubectl")?;
    let mut versions = BufReader::new(watch.stdout.take().context("kubectl has no output")?).lines();
    let mut wait = |version: usize| {
        let found = versions.by_ref().map_while(Result::ok).find(|line| *line == version.to_string());
        found.map(drop).context("the watch ended")
    };
    let times = wait(0).and_then(|()| {
        let round = |version| {
            let (commit, start) =
                (app.repository.commit("Next", &[("config.yaml", &config(version))])?, Instant::now());
            app.push()?;
            wait(version)?;
            let time = start.elapsed().as_secs_f64() * 1e3;
            app.wait_live(&commit).map(|_| time)
        };
        (1..=ROUNDS).map(round).collect::<Result<Vec<f64>>>()
    });
    watch.kill().and_then(|()| watch.wait()).context("stop kubectl")?;
    print_median("Push of manifests only to the changed object", times?, None);
    Ok(())
}

fn push_to_response(cluster: &Cluster, git: &Server) -> Result<()> {
    let app = App::create(cluster, git, "web", &[("Dockerfile", DOCKERFILE), ("version", "initial")])?;
    let service = cluster.get(&["service", "web"])?;
    let ip = service["spec"]["clusterIP"].as_str().context("the Service has no address")?;
    let address: SocketAddr = format!("{ip}:80").parse().context("parse the Service's address")?;
    let (network, mut totals, mut rests) = (cluster.network.open()?, Vec::new(), Vec::new());
    for round in 0..ROUNDS {
        let version = format!("version-{round}");
        let (commit, start) = (app.repository.commit("Next", &[("version", &version)])?, Instant::now());
        app.push()?;
        let poll = || testkit::load::enter(&network).and_then(|()| wait_for_version(address, &version));
        std::thread::scope(|scope| scope.spawn(poll).join()).map_err(|_| anyhow!("the client panicked"))??;
        let total = start.elapsed().as_secs_f64() * 1e3;
        totals.push(total);
        rests.push(total - app.wait_live(&commit)?);
    }
    print_median("Push to the new response", totals, None);
    print_median("The same, less the build", rests, Some(MAX_PUSH_MS));
    Ok(())
}

/// Compares the server's heap before Apps are enabled with that when each has deployed a ConfigMap.
pub fn idle(cox: &Path) -> Result<()> {
    let cluster = Cluster::up(cox, &[])?;
    let git = Server::beside(&cluster.network)?;
    let repository = git.repository("public-config")?;
    repository.push("First", &[("config.yaml", &config(0))])?;
    let create = |object: &dyn Fn(String) -> Value| {
        let items: Vec<Value> = (0..IDLE_APPS).map(|number| object(format!("team-{number}"))).collect();
        cluster.feed(&["create", "-f", "-"], &json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string())
    };
    let memory = || {
        std::thread::sleep(REST);
        process::anonymous_pss(cluster.pid()?)
    };
    create(&|name| json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}))?;
    let before = memory()?;
    run(&mut cluster.cox(&["app", "enable"]))?;
    create(&|namespace| {
        let (metadata, spec) =
            (json!({"name": "config", "namespace": namespace}), json!({"url": repository.url, "settle": "0s"}));
        json!({"apiVersion": "delivery.coxswain.io/v1", "kind": "App", "metadata": metadata, "spec": spec})
    })?;
    wait_for("all Apps to be live", 5 * TIMEOUT, || {
        let apps = cluster.get(&["apps", "--all-namespaces"])?;
        let live = apps["items"].as_array().into_iter().flatten().filter(|app| condition(app, "Ready") == Some("True"));
        let count = live.count();
        ensure!(count == IDLE_APPS, "{count} are live");
        Ok(Some(()))
    })?;
    let after = memory()?;
    table::header(table::MEASURES);
    table::measure(&format!("Heap and stacks that {IDLE_APPS} idle Apps add"), after - before, "MB", Some(MAX_IDLE_MB));
    Ok(())
}
