//! `cargo xtask bench flood`: one user's latency while another user floods the API server.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use tokio::task::JoinSet;

use crate::http::{Access, Verb};
use crate::load::{self, Next};
use crate::rows::api::{object, path};
use crate::side::{self, Target};
use crate::table;

/// The flooder's connections. Each sends its next request at once, even after a 429.
const CONNECTIONS: usize = 256;
const LISTED: u64 = 500;
/// The time between the other user's requests.
const PAUSE: Duration = Duration::from_millis(3);
const WARM_UP: Duration = Duration::from_secs(1);
/// With fairness, the p99 under a flood may be this many times that without one.
const MAX_P99_RATIO: f64 = 2.0;

/// Prints the latencies without a flood and under each kind, with and without priority and fairness.
pub fn run(cox: &Path, time: Duration) -> Result<()> {
    table::header(&["Fairness", "Flood", "Its rate", "p50", "p99", "p99, relative to no flood", "Goal"]);
    for (label, flag) in [("on", "--enable-priority-and-fairness"), ("off", "--enable-priority-and-fairness=false")] {
        side::on_cluster_with(cox, &[flag], async |target| measure(target, label, time).await)?;
    }
    Ok(())
}

async fn measure(target: &Target, label: &str, time: Duration) -> Result<()> {
    let (admin, maps) = (target.access()?, path(&target.namespace().await?, "configmaps"));
    let binding = r#"{"metadata":{"name":"bench"},"subjects":[{"kind":"Group","name":"bench"}],
        "roleRef":{"kind":"ClusterRole","name":"cluster-admin"}}"#;
    let bindings = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
    admin.connect().await?.json(Verb::Post, bindings, binding.as_bytes()).await?;
    let create = |prefix: &'static str| -> Next {
        let maps = maps.clone();
        Arc::new(move |client, n| (Verb::Post, maps.clone(), object("configmaps", &format!("{prefix}{client}-{n}"))))
    };
    let get = |path: String| -> Next { Arc::new(move |_, _| (Verb::Get, path.clone(), String::new())) };
    load::once_each(&admin, 1, LISTED, create("m")).await?;
    let (flooder, other, one) = (user(target, "flooder")?, user(target, "other")?, format!("{maps}/m0-0"));
    let mut quiet = None;
    let floods = [("get", get(one.clone())), ("list", get(maps.clone())), ("create", create("f"))];
    for (name, next) in [("none", None)].into_iter().chain(floods.map(|(name, next)| (name, Some(next)))) {
        let (stop, served) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let mut flood = JoinSet::new();
        for client in 0..CONNECTIONS {
            let Some(next) = next.clone() else { break };
            flood.spawn(send_until(flooder.clone(), client, next, stop.clone(), served.clone()));
        }
        latencies(&other, &one, WARM_UP)?;
        let before = served.load(Ordering::Relaxed);
        let sorted = latencies(&other, &one, time)?;
        let rate = (served.load(Ordering::Relaxed) - before) as f64 / time.as_secs_f64();
        stop.store(true, Ordering::Relaxed);
        flood.join_all().await.into_iter().collect::<Result<()>>()?;
        let [p50, p99] = [50, 99].map(|percent| sorted[sorted.len() * percent / 100].as_secs_f64() * 1e3);
        let ratio = p99 / *quiet.get_or_insert(p99);
        let (rate, goal) = match (label, name) {
            (_, "none") => Default::default(),
            ("on", _) => (table::quantity(rate, "/s"), table::at_most(ratio, MAX_P99_RATIO, "")),
            _ => (table::quantity(rate, "/s"), String::new()),
        };
        let [p50, p99] = [p50, p99].map(|time| table::quantity(time, "ms"));
        table::row(&[label, name, &rate, &p50, &p99, &table::number(ratio), &goal]);
    }
    Ok(())
}

/// A user who is not exempt from priority and fairness.
fn user(target: &Target, name: &str) -> Result<Access> {
    let cluster = target.own()?;
    let file = cluster.home().join(name);
    let words = ["kubeconfig", "create", "--user", name, "--group", "bench", "--output", &file.to_string_lossy()];
    testkit::net::run(&mut cluster.cox(&words))?;
    Access::read(&file)
}

async fn send_until(
    access: Access,
    client: usize,
    next: Next,
    stop: Arc<AtomicBool>,
    served: Arc<AtomicU64>,
) -> Result<()> {
    let mut connection = access.connect().await?;
    for number in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let (verb, path, body) = next(client, number);
        let (code, _) = connection.request(verb, &path, body.as_bytes(), None).await?;
        ensure!(code < 300 || code == 429, "{verb:?} {path} returned {code}");
        served.fetch_add(u64::from(code < 300), Ordering::Relaxed);
    }
    Ok(())
}

/// The sorted latencies of reads. They have their own thread, so that they do not queue behind the flood's tasks here.
fn latencies(access: &Access, path: &str, time: Duration) -> Result<Vec<Duration>> {
    let read = async {
        let (mut connection, mut latencies, start) = (access.connect().await?, Vec::new(), Instant::now());
        while latencies.is_empty() || start.elapsed() < time {
            let sent = Instant::now();
            let (code, _) = connection.request(Verb::Get, path, b"", None).await?;
            ensure!(code == 200, "the other user got {code}");
            latencies.push(sent.elapsed());
            tokio::time::sleep(PAUSE).await;
        }
        latencies.sort();
        Ok(latencies)
    };
    let run = || {
        tokio::runtime::Builder::new_current_thread().enable_all().build().context("start a runtime")?.block_on(read)
    };
    std::thread::scope(|scope| scope.spawn(run).join()).unwrap_or_else(|_| Err(anyhow!("the other user panicked")))
}
