//! Selects single files from Debian's packages, each with its shared libraries and its licence. Whole packages would
//! also bring Perl, PAM and manuals.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::debian::Tree;
use super::layer::Files;
use crate::command::output;
use crate::dist::licenses::SourcePackage;
use crate::dist::{Arch, read};

/// The files that have been selected so far.
pub struct Selection<'a> {
    pub tree: &'a Tree,
    pub arch: Arch,
    pub files: Files,
    sources: BTreeSet<&'a SourcePackage>,
}

impl<'a> Selection<'a> {
    pub fn new(tree: &'a Tree, arch: Arch) -> Self {
        Self { tree, arch, files: Files::default(), sources: BTreeSet::new() }
    }

    /// Adds a file and its libraries, or a link and its target. Fails if the packages lack any of them.
    pub fn add(&mut self, path: &str) -> Result<()> {
        if self.files.contains(path) {
            return Ok(());
        }
        self.record_owner(path)?;
        let target = self.tree.resolve(path)?;
        if target != path {
            self.files.link(path, &target);
            return self.add(&target);
        }
        let source = self.tree.locate(path);
        self.files.copy(path, &source)?;
        self.add_libraries_of(&source)
    }

    /// Adds a shared library by its soname.
    pub fn add_library(&mut self, name: &str) -> Result<()> {
        self.add(&format!("/usr/lib/{}-linux-gnu/{name}", self.arch.machine()))
    }

    /// Adds the libraries that a file of this machine links. Scripts, data and static programs have none.
    pub fn add_libraries_of(&mut self, file: &Path) -> Result<()> {
        if Arch::of_binary(file).is_err() {
            return Ok(());
        }
        let dynamic = output(Command::new("readelf").args(["--wide", "--dynamic"]).arg(file).env("LC_ALL", "C"))?;
        let needed = dynamic.lines().filter(|line| line.contains("(NEEDED)"));
        for name in needed.filter_map(|line| line.split(['[', ']']).nth(1)) {
            self.add_library(name).with_context(|| format!("add the libraries of {}", file.display()))?;
        }
        Ok(())
    }

    /// Adds the text files below `directory` as the single file `path`.
    pub fn concatenate(&mut self, directory: &str, path: &str) -> Result<()> {
        let mut text = String::new();
        for part in self.tree.below(directory)? {
            self.record_owner(part)?;
            text.push_str(read(&self.tree.locate(&self.tree.resolve(part)?))?.trim_end());
            text.push('\n');
        }
        self.files.text(path, &text);
        Ok(())
    }

    /// The source packages of the selected files, sorted by name.
    pub fn sources(&self) -> Vec<SourcePackage> {
        self.sources.iter().copied().cloned().collect()
    }

    fn record_owner(&mut self, path: &str) -> Result<()> {
        let package = self.tree.owner(path)?;
        self.sources.insert(&package.source);
        // Where vulnerability scanners look in an image without dpkg.
        self.files.text(&format!("/var/lib/dpkg/status.d/{}", package.name), &package.control);
        let copyright = format!("/usr/share/doc/{}/copyright", package.name);
        self.files.copy(&copyright, &self.tree.locate(&self.tree.resolve(&copyright)?))
    }
}
