//! `cargo xtask dist`: builds a statically linked `cox` and packs it as a tarball and a .deb in target/dist.

mod arch;
mod examples;
pub mod image;
mod licenses;
mod package;
pub mod pgo;
pub mod release;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::command::output;
pub use arch::Arch;

/// The Cargo profile of the packaged binary. One named `dist` would build into the packages' directory.
pub const PROFILE: &str = "packaged";

/// Ubuntu's default is zstd, which Debian 11 cannot unpack.
const DEB_COMPRESSION: &str = "xz";

/// Builds the packages and prints their paths.
pub fn run(root: &Path, arch: Arch) -> Result<()> {
    print(&release(root, arch, || build(root, arch))?);
    Ok(())
}

/// The same for this machine's architecture, with profile-guided optimization.
pub fn run_with_pgo(root: &Path) -> Result<()> {
    print(&release(root, Arch::HOST, || pgo::build(root))?);
    Ok(())
}

fn print(files: &[PathBuf]) {
    files.iter().for_each(|file| println!("{}", file.display()));
}

/// Builds the packages, and returns the path of the .deb.
pub fn release_deb(root: &Path, arch: Arch) -> Result<PathBuf> {
    let files = release(root, arch, || build(root, arch))?;
    files.into_iter().find(|file| file.extension().is_some_and(|end| end == "deb")).context("find the .deb")
}

/// Packs an existing binary into `out` as a .deb for tests, uncompressed to save time. Returns its path.
pub fn deb_of(root: &Path, binary: &Path, out: &Path) -> Result<PathBuf> {
    let staging = tempfile::tempdir_in(out).with_context(|| format!("create a directory in {}", out.display()))?;
    let name = Metadata::read(root, Arch::HOST)?.release(binary, "none").deb(root, staging.path(), out)?;
    Ok(out.join(name))
}

fn release(root: &Path, arch: Arch, build: impl FnOnce() -> Result<PathBuf>) -> Result<Vec<PathBuf>> {
    // Read first, because the build takes minutes.
    let metadata = Metadata::read(root, arch)?;
    let binary = build()?;
    metadata.release(&binary, DEB_COMPRESSION).write(root, &root.join("target/dist"))
}

/// What the packages need besides the binary.
struct Metadata {
    arch: Arch,
    licenses: String,
    commit_time: String,
}

impl Metadata {
    fn read(root: &Path, arch: Arch) -> Result<Self> {
        Ok(Self {
            arch,
            licenses: licenses::third_party(root, arch)?,
            commit_time: output(Command::new("git").args(["log", "-1", "--format=%ct"]).current_dir(root))?,
        })
    }

    fn release<'a>(&'a self, binary: &'a Path, deb_compression: &'a str) -> package::Release<'a> {
        package::Release {
            version: env!("CARGO_PKG_VERSION"),
            arch: self.arch,
            deb_compression,
            timestamp: self.commit_time.trim(),
            binary,
            generator: package::Program { arch: self.arch, path: binary },
            licenses: &self.licenses,
        }
    }
}

/// Builds the release binary with glibc and libseccomp linked in, and returns its path.
fn build(root: &Path, arch: Arch) -> Result<PathBuf> {
    let mut cargo = arch.cargo(root, "build")?;
    cargo.args(["--profile", PROFILE, "--package", "coxswain"]);
    let status = cargo.status().context("run cargo build")?;
    ensure!(status.success(), "cargo build failed ({status})");

    let binary = binary_path(root, arch);
    check_portable(&binary)?;
    Ok(binary)
}

fn binary_path(root: &Path, arch: Arch) -> PathBuf {
    root.join("target").join(arch.target()).join(PROFILE).join("cox")
}

/// Fails unless the binary is static, and reports its size.
fn check_portable(binary: &Path) -> Result<()> {
    let dynamic = output(Command::new("readelf").arg("--dynamic").arg(binary))?;
    let needed: Vec<&str> = dynamic.lines().filter(|line| line.contains("NEEDED")).collect();
    ensure!(needed.is_empty(), "{} depends on shared libraries:\n{}", binary.display(), needed.join("\n"));
    let bytes = fs::metadata(binary).with_context(|| format!("read {}", binary.display()))?.len();
    eprintln!("{} has {:.1} MB", binary.display(), bytes as f64 / 1e6);
    Ok(())
}

fn read(path: &Path) -> Result<String> {
    let bytes = fs::read(path).with_context(|| format!("read {}", path.display()))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
