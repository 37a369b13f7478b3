//! The user-mode Linux kernel. Debian's own build lacks IPv4 nftables, so it is built from Debian's sources.

use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

const RECIPE: &str = include_str!("kernel.sh");
const OPTIONS: &str = include_str!("kernel.options");
const PACKAGES: &str = "bc bison flex gcc make xz-utils debian-archive-keyring";

/// Returns the kernel in `cache`. It is built once for each version of the recipe and the options.
pub fn cached(cache: &Path) -> Result<PathBuf> {
    let mut hasher = DefaultHasher::new();
    (RECIPE, OPTIONS).hash(&mut hasher);
    let kernel = cache.join(format!("linux-{:016x}", hasher.finish()));
    if !kernel.exists() {
        println!("building the kernel {}", kernel.display());
        let build = cache.join("build");
        super::recreate(&build)?;
        let status = Command::new("bash").args(["-c", RECIPE]).env("OPTIONS", OPTIONS).current_dir(&build).status();
        let status = status.context("run bash")?;
        ensure!(status.success(), "building the kernel failed ({status})\nhint: it needs the packages {PACKAGES}");
        fs::rename(build.join("linux"), &kernel).with_context(|| format!("create {}", kernel.display()))?;
        fs::remove_dir_all(&build).with_context(|| format!("remove {}", build.display()))?;
    }
    Ok(kernel)
}
