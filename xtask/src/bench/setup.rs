//! The programs that a report compares, and the machine that it runs on.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use sha2::{Digest as _, Sha256};

use crate::command::output;

/// What the figures depend on.
pub struct Setup {
    cox: PathBuf,
    reference: PathBuf,
    /// A paragraph that names the build and its hash, the reference's versions, and the machine.
    pub description: String,
    /// A file name that changes with the description, so that results of different setups never mix.
    pub key: String,
}

impl Setup {
    /// `reference` is the directory of kube-apiserver and etcd.
    pub fn inspect(cox: &Path, reference: &Path) -> Result<Self> {
        let absolute = |path: &Path| std::path::absolute(path).with_context(|| format!("resolve {}", path.display()));
        let (cox, reference) = (absolute(cox)?, absolute(reference)?);
        let binary = short_hash(&fs::read(&cox).with_context(|| format!("read {}", cox.display()))?);
        let upstream = |name: &str| {
            version(&reference.join(name)).context("the reference is incomplete; `scripts/install bench` installs it")
        };
        let description = format!(
            "Unless marked otherwise, the figures are from {}: `{}` with the SHA-256 `{binary}…`.\n\
             The reference is Kubernetes {} with etcd {}. The machine also ran the load: {}.",
            build_name(&cox),
            first_line(&cox)?,
            upstream("kube-apiserver")?,
            upstream("etcd")?,
            machine()?,
        );
        let key = format!("{binary}-{}", short_hash(description.as_bytes()));
        Ok(Self { cox, reference, description, key })
    }

    /// One of a section's arguments, with its placeholder filled in.
    pub fn argument(&self, word: &str) -> PathBuf {
        match word {
            "{cox}" => self.cox.clone(),
            "{reference}" => self.reference.clone(),
            "{etcd}" => self.reference.join("etcd"),
            _ => word.into(),
        }
    }
}

/// A binary does not record how it was built, but each build has its own directory.
fn build_name(cox: &Path) -> &'static str {
    match cox.parent().and_then(Path::file_name).and_then(|name| name.to_str()) {
        Some("pgo") => "the build of the amd64 packages, `cargo xtask dist --pgo`",
        Some(crate::dist::PROFILE) => "`cargo xtask dist`, without profile-guided optimization",
        Some("release") => "`cargo build --release`",
        _ => "one binary",
    }
}

fn short_hash(bytes: &[u8]) -> String {
    format!("{:.12x}", Sha256::digest(bytes))
}

fn first_line(program: &Path) -> Result<String> {
    Ok(output(Command::new(program).arg("--version"))?.lines().next().unwrap_or_default().to_owned())
}

/// From `Kubernetes v1.34.3` or `etcd Version: 3.6.8`.
fn version(program: &Path) -> Result<String> {
    Ok(first_line(program)?.rsplit(' ').next().unwrap_or_default().trim_start_matches('v').to_owned())
}

fn machine() -> Result<String> {
    let read = |file: &str| fs::read_to_string(file).with_context(|| format!("read {file}"));
    let (processors, memory) = (read("/proc/cpuinfo")?, read("/proc/meminfo")?);
    let cores = std::thread::available_parallelism().context("count the cores")?;
    // On arm64 the file names no model.
    let model = value(&processors, "model name").unwrap_or(std::env::consts::ARCH);
    let kibibytes = value(&memory, "MemTotal").and_then(|size| size.strip_suffix(" kB")?.parse::<u64>().ok());
    let gibibytes = kibibytes.context("find MemTotal in /proc/meminfo")?.div_ceil(1 << 20);
    Ok(format!("{cores} cores of {model}, {gibibytes} GiB, Linux {}", read("/proc/sys/kernel/osrelease")?.trim()))
}

fn value<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines()
        .filter_map(|line| line.split_once(':'))
        .find(|(key, _)| key.trim() == name)
        .map(|(_, value)| value.trim())
}
