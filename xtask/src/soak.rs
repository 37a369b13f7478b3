//! The soak test: builds the program of `tests/soak` and runs it.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};

use crate::command::cargo;

/// Runs the soak test with these arguments. Unless they name a binary, it builds `cox` too.
pub fn run(root: &Path, words: &[&str]) -> Result<()> {
    let mut build = cargo();
    // With an example, dependencies get the features that they have in the tests' build, so that build is reused.
    build.args(["build", "--locked", "--workspace", "--example", "machines", "--bin", "soak"]).current_dir(root);
    if !words.iter().any(|word| word.starts_with("--cox") || ["--list", "--help", "-h"].contains(word)) {
        build.args(["--bin", "cox"]);
    }
    ensure!(build.status().context("run cargo")?.success(), "the soak test did not build");
    let program = std::env::current_exe()?.with_file_name("soak");
    let status = std::process::Command::new(&program).args(words).status();
    ensure!(status.with_context(|| format!("run {}", program.display()))?.success(), "the soak test failed");
    Ok(())
}
