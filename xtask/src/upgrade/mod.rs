//! `cargo xtask upgrade`: checks a rolling upgrade from an earlier commit, or records test data with that commit.

mod cluster;
mod record;
mod record_access;
mod record_apps;
mod record_node;
mod record_sleeping;
mod rolling;
mod traffic;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use self::rolling::Trip;
use crate::command::{cargo, output};

/// The oldest commit whose data and protocols every later release supports.
const BASELINE: &str = "f69a577";
/// 0.2.0, the oldest release that `cox cluster` upgrades.
const CLUSTER_BASELINE: &str = "e2baf68f";

/// Writes archives with a program, for its commit, into a folder.
type Recorder = fn(&Path, &str, &Path) -> Result<()>;

/// Runs the command. `words` are the arguments after `upgrade`.
pub fn run(root: &Path, words: &[&str]) -> Result<()> {
    let (recorder, flags): (Option<Recorder>, _) = match words {
        ["record", flags @ ..] => (Some(record::run), flags),
        ["record-access", flags @ ..] => (Some(record_access::run), flags),
        ["record-apps", flags @ ..] => (Some(record_apps::run), flags),
        ["record-node", flags @ ..] => (Some(record_node::run), flags),
        ["record-sleeping", flags @ ..] => (Some(record_sleeping::run), flags),
        ["round-trip" | "cluster", flags @ ..] | flags => (None, flags),
    };
    let trip = if words.first() == Some(&"round-trip") { Trip::Round } else { Trip::OneWay };
    let uses_cluster = words.first() == Some(&"cluster");
    let (mut from, mut old, mut new) = (if uses_cluster { CLUSTER_BASELINE } else { BASELINE }, None, None);
    for pair in flags.chunks(2) {
        match pair {
            ["--from", commit] => from = commit,
            ["--old", file] => old = Some(program(file)?),
            ["--new", file] if recorder.is_none() => new = Some(program(file)?),
            _ => bail!("{}: unknown, or without its value", pair[0]),
        }
    }
    ensure!(output(Command::new("id").arg("-u"))?.trim() == "0", "`cargo xtask upgrade` needs root, for namespaces");
    let old = old.map_or_else(|| build_commit(root, from), Ok)?;
    if let Some(record) = recorder {
        return record(&old, from, &root.join("tests/upgrade"));
    }
    let new = new.map_or_else(|| build(root), Ok)?;
    if uses_cluster { cluster::run(&old, &new) } else { rolling::run(&old, &new, trip) }
}

fn program(file: &str) -> Result<PathBuf> {
    std::fs::canonicalize(file).with_context(|| format!("find {file}"))
}

/// Builds `cox` as of `commit`, in a copy of that tree below `target/`.
fn build_commit(root: &Path, commit: &str) -> Result<PathBuf> {
    let git = |args: &[&str]| output(Command::new("git").args(args).current_dir(root));
    let id = git(&["rev-parse", "--verify", &format!("{commit}^{{commit}}")])?;
    let tree = root.join("target/upgrade").join(id.trim());
    std::fs::create_dir_all(&tree).with_context(|| format!("create {}", tree.display()))?;
    // The archive carries the commit's time, so unpacking it again causes no rebuild.
    let archive = tree.with_extension("tar");
    git(&["archive", "--output", &archive.to_string_lossy(), id.trim()])?;
    output(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(&tree))?;
    build(&tree)
}

fn build(tree: &Path) -> Result<PathBuf> {
    let target = tree.join("target");
    let mut build = cargo();
    build.args(["build", "--locked", "--bin", "cox", "--target-dir"]).arg(&target);
    let status = build.env("CARGO_PROFILE_DEV_DEBUG", "0").current_dir(tree).status().context("run cargo build")?;
    ensure!(status.success(), "build cox in {}: {status}", tree.display());
    Ok(target.join("debug/cox"))
}
