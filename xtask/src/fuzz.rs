//! Builds the program of `tests/fuzz` with coverage instrumentation, and runs it.
//!
//! This program is Cargo's `RUSTC_WORKSPACE_WRAPPER` for that build. So only the workspace's crates are compiled again,
//! under names of their own, and all other crates are those of the ordinary build.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// Set while Cargo runs.
const VARIABLE: &str = "COX_FUZZ_BUILD";
/// The first seven are cargo-fuzz's, without a sanitizer. Cargo does not notice a change of this list, so run
/// `cargo clean --workspace` after one.
const OPTIONS: [&str; 11] = [
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
    "-Cllvm-args=-sanitizer-coverage-stack-depth",
    "-Cllvm-args=-simplifycfg-branch-fold-threshold=0",
    "-Copt-level=1",
    // Optimization would otherwise turn the checks off, and turn on ThinLTO, which breaks the instrumentation.
    "-Cdebug-assertions=on",
    "-Coverflow-checks=on",
    "-Clto=off",
];

/// Runs the fuzzer with the given arguments.
pub fn run(root: &Path, arguments: &[&str]) -> Result<()> {
    let this = std::env::current_exe().context("find this program")?;
    let mut build = crate::command::cargo();
    // With `--workspace` and an example, dependencies get the features that they have in a full build.
    build.args(["build", "--workspace", "--example", "fuzz-coverage", "--features", "fuzz/coverage"]);
    build.env("RUSTC_WORKSPACE_WRAPPER", &this).env(VARIABLE, "1").current_dir(root);
    let status = build.status().context("run cargo")?;
    ensure!(status.success(), "build the fuzzer: {status}");
    let program = this.with_file_name("examples").join("fuzz-coverage");
    let error = Command::new(&program).args(arguments).current_dir(root).exec();
    Err(error).with_context(|| format!("run {}", program.display()))
}

/// If Cargo started this program as its wrapper, replaces the process with rustc. Otherwise does nothing.
pub fn exec_if_wrapper(arguments: &[&str]) -> Result<()> {
    let (Some(_), [rustc, arguments @ ..]) = (std::env::var_os(VARIABLE), arguments) else { return Ok(()) };
    let options = if is_part_of_fuzzer(arguments) { &OPTIONS[..] } else { &[] };
    Err(Command::new(rustc).args(arguments).args(options).exec()).with_context(|| format!("run {rustc}"))
}

/// Build scripts and procedural macros are not linked with libFuzzer, which the instrumentation calls.
fn is_part_of_fuzzer(arguments: &[&str]) -> bool {
    let value = |name: &str| arguments.windows(2).find(|pair| pair[0] == name).map(|pair| pair[1]);
    value("--crate-name").is_some_and(|name| name != "___" && !name.starts_with("build_script_"))
        && value("--crate-type") != Some("proc-macro")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_fuzzers_crates_are_instrumented() {
        let is_instrumented = |line: &str| is_part_of_fuzzer(&Vec::from_iter(line.split(' ')));
        assert!(is_instrumented("--crate-name api --crate-type lib"));
        assert!(!is_instrumented("--crate-name build_script_build --crate-type bin"));
        assert!(!is_instrumented("--crate-name derive --crate-type proc-macro"));
        assert!(!is_instrumented("- --crate-name ___ --print=file-names") && !is_instrumented("-vV"));
    }
}
