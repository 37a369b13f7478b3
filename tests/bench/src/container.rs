//! `cargo xtask bench container`: how soon a node in a Docker container is Ready, and how soon it stops.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use jiff::Timestamp;
use testkit::engines::{Engine, IMAGE, Kind};

use crate::table;

const ROUNDS: usize = 5;
const MAX_READY_SECONDS: f64 = 1.0;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Prints the medians. The times include Docker's own work.
pub fn run(cox: &Path) -> Result<()> {
    let engine = Engine::start(Kind::Docker, cox)?;
    let create = format!("run -d --privileged --name cox --hostname cox -p 6443:6443 -v /var/lib/cox {IMAGE}");
    let (mut first, mut stop, mut again) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        first.push(seconds_until_ready(&engine, &create)?);
        let start = Instant::now();
        engine.run("stop cox")?;
        stop.push(start.elapsed().as_secs_f64());
        again.push(seconds_until_ready(&engine, "start cox")?);
        engine.run("rm --force --volumes cox")?;
    }
    table::header(&["Measure", "Coxswain", "Goal"]);
    for (what, mut times, goal) in [
        ("`docker run` to node Ready", first, Some(MAX_READY_SECONDS)),
        ("`docker stop`, without Pods", stop, None),
        ("`docker start` to node Ready", again, Some(MAX_READY_SECONDS)),
    ] {
        times.sort_by(f64::total_cmp);
        table::measure(what, times[ROUNDS / 2], "s", goal);
    }
    Ok(())
}

/// Reads the time from the log afterwards, because polling would take CPU from the start.
fn seconds_until_ready(engine: &Engine, line: &str) -> Result<f64> {
    let start = Timestamp::now();
    engine.run(line)?;
    std::thread::sleep(Duration::from_secs_f64(MAX_READY_SECONDS));
    let line = testkit::wait_for("the node to be Ready", TIMEOUT, || {
        let log = engine.run(&format!("logs --timestamps --since {start} cox"))?;
        Ok(log.lines().find(|line| line.contains("node cox Ready")).map(str::to_owned))
    })?;
    let ready: Timestamp = line.split(' ').next().unwrap_or_default().parse().context("parse the log's time")?;
    Ok(ready.duration_since(start).as_secs_f64())
}
