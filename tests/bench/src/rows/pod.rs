//! Pods on a node: how soon they run, are restarted and are gone, how many at once, what each weighs beside its
//! container.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use serde_json::Value;
use testkit::Image;
use tokio::sync::mpsc;

use crate::http::{Connection, Verb};
use crate::process;
use crate::side::Target;

/// Pods that are started one after another, and at once.
const SINGLE: usize = 100;
const MANY: usize = 60;
/// Ends a run that hangs.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long a Pod runs before it is deleted, and all before they are weighed.
const PAUSE: Duration = Duration::from_millis(100);
const SETTLE: Duration = Duration::from_secs(5);

/// Pods whose containers end and are started again.
const RESTARTED: usize = 11;
/// How long such a container runs first, in seconds.
const BEFORE_END: f64 = 1.0;

/// What a Pod does until it is told to end, which it does at once.
const WAIT: &str = "trap 'exit 0' TERM; sleep 100000 & wait";

/// The image of all Pods. On another cluster's nodes it must be there already.
const IMAGE: &str = "docker.io/library/bench:dev";

/// What a watcher sees of a Pod.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    Running,
    Ready,
    /// Its container runs again after it ended.
    Restarted,
    Gone,
}

/// Pods of one namespace, and what is seen of them.
pub struct Pods {
    pub connection: Connection,
    pub namespace: String,
    path: String,
    /// What chooses their node, as a part of their spec.
    place: String,
    news: mpsc::UnboundedReceiver<(String, Step, Instant)>,
    seen: BTreeMap<(String, Step), Instant>,
}

impl Pods {
    /// Loads the image, of which the program ends at once on SIGTERM, and begins to watch.
    pub async fn new(target: &Target) -> Result<Self> {
        target.load(&Image::named(IMAGE).busybox()?.entrypoint(&["/bin/sh", "-c", WAIT]))?;
        let namespace = target.namespace().await?;
        let path = format!("/api/v1/namespaces/{namespace}/pods");
        let access = target.access()?;
        let mut watch = access.connect().await?;
        watch.watch(&format!("{path}?watch=true")).await?;
        let (sender, news) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let mut input = Vec::new();
            while let Ok(bytes) = watch.more().await {
                let now = Instant::now();
                input.extend_from_slice(bytes);
                let events: Vec<_> = take_events(&mut input).iter().flat_map(steps).collect();
                if events.into_iter().any(|(name, step)| sender.send((name, step, now)).is_err()) {
                    return;
                }
            }
        });
        let (connection, place) = (access.connect().await?, target.place());
        let mut pods = Self { connection, namespace, path, place, news, seen: BTreeMap::new() };
        // The first one finds nothing warm.
        pods.create("warm").await?;
        pods.wait("warm", Step::Running).await?;
        Ok(pods)
    }

    pub async fn create(&mut self, name: &str) -> Result<()> {
        self.create_with(name, "").await
    }

    /// Makes a Pod whose container has further fields, each with a comma before it.
    pub async fn create_with(&mut self, name: &str, fields: &str) -> Result<()> {
        self.create_from(name, &format!(r#""{IMAGE}","imagePullPolicy":"Never"{fields}"#)).await
    }

    /// Makes a Pod from an image's name in quotes, and what may follow it.
    pub async fn create_from(&mut self, name: &str, image: &str) -> Result<()> {
        let body = format!(r#"{{"metadata":{{"name":"{name}"}},"spec":{}}}"#, self.spec(image));
        self.connection.json(Verb::Post, &self.path, body.as_bytes()).await.map(drop)
    }

    /// The spec of a Pod with one container, see [`Pods::create_from`].
    fn spec(&self, image: &str) -> String {
        format!(r#"{{{}"containers":[{{"name":"c","image":{image}}}]}}"#, self.place)
    }

    /// The spec of a Pod that waits until it is told to end.
    pub fn waiting(&self) -> String {
        self.spec(&format!(r#""{IMAGE}","imagePullPolicy":"Never""#))
    }

    pub async fn delete(&mut self, name: &str) -> Result<()> {
        self.connection.json(Verb::Delete, &format!("{}/{name}", self.path), b"").await.map(drop)
    }

    /// When the watcher saw it.
    pub async fn wait(&mut self, name: &str, step: Step) -> Result<Instant> {
        let wanted = (name.to_owned(), step);
        loop {
            if let Some(at) = self.seen.get(&wanted) {
                return Ok(*at);
            }
            self.hear().await.with_context(|| format!("waited for Pod {name}"))?;
        }
    }

    /// When the watcher saw the last of so many Pods whose names begin with a word.
    pub async fn wait_many(&mut self, word: &str, step: Step, count: usize) -> Result<Instant> {
        loop {
            let those = self.seen.iter().filter(|((name, seen), _)| *seen == step && name.starts_with(word));
            let times: Vec<Instant> = those.map(|(_, at)| *at).collect();
            if let Some(last) = times.iter().max().filter(|_| times.len() >= count) {
                return Ok(*last);
            }
            let seen = times.len();
            self.hear().await.with_context(|| format!("saw {seen} of {count} Pods {word}…"))?;
        }
    }

    async fn hear(&mut self) -> Result<()> {
        let (name, step, at) = tokio::time::timeout(PATIENCE, self.news.recv()).await?.context("the watch ended")?;
        self.seen.entry((name, step)).or_insert(at);
        Ok(())
    }

    async fn run_many(&mut self) -> Result<f64> {
        let start = Instant::now();
        for number in 0..MANY {
            self.create(&format!("many-{number}")).await?;
        }
        let last = self.wait_many("many-", Step::Running, MANY).await?;
        Ok(MANY as f64 / (last - start).as_secs_f64())
    }
}

/// Takes whole events off a watch's bytes. Between them are the marks of chunks.
fn take_events(input: &mut Vec<u8>) -> Vec<Value> {
    let Some(end) = memchr::memrchr(b'\n', input) else { return Vec::new() };
    let whole: Vec<u8> = input.drain(..=end).collect();
    whole.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()).collect()
}

fn steps(event: &Value) -> Vec<(String, Step)> {
    let Some(name) = event.pointer("/object/metadata/name").and_then(Value::as_str) else { return Vec::new() };
    let status = &event["object"]["status"];
    let container = &status["containerStatuses"][0];
    let runs = status["phase"] == "Running" && container["state"]["running"].is_object();
    let is_ready = testkit::kubectl::condition(&event["object"], "Ready") == Some("True");
    let is_again = runs && container["restartCount"].as_u64().is_some_and(|count| count > 0);
    let seen = match event["type"].as_str() {
        Some("DELETED") => vec![Step::Gone],
        _ => [(runs, Step::Running), (is_ready, Step::Ready), (is_again, Step::Restarted)]
            .into_iter()
            .filter_map(|(holds, step)| holds.then_some(step))
            .collect(),
    };
    seen.into_iter().map(|step| (name.to_owned(), step)).collect()
}

/// Milliseconds from the request that makes a Pod until a watcher sees it Running: at this part of a hundred of all.
pub async fn start(target: &Target, percent: usize) -> Result<f64> {
    lives(target, percent, |life| life.0).await
}

/// The median of [`start`] in a cluster whose Pods get an address of each family.
pub async fn start_dual_stack(target: &Target) -> Result<f64> {
    let cluster = target.own()?;
    testkit::net::run(cluster.network.command("ip").args(["address", "add", "fd31:99::1/64", "dev", "eth0", "nodad"]))?;
    testkit::net::run(&mut cluster.cox(&["up", "--detach", "--cluster-cidr", crate::network::DUAL_STACK]))?;
    start(target, 50).await
}

/// Milliseconds from the request that deletes a Pod, whose process ends at once, until a watcher sees it gone.
pub async fn delete(target: &Target, percent: usize) -> Result<f64> {
    lives(target, percent, |life| life.1).await
}

async fn lives(target: &Target, percent: usize, figure: impl Fn((f64, f64)) -> f64) -> Result<f64> {
    let mut pods = Pods::new(target).await?;
    let mut figures = Vec::with_capacity(SINGLE);
    for number in 0..SINGLE {
        let (name, start) = (format!("one-{number}"), Instant::now());
        pods.create(&name).await?;
        let up = pods.wait(&name, Step::Running).await? - start;
        tokio::time::sleep(PAUSE).await;
        let end = Instant::now();
        pods.delete(&name).await?;
        let down = pods.wait(&name, Step::Gone).await? - end;
        figures.push(figure((up.as_secs_f64() * 1000.0, down.as_secs_f64() * 1000.0)));
        tokio::time::sleep(PAUSE).await;
    }
    figures.sort_by(f64::total_cmp);
    Ok(figures[(SINGLE * percent / 100).min(SINGLE - 1)])
}

/// Milliseconds from a container's end to the moment when a watcher sees it run again, for the first time.
pub async fn restart(target: &Target) -> Result<f64> {
    let mut pods = Pods::new(target).await?;
    let mut figures = Vec::with_capacity(RESTARTED);
    for number in 0..RESTARTED {
        let name = format!("again-{number}");
        pods.create_with(&name, &format!(r#","command":["/bin/sleep","{BEFORE_END}"]"#)).await?;
        let first = pods.wait(&name, Step::Running).await?;
        let again = pods.wait(&name, Step::Restarted).await?;
        figures.push(((again - first).as_secs_f64() - BEFORE_END) * 1000.0);
        pods.delete(&name).await?;
    }
    figures.sort_by(f64::total_cmp);
    Ok(figures[RESTARTED / 2])
}

/// Pods a second, of many that are made at once, until the last is seen Running.
pub async fn many(target: &Target) -> Result<f64> {
    Pods::new(target).await?.run_many().await
}

/// MB for each running Pod: its shim, and what the cluster's process and the template of shims grew by.
pub async fn memory(target: &Target) -> Result<f64> {
    let cluster = target.own()?;
    let pid = cluster.pid()?;
    let mut pods = Pods::new(target).await?;
    tokio::time::sleep(SETTLE).await;
    let before = weight(pid, &cluster.dir)?;
    pods.run_many().await?;
    tokio::time::sleep(SETTLE).await;
    Ok((weight(pid, &cluster.dir)? - before) / MANY as f64)
}

/// MB of the process, its children and the shims, each shim leaving its number in a file.
fn weight(pid: i32, data: &Path) -> Result<f64> {
    let mut whole = process::pss(pid)?;
    let children = format!("/proc/{pid}/task/{pid}/children");
    let children = fs::read_to_string(&children).with_context(|| format!("read {children}"))?;
    for child in children.split_ascii_whitespace() {
        whole += process::pss(child.parse().context("a child's number")?)?;
    }
    let folder = data.join("run/shim");
    for entry in fs::read_dir(&folder).with_context(|| format!("read {}", folder.display()))? {
        let path = entry.context("read the shims' folder")?.path();
        if path.extension().is_some_and(|extension| extension == "pid") {
            let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
            whole += process::pss(text.trim().parse().map_err(|_| anyhow!("{} holds no number", path.display()))?)?;
        }
    }
    Ok(whole)
}
