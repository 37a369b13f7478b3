//! `cargo xtask image`: writes the container image alone.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use super::{Base, tools_without};
use crate::dist::release::check_version;
use crate::dist::{Arch, Metadata, build};

const USAGE: &str = "usage: cargo xtask image [OPTIONS]

  --binary FILE       pack this cox instead of building one; a debug build works too
  --arch amd64|arm64  the image's architecture (that of the binary, or of this machine)
  --without PROGRAMS  leave out some of docker-compose, helm, kustomize and sops, comma-separated
  --out DIR           the directory to write into (target/dist)";

/// Builds the image that `words` describe, and prints its path.
pub fn run(root: &Path, words: &[&str]) -> Result<()> {
    let (mut binary, mut arch, mut without, mut out) = (None, None, None, None);
    for pair in words.chunks(2) {
        match *pair {
            ["--binary", file] if binary.is_none() => {
                binary = Some(fs::canonicalize(file).with_context(|| format!("find {file}"))?);
            }
            ["--arch", name] if arch.is_none() => arch = Some(Arch::parse(name)?),
            ["--without", names] if without.is_none() => without = Some(names),
            ["--out", directory] if out.is_none() => out = Some(PathBuf::from(directory)),
            _ => bail!(USAGE),
        }
    }
    let tools = tools_without(without)?;
    let arch = match &binary {
        Some(binary) => check_binary(binary, arch)?,
        None => arch.unwrap_or(Arch::HOST),
    };
    let out = out.unwrap_or_else(|| root.join("target/dist"));
    fs::create_dir_all(&out).with_context(|| format!("create {}", out.display()))?;

    // The build takes longest, so it comes after everything else that can fail.
    let metadata = Metadata::read(root, arch)?;
    let base = Base::download(arch, &tools, binary.as_deref())?;
    let binary = binary.map_or_else(|| build(root, arch), Ok)?;
    println!("{}", out.join(base.write(root, &binary, &metadata, &out)?).display());
    Ok(())
}

/// Returns the binary's architecture. Its version is checked only if that needs no emulator.
fn check_binary(binary: &Path, requested: Option<Arch>) -> Result<Arch> {
    let arch = Arch::of_binary(binary)?;
    let matches = requested.is_none_or(|requested| requested == arch);
    ensure!(matches, "{} is for {}, which contradicts --arch", binary.display(), arch.debian());
    if arch == Arch::HOST {
        check_version(binary, arch)?;
    }
    Ok(arch)
}
