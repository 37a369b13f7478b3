//! `cargo xtask bench history`: what usage history costs on a simulated node, and how fast it is charted.
//!
//! Readings go through the sampler and the files that a node uses, and charts through the handlers of the node and the
//! server. Reading cgroups and the network between server and node are not included.

mod fleet;
mod server;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use monitor_api::Limits;
use monitor_api::usage::{Request, Response};
use monitor_usage::node::{Recorder, now_millis};
use monitor_usage::{SAMPLE_SECONDS, Store};

use fleet::Fleet;

const USAGE: &str = "usage: cargo xtask bench history [--pods N] [--days N]

  --pods N  Pods on the node, from 4 to 1000 (default 100)
  --days N  simulated days, from 1 to 7 (default 7)";

const DAY: i64 = 86_400;
/// The defaults of `--history-retention` and `--history-size`.
const LIMITS: Limits = Limits { retention: Duration::from_secs(7 * 86_400), max_bytes: 2 << 30 };
/// The points of a dashboard's chart, and of a row of `cox top`.
const CHART_POINTS: u32 = 300;
const TABLE_POINTS: u32 = 24;
const RUNS: usize = 5;

/// The goals, for the default size.
const MAX_MEMORY_MB: f64 = 10.0;
const MAX_DISK_MB: f64 = 200.0;
const MAX_CPU_PERCENT: f64 = 1.0;
const MAX_IDLE_WRITES_MB: f64 = 50.0;
const MAX_CHART_MS: f64 = 100.0;

fn main() -> Result<()> {
    let (mut pods, mut days, mut words): (u64, i64, _) = (100, 7, std::env::args().skip(1));
    while let Some(word) = words.next() {
        let value = words.next().unwrap_or_default();
        match word.as_str() {
            "--pods" => pods = value.parse().with_context(|| format!("invalid --pods\n{USAGE}"))?,
            "--days" => days = value.parse().with_context(|| format!("invalid --days\n{USAGE}"))?,
            _ => bail!("unknown option {word}\n{USAGE}"),
        }
    }
    ensure!((4..=1000).contains(&pods) && (1..=7).contains(&days), "a value is out of range\n{USAGE}");
    // Beside the program, because /tmp may be in memory.
    let program = std::env::current_exe().context("find this program")?;
    let directory = tempfile::tempdir_in(program.with_file_name("")).context("create a directory")?;
    let (busy, empty) = (directory.path().join("busy"), directory.path().join("empty"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().context("start a runtime")?;
    let now = now_millis() / 1000 / SAMPLE_SECONDS * SAMPLE_SECONDS;

    let before = counter("status", "RssAnon:")?;
    println!("| Usage of {pods} Pods for {days} days | Result | Goal |\n|---|---|---|");
    let Simulation { store, cpu_percent, written_per_day } = simulate(&busy, pods, days, now)?;
    let memory = counter("status", "RssAnon:")?.saturating_sub(before) << 10;
    print_row("Memory while recording", megabytes(memory), " MB", Some(MAX_MEMORY_MB));
    print_row("CPU, of one core", cpu_percent, "%", Some(MAX_CPU_PERCENT));
    print_row("On disk", megabytes(store.bytes()), " MB", Some(MAX_DISK_MB));
    print_row("Written a day", megabytes(written_per_day), " MB", None);
    drop(store);
    let started = Instant::now();
    let store = Arc::new(Store::open(&busy, LIMITS.usage()));
    print_row("Opening the files", started.elapsed().as_secs_f64() * 1000.0, " ms", None);

    let idle_writes = simulate(&empty, 0, 1, now)?.written_per_day;
    print_row("Written a day without Pods", megabytes(idle_writes), " MB", Some(MAX_IDLE_WRITES_MB));
    runtime.block_on(charts(&store, days, now))
}

fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}

/// Prints a row of a Markdown table, with the goal in bold if `value` exceeds it.
fn print_row(what: &str, value: f64, unit: &str, most: Option<f64>) {
    let goal = most.map(|most| bold_if(value > most, &format!("{most}{unit}"))).unwrap_or_default();
    let decimals = if value < 0.1 { 3 } else { 1 };
    println!("| {what} | {value:.decimals$}{unit} | {goal} |");
}

fn bold_if(is_bold: bool, text: &str) -> String {
    if is_bold { format!("**{text}**") } else { text.to_owned() }
}

/// A number of this process from a file of /proc/self.
fn counter(file: &str, name: &str) -> Result<u64> {
    let text =
        std::fs::read_to_string(format!("/proc/self/{file}")).with_context(|| format!("read /proc/self/{file}"))?;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok());
    value.with_context(|| format!("find {name} in /proc/self/{file}"))
}

/// Recorded usage, and what recording it cost.
struct Simulation {
    store: Store,
    cpu_percent: f64,
    /// In bytes.
    written_per_day: u64,
}

/// Records the days before `now`.
fn simulate(directory: &Path, pods: u64, days: i64, now: i64) -> Result<Simulation> {
    let (store, mut recorder) = (Store::open(directory, LIMITS.usage()), Recorder::default());
    let mut fleet = Fleet::new(pods, now - days * DAY);
    let (samples, written) = (u32::try_from(days * DAY / SAMPLE_SECONDS)?, counter("io", "wchar:")?);
    let mut busy = Duration::ZERO;
    for _ in 0..samples {
        let (reading, started) = (fleet.advance(), Instant::now());
        recorder.record(&store, reading);
        busy += started.elapsed();
    }
    let written_per_day = (counter("io", "wchar:")? - written) / days.unsigned_abs();
    let share = (busy / samples).div_duration_f64(Duration::from_secs(SAMPLE_SECONDS.unsigned_abs()));
    Ok(Simulation { store, cpu_percent: share * 100.0, written_per_day })
}

/// Prints the median time of each chart.
async fn charts(store: &Arc<Store>, days: i64, now: i64) -> Result<()> {
    let (namespace, deployment) = (fleet::namespace(0), fleet::deployment(0));
    let request = |kind: &str, namespace: &str, name: &str, points: u32| {
        let (kind, namespace, name) = (kind.to_owned(), namespace.to_owned(), name.to_owned());
        Request { kind, namespace, name, from: now - 600, to: now, points }
    };
    let pods = request("Pod", &namespace, "", 1);
    let pod = chart(store, &pods).await?.1.series.swap_remove(0).name;
    let ranges = [("1h", 3600), ("6h", 6 * 3600), ("24h", DAY), ("all", days * DAY)];
    let names = ranges.map(|(name, _)| name).join(" | ");
    println!(
        "\n| Chart, the median of {RUNS} (goal {MAX_CHART_MS} ms) | {names} |\n|---|{}",
        "---|".repeat(ranges.len())
    );
    for (title, request) in [
        ("the node", request("Node", "", "", CHART_POINTS)),
        ("one Deployment", request("Deployment", &namespace, &deployment, CHART_POINTS)),
        ("one Pod", request("Pod", &namespace, &pod, CHART_POINTS)),
        ("one Ingress", request("Ingress", &namespace, &deployment, CHART_POINTS)),
        ("all workloads", request("Workload", "", "", CHART_POINTS)),
        ("`cox top pods -A`", request("Pod", "", "", TABLE_POINTS)),
    ] {
        print!("| {title} |");
        for (_, seconds) in ranges {
            let mut times: Vec<Duration> = Vec::new();
            for _ in 0..RUNS {
                times.push(chart(store, &Request { from: now - seconds, ..request.clone() }).await?.0);
            }
            times.sort();
            let median = times[RUNS / 2].as_secs_f64() * 1000.0;
            print!(" {} |", bold_if(median > MAX_CHART_MS, &format!("{median:.1} ms")));
        }
        println!();
    }
    Ok(())
}

/// A chart, and the time until its JSON was complete. It fails if the chart is empty or has a warning.
async fn chart(store: &Arc<Store>, request: &Request) -> Result<(Duration, Response)> {
    let started = Instant::now();
    let response = monitor_usage::server::serve(Arc::new(server::OneNode(Arc::clone(store))), &request.query()).await?;
    let json = extension::collect(response.body, usize::MAX).await?;
    let time = started.elapsed();
    let response: Response = serde_json::from_slice(&json).context("decode a chart")?;
    if let Some(warning) = response.warnings.first() {
        bail!("chart {}: {warning}", request.query());
    }
    ensure!(!response.series.is_empty(), "chart {} is empty", request.query());
    Ok((time, response))
}
