//! Builds `cox` and the benchmarks with the profile of `cargo xtask dist`, and runs the benchmarks.

mod markdown;
mod pages;
mod report;
mod results;
mod sections;
mod setup;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::dist::PROFILE;

/// Runs the benchmarks with the words of the command line: those of `store` or `history` if that is the first, all for
/// `report`, else the cluster's.
pub fn run(root: &Path, words: &[&str]) -> Result<()> {
    let (package, words) = match words {
        ["report", words @ ..] => return report::run(root, words),
        ["store", words @ ..] => ("bench-store", words),
        ["history", words @ ..] => ("bench-history", words),
        _ => ("bench", words),
    };
    let mut selection = vec!["--package", package];
    // Who names the program to measure has one.
    if !words.contains(&"--cox") && package != "bench-history" {
        selection.extend(["--package", "coxswain"]);
    }
    build(root, &selection)?;
    let program = built(root, package);
    let done = Command::new(&program).args(words).status().with_context(|| format!("run {}", program.display()))?;
    ensure!(done.success(), "the benchmarks: {done}");
    if package == "bench-history" {
        let mut cargo = crate::command::cargo();
        cargo.args(["run", "--profile", PROFILE, "--quiet", "--package", "monitor-logs", "--example", "grep_bench"]);
        let done = cargo.current_dir(root).status().context("run cargo run")?;
        ensure!(done.success(), "the benchmark of --grep: {done}");
    }
    Ok(())
}

/// Builds the packages and targets that these arguments of `cargo build` select.
fn build(root: &Path, selection: &[&str]) -> Result<()> {
    let mut cargo = crate::command::cargo();
    cargo.args(["build", "--profile", PROFILE, "--quiet"]).args(selection).current_dir(root);
    let status = cargo.status().context("run cargo build")?;
    ensure!(status.success(), "cargo build: {status}");
    Ok(())
}

/// Where [`build`] puts a program.
fn built(root: &Path, program: &str) -> PathBuf {
    root.join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into())).join(PROFILE).join(program)
}
