//! The Debian disk image that all machines boot. It is built once for each version of `image.sh`.

use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::dist::Arch;

const RECIPE: &str = include_str!("image.sh");

/// The files that `image.sh` writes.
pub struct BaseImage {
    pub arch: Arch,
    pub disk: PathBuf,
    pub kernel: PathBuf,
    pub initrd: PathBuf,
    /// Root's private SSH key.
    pub key: PathBuf,
}

impl BaseImage {
    /// Returns the image in `cache`, and first builds it from Debian's archive if it is not there.
    pub fn cached(cache: &Path, arch: Arch) -> Result<Self> {
        let mut hasher = DefaultHasher::new();
        RECIPE.hash(&mut hasher);
        let directory = cache.join(format!("image-{}-{:016x}", arch.debian(), hasher.finish()));
        if !directory.exists() {
            println!("building the base image in {}", directory.display());
            let staging = tempfile::tempdir_in(cache).with_context(|| format!("write in {}", cache.display()))?;
            // mmdebstrap mounts /dev and /proc in the new root. In a namespace, an interrupted build leaves no mount.
            let mut build = Command::new("unshare");
            build.args(["--mount", "sh", "-c", RECIPE]).env("ARCH", arch.debian()).current_dir(&staging);
            let status = build.status().context("run unshare")?;
            ensure!(status.success(), "building the base image failed ({status})");
            fs::rename(&staging, &directory).with_context(|| format!("create {}", directory.display()))?;
        }
        Ok(Self {
            arch,
            disk: directory.join("disk.img"),
            kernel: directory.join("vmlinuz"),
            initrd: directory.join("initrd.img"),
            key: directory.join("key"),
        })
    }
}
