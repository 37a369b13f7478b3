//! Base images for builds, made from the Debian packages on this machine: a C compiler and Node.js.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::debian::with_programs;
use crate::image::Image;
use crate::net::run;

/// What gcc links into a static program.
const STATIC_FILES: [&str; 9] =
    ["crt1.o", "crti.o", "crtn.o", "crtbeginT.o", "crtend.o", "libgcc.a", "libgcc_eh.a", "libc.a", "liblto_plugin.so"];

/// `debian:latest`, with gcc and the headers that `source` includes.
///
/// It has the real `apt-get` with no package sources. gcc is recorded as installed, so that `apt-get install gcc`
/// succeeds without a network.
pub fn gcc(source: &Path) -> Result<Image> {
    let ask = |flag: String| run(Command::new("gcc").arg(flag)).map(|path| PathBuf::from(path.trim()));
    let mut programs = Vec::from(["gcc", "as", "ld", "apt-get", "dpkg"].map(|name| Path::new("/usr/bin").join(name)));
    for name in ["cc1", "collect2"] {
        programs.push(ask(format!("-print-prog-name={name}"))?);
    }
    // Debian 13's `asm/` headers are links, and the image needs them under the names that the compiler looks for.
    let rule = run(Command::new("gcc").args(["-fno-canonical-system-headers", "-M", "-MT", "all"]).arg(source))?;
    let headers = rule.split_whitespace().filter(|word| word.starts_with("/usr/")).map(PathBuf::from);
    let mut files: BTreeSet<PathBuf> = headers.collect();
    for name in STATIC_FILES {
        let path = ask(format!("-print-file-name={name}"))?;
        files.insert(path.canonicalize().with_context(|| format!("find {name}; run `scripts/install test`"))?);
    }
    files.extend(["cputable", "tupletable"].map(|name| Path::new("/usr/share/dpkg").join(name)));
    let status = "Package: gcc\nStatus: install ok installed\nArchitecture: all\nVersion: 1\n";
    let mut image = Image::named("docker.io/library/debian:latest").busybox()?;
    image = image.file("/var/lib/dpkg/status", status.as_bytes(), 0o644).file("/etc/apt/sources.list", b"", 0o644);
    for dir in ["etc/apt/apt.conf.d", "etc/apt/preferences.d", "var/lib/apt/lists/partial", "var/cache/apt"] {
        image = image.file(&format!("/{dir}/.keep"), b"", 0o644);
    }
    with_programs(with_files(image, files)?, &programs)
}

/// `node:latest`, with Node.js.
pub fn node() -> Result<Image> {
    // Debian's build loads some of its built-in modules from these packages.
    let packages = ["acorn", "acorn-walk", "cjs-module-lexer", "minimatch", "undici"];
    let folders = packages.map(|name| format!("/usr/share/nodejs/{name}"));
    let mut files = BTreeSet::new();
    for folder in folders.iter().filter(|folder| Path::new(folder).exists()) {
        let listing = run(Command::new("find").args(["-L", folder, "-name", "*.js"]))?;
        files.extend(listing.lines().map(PathBuf::from));
    }
    let image = with_files(Image::named("docker.io/library/node:latest").busybox()?, files)?;
    with_programs(image, &["/usr/bin/node".into()])
}

fn with_files(image: Image, files: BTreeSet<PathBuf>) -> Result<Image> {
    files.iter().try_fold(image, |image, path| image.program(&path.to_string_lossy(), path))
}
