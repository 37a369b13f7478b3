//! The container image: `cox`, and the programs that it calls. Building it runs none of them, so it needs no root, no
//! container engine and no emulator.

mod archive;
pub mod command;
mod conda;
mod contents;
mod debian;
mod layer;
mod select;
#[cfg(test)]
mod tests;

use std::path::Path;

use anyhow::{Context, Result};

use super::licenses::SourcePackage;
use super::{Arch, Metadata};
pub use conda::{Tool, tools_without};
pub use debian::RELEASE as DEBIAN_RELEASE;
use layer::{Files, Layer};
use select::Selection;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const COX: &str = "/usr/local/bin/cox";
const NOTICE: &str = include_str!("../../../packaging/image-notice.txt");

/// Everything in the image except `cox`.
#[derive(Default)]
pub struct Base {
    layers: Vec<Layer>,
    /// The sources of the Debian packages that have a file in the image.
    pub debian: Vec<SourcePackage>,
    pub conda: Vec<conda::Package>,
}

impl Base {
    /// Downloads the current packages. `cox` must be given if it is linked dynamically, to get its libraries.
    pub fn download(arch: Arch, tools: &[&Tool], cox: Option<&Path>) -> Result<Self> {
        eprintln!("downloading the programs of the image for {}", arch.debian());
        let work = tempfile::tempdir().context("create a directory for downloads")?;
        let tools = conda::download(arch, tools, &work.path().join("conda"))?;
        let debs = debian::download(arch, contents::PACKAGES, &work.path().join("apt"))?;
        let tree = debian::Tree::unpack(&debs, &work.path().join("root"))?;

        let mut selection = Selection::new(&tree, arch);
        contents::select(&mut selection)?;
        for program in tools.iter().map(|tool| tool.program.as_path()).chain(cox) {
            selection.add_libraries_of(program)?;
        }
        let mut base = Self { debian: selection.sources(), ..Self::default() };
        base.layers.push(selection.files.pack()?);
        for tool in tools {
            base.layers.push(tool.files.pack()?);
            base.conda.push(tool.package);
        }
        Ok(base)
    }

    /// Writes the image with `binary` as its `cox` into the directory `out`, and returns the file's name.
    pub(super) fn write(&self, root: &Path, binary: &Path, metadata: &Metadata, out: &Path) -> Result<String> {
        let mut files = Files::default();
        files.program(COX, binary);
        files.link("/usr/local/bin/kubectl", COX);
        files.copy("/usr/share/doc/coxswain/LICENSE", &root.join("LICENSE"))?;
        files.text("/usr/share/doc/coxswain/THIRD-PARTY-LICENSES", &metadata.licenses);
        files.text("/usr/share/doc/coxswain/IMAGE-LICENSES", &self.notice());
        for source in super::package::files_below(root, super::examples::SOURCE)? {
            if let Some(target) = super::examples::target(&source) {
                files.copy(&format!("/usr/share/doc/coxswain/{target}"), &root.join(source))?;
            }
        }
        let top = files.pack()?;
        let name = format!("{}.tar", file_stem(metadata.arch));
        let path = out.join(&name);
        archive::write(&Vec::from_iter(self.layers.iter().chain([&top])), metadata, &path)
            .with_context(|| format!("write {}", path.display()))?;
        Ok(name)
    }

    fn notice(&self) -> String {
        let debian = self.debian.iter().map(|it| format!("{} {} (Debian source package)\n", it.name, it.version));
        let conda = self.conda.iter().map(|it| format!("{} {}: {} {}\n", it.name, it.version, it.license, it.source));
        format!("{NOTICE}\n{}", String::from_iter(debian.chain(conda)))
    }
}

/// The name of the image's file, and of its dependency list, without the extension.
pub fn file_stem(arch: Arch) -> String {
    format!("coxswain-{VERSION}-image-{}", arch.debian())
}
