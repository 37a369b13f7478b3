//! Runs a firewall's own command-line program.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail};

/// `sudo` and service managers do not always have these on their `PATH`.
const SYSTEM_DIRS: [&str; 4] = ["/usr/sbin", "/sbin", "/usr/bin", "/bin"];

pub fn find(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(SYSTEM_DIRS.map(PathBuf::from));
    // As in a shell, a directory that cannot be searched is skipped. `run` then fails.
    dirs.filter(|dir| dir.is_absolute()).map(|dir| dir.join(name)).find(|file| util::fs::is_file(file).unwrap_or(false))
}

/// Returns the program's standard output. Blocks until it exits.
pub fn run(name: &str, args: &[&str]) -> Result<String> {
    let program = find(name).with_context(|| format!("{name} is not installed"))?;
    let output = Command::new(program).args(args).output().with_context(|| format!("run {name}"))?;
    if !output.status.success() {
        let message = if output.stderr.is_empty() { &output.stdout } else { &output.stderr };
        bail!("`{name} {}` failed: {}", args.join(" "), String::from_utf8_lossy(message).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
