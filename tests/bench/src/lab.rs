//! `cargo xtask bench lab`: how soon a lab of five nodes is Ready, and its idle memory.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use testkit::{Machines, net};

use crate::table;

const ROUNDS: usize = 5;
const MAX_SECONDS: f64 = 3.0;
const MAX_MEGABYTES: f64 = 200.0;
/// A node releases the memory that only its start needed within this time.
const SETTLE: Duration = Duration::from_secs(30);
/// The host's PID namespace has the lab's processes, and a few small ones of its own.
const TOTAL_PSS: &str = "cat /proc/[0-9]*/smaps_rollup | awk '/^Pss:/ { total += $2 } END { print total }'";

pub fn run(cox: &Path) -> Result<()> {
    let host = Machines::new(cox, 1)?;
    let seconds = |words: &[&str]| -> Result<f64> {
        let began = Instant::now();
        net::run(host.cox(1, words)?.env_remove("KUBECONFIG").env_remove("SUDO_UID"))?;
        Ok(began.elapsed().as_secs_f64())
    };
    let (mut ups, mut downs, mut memory) = (Vec::new(), Vec::new(), Ok(0.0));
    for round in 1..=ROUNDS {
        ups.push(seconds(&["lab", "up", "--servers=3", "--agents=2"])?);
        if round == ROUNDS {
            memory = idle_megabytes(&host);
        }
        downs.push(seconds(&["lab", "down"])?);
    }
    ups.sort_by(f64::total_cmp);
    downs.sort_by(f64::total_cmp);
    table::header(table::MEASURES);
    table::measure("`up` until five nodes are Ready, median", ups[ROUNDS / 2], "s", Some(MAX_SECONDS));
    table::measure(&format!("The same, longest of {ROUNDS}"), ups[ROUNDS - 1], "s", None);
    table::measure("Idle memory of all its processes", memory?, "MB", Some(MAX_MEGABYTES));
    table::measure("`down`, median", downs[ROUNDS / 2], "s", None);
    Ok(())
}

fn idle_megabytes(host: &Machines) -> Result<f64> {
    std::thread::sleep(SETTLE);
    let kibibytes = net::run(host.machine(1).command("sh")?.args(["-c", TOTAL_PSS]))?;
    Ok(kibibytes.trim().parse::<f64>().context("read the processes' memory")? * 1024.0 / 1e6)
}
