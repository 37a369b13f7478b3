//! Downloads and unpacks Debian packages of any architecture, without changing this machine's packages or lists.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::command::output;
use crate::dist::Arch;
use crate::dist::licenses::SourcePackage;
use crate::dist::package::{files_below, put};

/// The version of Debian that the image's files come from.
pub const RELEASE: &str = "13";
const SUITE: &str = "trixie";
const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// Downloads `packages` and their dependencies into the new directory `work`, and returns the files. apt verifies them.
pub fn download(arch: Arch, packages: &[&str], work: &Path) -> Result<Vec<PathBuf>> {
    ensure!(Path::new(KEYRING).exists(), "{KEYRING} is missing\nhint: apt-get install debian-archive-keyring");
    let sources = [("debian", ""), ("debian", "-updates"), ("debian-security", "-security")]
        .map(|(path, suffix)| format!("deb [signed-by={KEYRING}] http://deb.debian.org/{path} {SUITE}{suffix} main\n"));
    put(&work.join("sources.list"), sources.concat(), 0o644)?;
    put(&work.join("status"), "", 0o644)?;
    for directory in ["lists/partial", "archives/partial", "empty"].map(|name| work.join(name)) {
        fs::create_dir_all(&directory).with_context(|| format!("create {}", directory.display()))?;
    }
    // apt reads this after the machine's own configuration, whose proxy still applies, but whose hooks must not run.
    let (directory, arch) = (work.display(), arch.debian());
    let config = format!(
        r#"#clear APT::Update;
#clear APT::Architectures;
#clear APT::Default-Release;
APT {{ Architecture "{arch}"; Architectures {{ "{arch}"; }}; Install-Recommends "false"; }};
Acquire {{ Languages "none"; Retries "3"; }};
Dir {{ State "{directory}"; State::status "{directory}/status"; Cache "{directory}"; }};
Dir::Etc {{ SourceList "{directory}/sources.list"; SourceParts "{directory}/empty"; }};
Dir::Etc {{ Preferences "{directory}/preferences"; PreferencesParts "{directory}/empty"; }};
"#
    );
    put(&work.join("apt.conf"), config, 0o644)?;
    let apt = |args: &[&str]| output(Command::new("apt-get").arg("-c").arg(work.join("apt.conf")).args(args));
    // By default an unreachable source is only a warning, and the image would lack the security updates.
    apt(&["update", "--error-on=any"]).context("download Debian's package lists")?;
    apt(&[&["install", "--download-only", "--yes"], packages].concat()).context("download Debian's packages")?;
    Ok(files_below(work, "archives")?
        .iter()
        .filter(|name| name.ends_with(".deb"))
        .map(|name| work.join(name))
        .collect())
}

/// A binary package.
pub struct Package {
    pub name: String,
    pub source: SourcePackage,
    /// Its paragraph in dpkg's database.
    pub control: String,
}

impl Package {
    fn read(deb: &Path) -> Result<Self> {
        let format = "--showformat=${Package} ${source:Package} ${source:Version}";
        let text = output(Command::new("dpkg-deb").args([format, "--show"]).arg(deb))?;
        let [name, source, version] = Vec::from_iter(text.split(' '))[..] else {
            bail!("{} has no name or no version", deb.display());
        };
        Ok(Self {
            name: name.to_owned(),
            source: SourcePackage { name: source.to_owned(), version: version.to_owned() },
            control: output(Command::new("dpkg-deb").arg("--field").arg(deb))?,
        })
    }
}

/// Packages that are unpacked into one directory. Paths are absolute, as if that were the root.
pub struct Tree {
    root: PathBuf,
    packages: Vec<Package>,
    /// For each file and link, an index into `packages`.
    owners: BTreeMap<String, usize>,
}

impl Tree {
    /// Unpacks `debs` into the new directory `root`. None of their scripts run.
    pub fn unpack(debs: &[PathBuf], root: &Path) -> Result<Self> {
        let created = fs::create_dir(root).and_then(|()| root.canonicalize());
        let root = created.with_context(|| format!("create {}", root.display()))?;
        let (mut packages, mut owners) = (Vec::new(), BTreeMap::new());
        for deb in debs {
            // In other locales, the list has escapes for the name of one CA certificate.
            let list = output(Command::new("dpkg-deb").arg("--vextract").arg(deb).arg(&root).env("LC_ALL", "C.UTF-8"))?;
            let paths = list.lines().filter(|line| !line.ends_with('/')).filter_map(|line| line.strip_prefix('.'));
            owners.extend(paths.map(|path| (path.to_owned(), packages.len())));
            packages.push(Package::read(deb)?);
        }
        Ok(Self { root, packages, owners })
    }

    /// The package that has `path`.
    pub fn owner(&self, path: &str) -> Result<&Package> {
        let index = self.owners.get(path).with_context(|| format!("no downloaded Debian package has {path}"))?;
        Ok(&self.packages[*index])
    }

    /// The files and links below `directory`, of which there must be some.
    pub fn below(&self, directory: &str) -> Result<Vec<&str>> {
        let paths =
            Vec::from_iter(self.owners.keys().map(String::as_str).filter(|it| Path::new(it).starts_with(directory)));
        ensure!(!paths.is_empty(), "no downloaded Debian package has files in {directory}");
        Ok(paths)
    }

    /// Where `path` is on this machine.
    pub fn locate(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    /// Follows the links in `path`. An absolute link is an error, because it leads to a file of this machine.
    pub fn resolve(&self, path: &str) -> Result<String> {
        let real = self.locate(path).canonicalize().with_context(|| format!("find {path} in Debian's packages"))?;
        let inside = real.strip_prefix(&self.root).ok().with_context(|| format!("{path} links out of the packages"))?;
        Ok(format!("/{}", inside.display()))
    }
}
