//! The programs that a report compares, and the machine that it runs on.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use sha2::{Digest as _, Sha256};

use crate::command::output;

/// What the figures depend on.
pub struct Setup {
    cox: PathBuf,
    /// Of the content of `cox`.
    hash: String,
    reference: PathBuf,
    /// A paragraph that names the binary, how it was built, the reference's versions, and the machine.
    pub description: String,
    /// A file name that changes with the binary, the reference and the machine, so that their results never mix.
    pub key: String,
}

impl Setup {
    /// `reference` is the directory of kube-apiserver and etcd. Without `built_with`, the command that built `cox`,
    /// this fails unless `cox` is still in the directory of its build.
    pub fn inspect(cox: &Path, built_with: Option<&str>, reference: &Path) -> Result<Self> {
        let absolute = |path: &Path| std::path::absolute(path).with_context(|| format!("resolve {}", path.display()));
        let (cox, reference) = (absolute(cox)?, absolute(reference)?);
        let hash = file_hash(&cox)?;
        let built_with = built_with.or(build_command(&cox)).with_context(|| {
            format!("cannot tell how {} was built\nhint: pass --built-with 'cargo build --release'", cox.display())
        })?;
        let upstream = |name: &str| {
            version(&reference.join(name)).context("the reference is incomplete; `scripts/install bench` installs it")
        };
        let surroundings = format!(
            "The machine has {}, and also runs the load.\n\"Kubernetes\" is version {} with etcd {}.",
            machine()?,
            upstream("kube-apiserver")?,
            upstream("etcd")?,
        );
        let name = first_line(&cox)?;
        let description =
            format!("All figures are from one binary, `{name}`, built with `{built_with}`.\n{surroundings}");
        let key = format!("{hash}-{}", short_hash(surroundings.as_bytes()));
        Ok(Self { cox, hash, reference, description, key })
    }

    /// A section's arguments, with the paths of the reference and the binary.
    pub fn arguments(&self, words: &str) -> Vec<PathBuf> {
        let argument = |word: &str| if word == "{reference}" { self.reference.clone() } else { PathBuf::from(word) };
        words.split_whitespace().map(argument).chain([PathBuf::from("--cox"), self.cox.clone()]).collect()
    }

    /// Fails if the binary is no longer the one that was inspected, as after a build.
    pub fn check_binary(&self) -> Result<()> {
        let hint = "hint: measure a copy that no build replaces";
        ensure!(file_hash(&self.cox)? == self.hash, "{} changed during the report\n{hint}", self.cox.display());
        Ok(())
    }
}

/// A binary does not record how it was built, but each build has its own directory.
fn build_command(cox: &Path) -> Option<&'static str> {
    match cox.parent()?.file_name()?.to_str()? {
        "pgo" => Some("cargo xtask dist --pgo"),
        crate::dist::PROFILE => Some("cargo xtask dist"),
        "release" => Some("cargo build --release"),
        _ => None,
    }
}

fn file_hash(file: &Path) -> Result<String> {
    Ok(short_hash(&fs::read(file).with_context(|| format!("read {}", file.display()))?))
}

fn short_hash(bytes: &[u8]) -> String {
    hex::encode(&Sha256::digest(bytes)[..6])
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
    let kernel = read("/proc/sys/kernel/osrelease")?;
    let kernel = kernel.trim().split('-').next().unwrap_or_default();
    Ok(format!("{cores} cores of {model}, {gibibytes} GiB and Linux {kernel}"))
}

fn value<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines()
        .filter_map(|line| line.split_once(':'))
        .find(|(key, _)| key.trim() == name)
        .map(|(_, value)| value.trim())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_binary_that_was_replaced_is_refused() {
        let home = tempfile::tempdir().unwrap();
        let cox = home.path().join("cox");
        fs::write(&cox, "one").unwrap();
        let (hash, reference) = (file_hash(&cox).unwrap(), PathBuf::new());
        let setup = Setup { cox: cox.clone(), hash, reference, description: String::new(), key: String::new() };
        setup.check_binary().unwrap();
        fs::write(&cox, "two").unwrap();
        assert!(setup.check_binary().unwrap_err().to_string().contains("changed during the report"));
    }

    #[test]
    fn only_the_directory_of_a_build_tells_its_command() {
        assert_eq!(build_command(Path::new("/a/target/release/cox")), Some("cargo build --release"));
        assert_eq!(build_command(Path::new("/usr/bin/cox")), None);
    }
}
