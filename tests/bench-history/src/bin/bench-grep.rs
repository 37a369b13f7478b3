//! Compares `cox logs --history --grep` on a node with `grep -E` on the same bytes, all in the page cache.
//!
//! `cargo xtask bench grep [MEGABYTES]` runs it.

use std::error::Error;
use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use extension::Query;
use futures::TryStreamExt as _;
use monitor_api::Limits;
use monitor_logs::Logs;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const PODS: u64 = 100;
const PATTERNS: [&str; 4] = ["timeout", "(timeout|refused) after [0-9]+s", "status=50[0-9]", "OutOfMemoryError"];
/// The fastest of this many runs counts.
const RUNS: usize = 5;
/// Relative to the speed of grep.
const GOAL: f64 = 0.5;

#[tokio::main]
async fn main() -> Result<()> {
    run(std::env::args().nth(1).map_or(Ok(500), |text| text.parse())?, PODS).await
}

#[tokio::test]
async fn the_search_finds_as_many_lines_as_grep() -> Result<()> {
    run(1, 3).await
}

async fn run(megabytes: u64, pods: u64) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let limits = Limits { retention: Duration::from_secs(7 * 86_400), max_bytes: u64::MAX };
    let logs = Logs::open(&dir.path().join("history"), limits);
    let mut files = Vec::new();
    for pod in 0..pods {
        let pod_dir = dir.path().join(format!("pods/bench_web-{pod}_{pod}"));
        let metadata = serde_json::json!({"namespace": "bench", "name": format!("web-{pod}"), "uid": pod.to_string()});
        fs::create_dir_all(pod_dir.join("main"))?;
        files.push(pod_dir.join("main/0.log"));
        write_log(&pod_dir.join("main/0.log"), megabytes * 1_000_000 / pods)?;
        logs.observe(&serde_json::from_value(metadata)?, pod_dir);
    }
    println!("| Logs | Pattern | Coxswain | `grep -E` | Ratio | Goal |\n|---|---|---|---|---|---|");
    compare("Live", &logs, &files).await?;

    for file in &mut files {
        logs.keep(file);
        let moved = file.with_extension("tmp");
        fs::rename(&file, &moved)?;
        *file = moved;
    }
    logs.flush();
    compare("Archived", &logs, &files).await
}

/// Writes an access log in which one line in a thousand is an error.
fn write_log(path: &Path, bytes: u64) -> Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    let start = jiff::Timestamp::now() - Duration::from_secs(86_400);
    let (mut number, mut written) = (0_u64, 0);
    while written < bytes {
        number += 1;
        let (time, id) = (start + Duration::from_millis(number * 100), number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let result = if number % 1000 == 0 { "status=504 error=\"timeout after 30s\"" } else { "status=200" };
        let (item, took) = (id % 100_000, id % 900);
        let line =
            format!("{time:.9} stdout F method=GET path=/api/items/{item} {result} duration={took}ms trace={id:x}\n");
        file.write_all(line.as_bytes())?;
        written += line.len() as u64;
    }
    Ok(file.flush()?)
}

async fn compare(place: &str, logs: &Arc<Logs>, files: &[PathBuf]) -> Result<()> {
    let count = |bytes: &[u8], end: &[u8]| memchr::memmem::find_iter(bytes, end).count();
    for pattern in PATTERNS {
        let query = Query::default().with("namespace", &"bench").with("grep", &pattern);
        let (mut ours, mut theirs) = (Duration::MAX, Duration::MAX);
        for _ in 0..RUNS {
            let started = Instant::now();
            let chunks: Vec<_> = logs.clone().serve(&query).await?.body.try_collect().await?;
            ours = ours.min(started.elapsed());

            let started = Instant::now();
            let output = Command::new("grep").env("LC_ALL", "C").args(["-hE", pattern]).args(files).output()?;
            theirs = theirs.min(started.elapsed());

            let (found, expected) = (count(&chunks.concat(), b"}\n"), count(&output.stdout, b"\n"));
            if found != expected {
                return Err(format!("{pattern}: found {found} lines, but grep found {expected}").into());
            }
        }
        let ratio = theirs.as_secs_f64() / ours.as_secs_f64();
        let (ours, theirs) = (ours.as_millis(), theirs.as_millis());
        let goal = if ratio >= GOAL { GOAL.to_string() } else { format!("**{GOAL}**") };
        let pattern = pattern.replace('|', "\\|");
        println!("| {place} | `{pattern}` | {ours} ms | {theirs} ms | {ratio:.2} | {goal} |");
    }
    Ok(())
}
