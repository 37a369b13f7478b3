//! `cargo xtask dist`: builds a statically linked `cox` and packs it as a tarball and a .deb in target/dist.

mod licenses;
mod package;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::command::output;

/// Builds the packages for this machine's architecture and prints their paths.
pub fn run(root: &Path) -> Result<()> {
    // Checked first, because the build takes minutes.
    let debian_arch = output(Command::new("dpkg").arg("--print-architecture"))
        .context("the packages are built on Debian or a derivative")?;
    let arch = std::env::consts::ARCH;
    let target = format!("{arch}-unknown-linux-gnu");
    let licenses = licenses::third_party(root, &target)?;
    let commit_time = output(Command::new("git").args(["log", "-1", "--format=%ct"]).current_dir(root))?;

    let binary = build(root, &target)?;
    let release = package::Release {
        version: env!("CARGO_PKG_VERSION"),
        arch,
        debian_arch: debian_arch.trim(),
        timestamp: commit_time.trim(),
        binary: &binary,
        licenses: &licenses,
    };
    for file in release.write(root, &root.join("target/dist"))? {
        println!("{}", file.display());
    }
    Ok(())
}

/// Builds the release binary with glibc and libseccomp linked in, and returns its path.
fn build(root: &Path, target: &str) -> Result<PathBuf> {
    let libraries = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    ensure!(
        Path::new(&libraries).join("libseccomp.a").exists(),
        "{libraries}/libseccomp.a is missing: run scripts/install"
    );
    let target_dir = root.join("target");
    let mut cargo = crate::command::cargo();
    // With --target, RUSTFLAGS does not apply to build scripts and procedural macros, which cannot be static.
    cargo.args(["build", "--release", "--locked", "--package", "coxswain", "--target", target, "--target-dir"]);
    cargo.arg(&target_dir).current_dir(root);
    // Not position-independent, for the reason given in build.rs.
    cargo.env("RUSTFLAGS", "-C target-feature=+crt-static -C relocation-model=static");
    cargo.env_remove("CARGO_ENCODED_RUSTFLAGS");
    cargo.env("LIBSECCOMP_LINK_TYPE", "static").env("LIBSECCOMP_LIB_PATH", &libraries);
    let status = cargo.status().context("run cargo build")?;
    ensure!(status.success(), "cargo build failed ({status})");

    let binary = target_dir.join(target).join("release/cox");
    let dynamic = output(Command::new("readelf").arg("--dynamic").arg(&binary))?;
    ensure!(!dynamic.contains("NEEDED"), "{} depends on shared libraries:\n{dynamic}", binary.display());
    Ok(binary)
}

fn read(path: &Path) -> Result<String> {
    let bytes = fs::read(path).with_context(|| format!("read {}", path.display()))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
