//! Chooses each host's package, copies and verifies it, and replaces the host's `cox`. `host.sh` is the host's side.

mod file;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use semver::Version;

pub use self::file::Package;
use self::file::{Format, version_in_name};
use crate::facts::Facts;
use crate::hosts::Host;
use crate::progress::step;
use crate::ssh::{EXCLUSIVE, TIMEOUT, quote};

/// Outside the data directory, which a new host does not have yet, and outside /tmp, which may be `noexec`.
const STORE: &str = "/var/lib/cox-packages";
const DEB_PROGRAM: &str = "/usr/bin/cox";
const LOCAL_PROGRAM: &str = "/usr/local/bin/cox";
/// For the unpacked binary, the previous one, and the store, which must not find the disk full.
const SPARE_KIB: u64 = 512 << 10;
const COPY_TIMEOUT: Duration = Duration::from_secs(3600);
/// Includes five minutes of waiting for dpkg's lock.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(900);

/// The packages of a run: at most one of each format for each architecture.
#[derive(Debug)]
pub struct Packages(Vec<Package>);

impl Packages {
    /// Reads the values of `--package`. Without any, the package is the running program. The client is none, so
    /// its hosts then keep the `cox` that they have.
    pub fn load(paths: &[PathBuf]) -> Result<Self> {
        if paths.is_empty() && util::program::has_server() {
            // This path stays valid when this machine is a host, and its file is replaced.
            let mut own = Package::open(Path::new("/proc/self/exe"))?;
            own.version = Some(env!("CARGO_PKG_VERSION").parse()?);
            return Ok(Self(vec![own]));
        }
        let mut packages: Vec<Package> = Vec::new();
        for path in paths.iter().map(|path| files(path)).collect::<Result<Vec<_>>>()?.concat() {
            let new = Package::open(&path)?;
            let conflicts = |old: &&Package| {
                (old.architecture, old.format) == (new.architecture, new.format)
                    || old.version.as_ref().zip(new.version.as_ref()).is_some_and(|(old, new)| old != new)
            };
            if let Some(old) = packages.iter().find(conflicts) {
                bail!(
                    "cannot choose between {} and {}\nhint: pass the packages of one build",
                    old.path.display(),
                    path.display()
                );
            }
            packages.push(new);
        }
        Ok(Self(packages))
    }

    /// Whether a host that runs this version can stay as it is, although no package suits it.
    pub fn accepts(&self, installed: Option<&Version>) -> bool {
        self.0.is_empty() || installed == self.version()
    }

    /// Fails if [`Self::stage`] would have nothing for the host. It copies nothing.
    pub fn check(&self, host: &Host) -> Result<()> {
        if self.0.is_empty() && host.facts.program.is_some() { Ok(()) } else { self.for_host(host).map(drop) }
    }

    /// As [`stage`] with the host's package. Without packages, it is the host's own `cox`.
    pub fn stage(&self, host: &Host) -> Result<Staged> {
        if self.0.is_empty()
            && let Some(program) = &host.facts.program
            && let Some(version) = inspect(host)?.version
        {
            return Ok(Staged { program: program.clone(), version, is_copied: false, format: None });
        }
        stage(host, self.for_host(host)?)
    }

    /// The packages' version, if it is known before they run on a host.
    pub fn version(&self) -> Option<&Version> {
        self.0.iter().find_map(|package| package.version.as_ref())
    }

    /// The package that suits the host's architecture, and the way in which its `cox` was installed.
    pub fn for_host(&self, host: &Host) -> Result<&Package> {
        self.select(&host.facts)
    }

    fn select(&self, facts: &Facts) -> Result<&Package> {
        ensure!(
            !self.0.is_empty(),
            "it needs a package, and this program is only the client\nhint: pass --package with a release directory, \
             which `install.sh --download DIR` saves"
        );
        let prefers_deb = facts.has_dpkg && facts.program.as_ref().is_none_or(|program| program == DEB_PROGRAM);
        let rank = |package: &&Package| match package.format {
            Format::Deb if prefers_deb => 0,
            Format::Tarball => 1,
            Format::Binary => 2,
            Format::Deb => 3,
        };
        let arch = &facts.arch;
        let Some(package) = self.0.iter().filter(|package| package.architecture == arch).min_by_key(rank) else {
            bail!(
                "there is no package for its architecture, {arch}\nhint: pass --package with a release directory, or \
                 once for each architecture. Releases are built for x86_64 (amd64) and aarch64 (arm64)"
            );
        };
        ensure!(
            facts.has_dpkg || package.format != Format::Deb,
            "it has no dpkg to install {}\nhint: also pass the tarball for {arch} with --package",
            package.path.display()
        );
        Ok(package)
    }
}

/// The file itself, or the packages in a release directory.
fn files(path: &Path) -> Result<Vec<PathBuf>> {
    if !util::fs::is_dir(path)? {
        return Ok(vec![path.to_owned()]);
    }
    let entries = util::fs::list(path)?.into_iter();
    let found: Vec<_> = entries.map(|it| it.path).filter(|it| version_in_name(it).is_some()).collect();
    ensure!(!found.is_empty(), "{} contains no coxswain_*.deb and no coxswain-*.tar.gz", path.display());
    Ok(found)
}

/// The script that calls a function of `host.sh`.
fn script(store: &str, call: &[&str]) -> String {
    let words: Vec<String> = call.iter().copied().map(quote).collect();
    format!("store={}\n{}\n{}", quote(store), include_str!("host.sh"), words.join(" "))
}

fn change(host: &Host, call: &[&str]) -> Result<String> {
    // The pipe keeps the script out of process lists. A shell that read it from a lost connection would keep the lock.
    let input = quote(&format!("{{\n{}\n}}\n", script(STORE, call)));
    host.ssh.output(&format!("printf %s {input} | {EXCLUSIVE} sh"), CHANGE_TIMEOUT)?.checked()
}

/// The `cox` that a host has.
#[derive(Clone, Debug)]
pub struct Installed {
    /// The checksum of the program's file.
    pub file: String,
    /// The checksum of the binary that the service runs, or else of the file.
    pub running: String,
    /// The version of that binary. `None` if it does not run.
    pub version: Option<Version>,
    /// Whether an upgrade has called [`keep_previous`], and has been neither completed nor rolled back.
    pub is_unfinished: bool,
}

/// Changes nothing.
pub fn inspect(host: &Host) -> Result<Installed> {
    let call = ["inspect", program(host, Format::Binary)];
    let output = host.ssh.run(&script(STORE, &call)).context("cannot examine the installed cox")?;
    let line = |index| output.lines().nth(index).unwrap_or_default().to_owned();
    Ok(Installed { file: line(0), running: line(1), version: line(2).parse().ok(), is_unfinished: !line(3).is_empty() })
}

/// Whether the service has a process of the installed binary, ready or not.
pub fn is_running(host: &Host) -> Result<bool> {
    Ok(host.ssh.output(&script(STORE, &["runs", program(host, Format::Binary)]), TIMEOUT)?.success)
}

fn program(host: &Host, format: Format) -> &str {
    host.facts.program.as_deref().unwrap_or(if format == Format::Deb { DEB_PROGRAM } else { LOCAL_PROGRAM })
}

/// A verified package on a host, whose binary has run there.
#[derive(Clone, Debug)]
pub struct Staged {
    /// The path of that binary, until [`install`] or [`discard`].
    pub program: String,
    pub version: Version,
    /// Whether this run has transferred the package.
    pub is_copied: bool,
    /// `None` if nothing was copied, because the host has this binary installed.
    format: Option<Format>,
}

impl Staged {
    /// Whether the host has this binary installed already.
    pub fn is_installed(&self) -> bool {
        self.format.is_none()
    }
}

/// As [`copy`], unless the host has the package's binary installed.
pub fn stage(host: &Host, package: &Package) -> Result<Staged> {
    if let Some(program) = &host.facts.program
        && let Installed { file, running, version: Some(version), .. } = inspect(host)?
        && file == running
        && file == package.checksums()?.binary
    {
        return Ok(Staged { program: program.clone(), version, is_copied: false, format: None });
    }
    copy(host, package)
}

/// Copies the package unless an interrupted run has, verifies it and runs its binary. A failure leaves no file behind.
pub fn copy(host: &Host, package: &Package) -> Result<Staged> {
    let checksums = package.checksums()?;
    let is_missing = host.ssh.run(&script(STORE, &["copied"]))?.trim() != checksums.file;
    if is_missing {
        let file = File::open(&package.path).with_context(|| format!("cannot read {}", package.path.display()))?;
        let size = file.metadata()?.len();
        step(host, &format!("copying the {} ({})", package.format.name(), util::size::display(size)));
        let receive = script(STORE, &["receive", &(size / 1024 + SPARE_KIB).to_string(), &checksums.file]);
        host.ssh.exec(&receive, file, COPY_TIMEOUT).and_then(|it| it.checked()).context("cannot copy the package")?;
    }
    let output = change(host, &["unpack", package.format.name(), &checksums.binary]);
    let output = output.context("cannot use the package")?;
    let version = output.strip_prefix("cox ").and_then(|rest| rest.split_whitespace().next()?.parse().ok());
    let version = version.with_context(|| format!("the program in {} is not cox", package.path.display()))?;
    Ok(Staged { program: format!("{STORE}/new/cox"), version, is_copied: is_missing, format: Some(package.format) })
}

/// Installs the package on a host that is not in the cluster yet.
pub fn install(host: &Host, staged: &Staged) -> Result<()> {
    replace(host, staged).and_then(|()| complete(host, staged))
}

/// Removes the copied package. The previous binary of an unfinished upgrade stays.
pub fn discard(host: &Host) {
    // The next copy replaces what a failure leaves.
    drop(change(host, &["discard"]));
}

/// Saves the running binary for [`restore`]. After an interruption, the one that was saved first stays.
pub fn keep_previous(host: &Host) -> Result<()> {
    change(host, &["keep", program(host, Format::Binary)]).map(drop).context("cannot keep the previous binary")
}

/// Replaces the program, through dpkg if that owns it. The service keeps running.
pub fn replace(host: &Host, staged: &Staged) -> Result<()> {
    let Some(format) = staged.format else { return Ok(()) };
    change(host, &["replace", format.name(), program(host, format)]).map(drop).context("cannot install the package")
}

/// Undoes [`replace`]. The upgrade counts as unfinished until [`forget_previous`].
pub fn restore(host: &Host) -> Result<()> {
    change(host, &["restore", program(host, Format::Binary)]).map(drop).context("cannot restore the previous binary")
}

/// Ends a rollback.
pub fn forget_previous(host: &Host) -> Result<()> {
    change(host, &["forget"]).map(drop).context("cannot remove the copy of the previous binary")
}

/// Ends an installation or upgrade. There is no rollback afterwards.
pub fn complete(host: &Host, staged: &Staged) -> Result<()> {
    let format = staged.format.unwrap_or(Format::Binary);
    change(host, &["complete", format.name(), program(host, format)]).map(drop).context("cannot finish installing")
}
