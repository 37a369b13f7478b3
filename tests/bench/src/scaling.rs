//! `cargo xtask bench scaling`: how soon an app is replaced, scaled up and woken, and the memory of sleeping apps.
//!
//! The app takes 3 s to start, runs on three servers, and gets its requests through the Ingress.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};
use testkit::elections::Election;
use testkit::kubectl::{PATIENCE as TIMEOUT, condition};
use testkit::net::run as output;
use testkit::scaling::{App, Request, Site};
use testkit::topology::{self, SERVERS};

use crate::{process, table};

const START_TIME: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Long enough to measure the eviction after the default toleration of 300 s.
const LONGEST_OUTAGE: Duration = Duration::from_secs(400);
/// How long an autoscaler sees the base load before the jump.
const BASE_LOAD_TIME: Duration = Duration::from_secs(4);
const WAKES: usize = 5;
const SLEEPING_APPS: usize = 200;
/// Each app runs a Pod before it sleeps, and a node has room for 110.
const APPS_AT_ONCE: usize = 50;
/// How long the server rests before its memory is read.
const REST: Duration = Duration::from_secs(15);

const MAX_OUTAGE_SECONDS: f64 = 20.0;
const MAX_CPU_STEP_SECONDS: f64 = 5.0;
const MAX_REQUESTS_STEP_SECONDS: f64 = 2.0;
const MAX_WAKE_MS: f64 = 150.0;
const MAX_SLEEPING_MB: f64 = 20.0;

struct Event {
    name: &'static str,
    servers: usize,
    /// Prints the event's rows. Unless it fails or is the last, it leaves the cluster as it was.
    measure: fn(&mut Site) -> Result<()>,
}

const EVENTS: [Event; 7] = [
    Event { name: "wake", servers: SERVERS.len(), measure: wake },
    Event { name: "requests", servers: SERVERS.len(), measure: jump_of_requests },
    Event { name: "cpu", servers: SERVERS.len(), measure: jump_of_cpu },
    Event { name: "drain", servers: SERVERS.len(), measure: drain },
    Event { name: "power-follower", servers: SERVERS.len(), measure: power_cut_of_follower },
    Event { name: "power-leader", servers: SERVERS.len(), measure: power_cut_of_leader },
    // A new cluster has no freed memory that would hide the growth, and its only server also leads.
    Event { name: "memory", servers: 1, measure: memory },
];

/// Measures the events whose names start with one of `prefixes`, or all. If one fails, the others still run.
pub fn run(cox: &Path, prefixes: &[String]) -> Result<()> {
    for prefix in prefixes {
        let names = EVENTS.map(|event| event.name);
        ensure!(names.iter().any(|name| name.starts_with(prefix)), "unknown event {prefix}; use {}", names.join(", "));
    }
    let is_chosen = |event: &&Event| prefixes.is_empty() || prefixes.iter().any(|it| event.name.starts_with(it));
    let (mut running, mut failed): (Option<Site>, Vec<&str>) = (None, Vec::new());
    table::header(table::MEASURES);
    for event in EVENTS.iter().filter(is_chosen) {
        let suitable = running.take().filter(|site| site.nodes().len() == event.servers);
        let mut site = suitable.map_or_else(|| Site::start(cox, event.servers), Ok)?;
        match (event.measure)(&mut site) {
            Ok(()) => running = Some(site),
            Err(error) => {
                eprintln!("{} failed: {error:#}", event.name);
                failed.push(event.name);
            }
        }
    }
    ensure!(failed.is_empty(), "these events failed: {}", failed.join(", "));
    Ok(())
}

fn app(name: &str) -> [App; 1] {
    [App::new(name).start_time(START_TIME)]
}

/// The seconds from `start` until `holds`. Unlike `testkit::wait_for`, it does not poll less often as time passes.
fn seconds_until(what: &str, start: Instant, limit: Duration, holds: impl Fn() -> Result<bool>) -> Result<f64> {
    while !holds()? {
        if start.elapsed() > limit {
            bail!("timed out after {} s waiting for {what}", limit.as_secs());
        }
        sleep(POLL_INTERVAL);
    }
    Ok(start.elapsed().as_secs_f64())
}

fn wake(site: &mut Site) -> Result<()> {
    let apps = app("wake");
    site.deploy_asleep(&apps)?;
    let mut delays = Vec::new();
    for node in SERVERS.into_iter().cycle().take(WAKES) {
        site.wait_until_asleep("wake")?;
        let sent = Instant::now();
        site.send(node, &Request::page("wake"))?.pod()?;
        delays.push(sent.elapsed().saturating_sub(START_TIME).as_secs_f64() * 1e3);
    }
    delays.sort_by(f64::total_cmp);
    let what = "A request for a sleeping app, less the app's start, median";
    table::measure(what, delays[WAKES / 2], "ms", Some(MAX_WAKE_MS));
    table::measure(&format!("The same, longest of {WAKES}"), delays[WAKES - 1], "ms", None);
    site.remove(&apps)
}

/// Waits until the autoscaler has measured the base load, which must need only one replica.
fn settle(site: &Site, name: &str) -> Result<()> {
    let is_active = |hpa: &Value| condition(hpa, "ScalingActive") == Some("True");
    site.kubectl.wait(&["hpa", name], "the autoscaler to have its metric", is_active)?;
    sleep(BASE_LOAD_TIME);
    ensure!(site.kubectl.get(&["deployment", name])?["spec"]["replicas"] == 1, "{name} scaled before the jump");
    Ok(())
}

fn seconds_until_first_step(site: &Site, name: &str, jump: Instant) -> Result<f64> {
    let has_scaled = || Ok(site.kubectl.get(&["deployment", name])?["spec"]["replicas"].as_u64() > Some(1));
    seconds_until("the first step", jump, TIMEOUT, has_scaled)
}

fn jump_of_requests(site: &mut Site) -> Result<()> {
    /// Each client sends just under 10 requests a second.
    const PAUSE: Duration = Duration::from_millis(100);
    let apps = app("requests");
    site.deploy(&apps)?;
    output(&mut site.cox("autoscale deployment requests --min 1 --max 10 --rps 20")?)?;
    let base = site.load("requests", &SERVERS[..1], PAUSE)?;
    settle(site, "requests")?;
    let jump = Instant::now();
    let more = site.load("requests", &SERVERS.repeat(3), PAUSE)?;
    let seconds = seconds_until_first_step(site, "requests", jump)?;
    base.end()?;
    more.end()?;
    table::measure("Requests jump tenfold, until the first step", seconds, "s", Some(MAX_REQUESTS_STEP_SECONDS));
    site.remove(&apps)
}

fn jump_of_cpu(site: &mut Site) -> Result<()> {
    // One Pod spins at its limit, so the total use does not depend on the number of replicas.
    let resources = json!({"requests": {"cpu": "50m"}, "limits": {"cpu": "400m"}});
    let apps = app("cpu").map(|app| app.container("resources", resources.clone()));
    site.deploy(&apps)?;
    site.run_kubectl("autoscale deployment cpu --min=1 --max=10 --cpu=100%")?;
    settle(site, "cpu")?;
    let jump = Instant::now();
    let _spinning = site.open(1, &Request::spin("cpu"))?;
    let first = seconds_until_first_step(site, "cpu", jump)?;
    table::measure("CPU use jumps to 8 times the target, until the first step", first, "s", Some(MAX_CPU_STEP_SECONDS));
    let has_seven = || Ok(site.kubectl.get(&["deployment", "cpu"])?["status"]["readyReplicas"].as_u64() >= Some(7));
    let all = seconds_until("7 replicas", jump, TIMEOUT, has_seven)?;
    table::measure("The same, until 7 replicas are ready", all, "s", None);
    site.remove(&apps)
}

fn drain(site: &mut Site) -> Result<()> {
    let apps = app("drain");
    site.deploy(&apps)?;
    let node = site.pods("drain")?.into_values().next().context("the app has no Pod")?;
    let load = site.load("drain", &SERVERS, POLL_INTERVAL)?;
    let start = Instant::now();
    output(&mut site.cox(&format!("drain {node} --surge --timeout=120s"))?)?;
    let seconds = start.elapsed().as_secs_f64();
    site.wait_for_rollout("drain")?;
    let tally = load.end()?;
    let lost = format!("{} of {}", tally.failed, tally.answered + tally.failed);
    table::row(&["The only replica's node is drained, lost requests", &lost, &table::goal("0", tally.failed == 0)]);
    table::measure("The same, until `drain --surge` returns", seconds, "s", None);
    site.run_kubectl(&format!("uncordon {node}"))?;
    SERVERS.into_iter().try_for_each(|node| site.wait_for_node(node))?;
    site.remove(&apps)
}

fn power_cut_of_follower(site: &mut Site) -> Result<()> {
    let node = topology::follower(&site.machines, Election::Controllers.lease())?;
    power_cut(site, node, "The only replica's machine loses power, until a response")
}

fn power_cut_of_leader(site: &mut Site) -> Result<()> {
    let lease = site.kubectl.get(&["lease", Election::Controllers.lease(), "-n", "kube-system"])?;
    let node = topology::holder(&lease).context("no server leads the controllers")?;
    power_cut(site, node, "A power cut of a machine that also leads the controllers")
}

fn power_cut(site: &mut Site, node: usize, what: &str) -> Result<()> {
    let name = format!("power-{node}");
    let (apps, survivor) = (app(&name), node % SERVERS.len() + 1);
    site.deploy_on(node, &apps)?;
    site.allow(&SERVERS, &apps)?;
    // A server trusts a failed probe of a node only after a successful one, and it probes once a second.
    sleep(Duration::from_secs(2));
    let cut = Instant::now();
    site.cut_power(node)?;
    let request = Request::page(&name).timeout(Duration::from_secs(1));
    let responds = || Ok(site.send(survivor, &request).is_ok_and(|response| response.status == 200));
    table::measure(what, seconds_until("a response", cut, LONGEST_OUTAGE, responds)?, "s", Some(MAX_OUTAGE_SECONDS));
    site.machines.boot(node)?;
    site.start_server(node)?;
    site.remove(&apps)
}

/// The baseline has an app without an autoscaler, so that the Ingress's own memory does not count.
fn memory(site: &mut Site) -> Result<()> {
    let machine = site.machines.machine(1);
    let pid = process::of_data_directory(&machine.data(), &machine.processes()?)?;
    site.deploy(&[App::new("awake")])?;
    sleep(REST);
    let before = process::anonymous_pss(pid)?;
    let apps: Vec<App> = (0..SLEEPING_APPS).map(|number| App::new(&format!("app-{number}"))).collect();
    apps.chunks(APPS_AT_ONCE).try_for_each(|apps| site.deploy_asleep(apps))?;
    let used = process::cpu_with_running_children(pid)?;
    sleep(REST);
    let percent = (process::cpu_with_running_children(pid)? - used) / REST.as_secs_f64() * 100.0;
    let what = format!("Heap and stacks that {SLEEPING_APPS} sleeping apps add to a single server");
    table::measure(&what, process::anonymous_pss(pid)? - before, "MB", Some(MAX_SLEEPING_MB));
    table::measure("That server's CPU use, of one core", percent, "%", None);
    Ok(())
}
