//! Copies of `cox` for the hosts: a stripped one, and variants that stand in for other builds without compiling.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, anyhow};
use nix::fcntl::{Flock, FlockArg};
use sha2::{Digest as _, Sha256};

use crate::net::run;

/// What the journal says when a [`Build::FailsOn`] starts.
pub const FAILURE: &str = "error: this build cannot run on this host";

/// A build of the same version, with a commit and a checksum of its own. Its commands all work.
#[derive(Clone, Copy, Debug)]
pub enum Build {
    /// It works as a service too.
    Another,
    /// On the host with this number, the service logs [`FAILURE`] and exits.
    FailsOn(usize),
    /// On the host with this number, the service never becomes ready.
    HangsOn(usize),
}

impl Build {
    /// The line that is appended to the program. The stand-in for systemd reads it.
    pub(super) fn trailer(self) -> String {
        match self {
            Self::Another => "another build".to_owned(),
            Self::FailsOn(number) => format!("fails on m{number}"),
            Self::HangsOn(number) => format!("hangs on m{number}"),
        }
    }

    /// Writes this variant of `cox` to `target`.
    pub fn write(self, cox: &Path, target: &Path) -> Result<()> {
        let length = fs::copy(cox, target).with_context(|| format!("copy cox to {}", target.display()))?;
        let version = run(Command::new(cox).arg("--version"))?;
        let commit = version.split(|c: char| !c.is_ascii_hexdigit()).find(|word| word.len() >= 12);
        // A build without a commit differs only in its checksum.
        let find = |commit| run(Command::new("grep").env("LC_ALL", "C").args(["-aobF", commit]).arg(cox));
        let matches = commit.map(find).transpose()?.unwrap_or_default();
        let other = hex::encode(Sha256::digest(self.trailer()));
        let file = File::options().write(true).open(target).context("open the copy of cox")?;
        for (offset, _) in matches.lines().filter_map(|line| line.split_once(':')) {
            file.write_all_at(&other.as_bytes()[..12], offset.parse()?).context("replace the commit")?;
        }
        file.write_all_at(format!("\n{}\n", self.trailer()).as_bytes(), length).context("mark the build")
    }
}

/// Puts a stripped `cox` at `target`. The result is cached beside `cox`, so that all tests share one copy.
pub(super) fn stripped(cox: &Path, target: &Path) -> Result<()> {
    let cache = cox.with_extension("stripped");
    let lock = File::create(cox.with_extension("stripped-lock")).context("create the lock of the stripped cox")?;
    let _lock = Flock::lock(lock, FlockArg::LockExclusive).map_err(|(_, error)| anyhow!("lock the cache: {error}"))?;
    let modified = |path: &Path| fs::metadata(path).and_then(|metadata| metadata.modified());
    let built = modified(cox).with_context(|| format!("read {}", cox.display()))?;
    if modified(&cache).ok() != Some(built) {
        let partial = cox.with_extension("stripping");
        run(Command::new("strip").arg("-o").arg(&partial).arg(cox))?;
        File::open(&partial).and_then(|file| file.set_modified(built)).context("date the stripped cox")?;
        fs::rename(&partial, &cache).context("cache the stripped cox")?;
    }
    let linked = fs::hard_link(&cache, target).or_else(|_| fs::copy(&cache, target).map(drop));
    linked.with_context(|| format!("copy cox to {}", target.display()))
}
