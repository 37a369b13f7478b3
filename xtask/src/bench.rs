//! Builds `cox` and the benchmarks as `cargo xtask dist` builds `cox`, and runs the benchmarks.

mod markdown;
mod pages;
mod report;
mod results;
mod sections;
mod setup;
mod tables;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::dist::{Arch, PROFILE};

/// With `coxswain` among them, dependencies get the features of `cargo xtask dist`, and are built once for both.
const PACKAGES: [&str; 4] = ["coxswain", "bench", "bench-store", "bench-history"];

/// Runs the benchmarks with the words of the command line: those of `store`, `history` or `grep` if that is the first,
/// the manual's for `report`, else the cluster's.
pub fn run(root: &Path, words: &[&str]) -> Result<()> {
    let (name, words) = match words {
        ["report", words @ ..] => return report::run(root, words),
        ["store", words @ ..] => ("bench-store", words),
        ["history", words @ ..] => ("bench-history", words),
        ["grep", words @ ..] => ("bench-grep", words),
        _ => ("bench", words),
    };
    // These two measure the `cox` beside them, unless `--cox` names another.
    if matches!(name, "bench" | "bench-store") && !words.contains(&"--cox") {
        build(root, "cox")?;
    }
    let program = build(root, name)?;
    let done = Command::new(&program).args(words).status().with_context(|| format!("run {}", program.display()))?;
    ensure!(done.success(), "the benchmarks: {done}");
    if name == "bench-history" { run(root, &["grep"]) } else { Ok(()) }
}

/// Builds one program, and returns its path.
fn build(root: &Path, program: &str) -> Result<PathBuf> {
    compile(Arch::HOST.cargo(root, "build")?, PROFILE, &PACKAGES, program)?;
    Ok(root.join("target").join(Arch::HOST.target()).join(PROFILE).join(program))
}

/// Builds `bench` from the dependencies that `cargo build --release` has compiled, and returns its path.
fn build_release_bench(root: &Path) -> Result<PathBuf> {
    let (mut cargo, target) = (crate::command::cargo(), root.join("target"));
    cargo.args(["build", "--locked", "--target-dir"]).arg(&target).current_dir(root);
    compile(cargo, "release", &["coxswain", "bench"], "bench")?;
    Ok(target.join("release/bench"))
}

fn compile(mut cargo: Command, profile: &str, packages: &[&str], program: &str) -> Result<()> {
    cargo.args(["--profile", profile, "--quiet", "--bin", program]);
    cargo.args(packages.iter().flat_map(|package| ["--package", *package]));
    let status = cargo.status().context("run cargo build")?;
    ensure!(status.success(), "build {program}: {status}");
    Ok(())
}
