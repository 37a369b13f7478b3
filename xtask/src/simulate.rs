//! Builds the store's simulation optimized, and runs its seeds on all processors for a while.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

const MINUTES: f64 = 5.0;

/// Runs seeds for `--minutes N`, from `--seed A` on.
pub fn run(root: &Path, words: &[&str]) -> Result<()> {
    let (mut minutes, mut seed) = (MINUTES, 0u64);
    for pair in words.chunks(2) {
        match pair {
            ["--minutes", number] => minutes = number.parse().with_context(|| format!("--minutes {number}"))?,
            ["--seed", number] => seed = number.parse().with_context(|| format!("--seed {number}"))?,
            _ => bail!("{}: unknown, or without its value", pair[0]),
        }
    }
    ensure!(minutes > 0.0 && minutes.is_finite(), "--minutes {minutes}: nothing would run");
    let mut command = crate::command::cargo();
    command.args(["test", "--quiet", "--profile", "simulate", "--package", "store", "--lib", "--"]);
    command.args(["simulation::soak::simulate", "--exact", "--ignored", "--nocapture"]);
    command.env("STORE_SIMULATE_SECONDS", ((minutes * 60.0).ceil() as u64).to_string());
    command.env("STORE_SIMULATE_SEED", seed.to_string()).current_dir(root);
    let status = command.status().context("run cargo to build and run the simulation")?;
    ensure!(status.success(), "the simulation: {status}");
    Ok(())
}
