//! Builds `inject.c`, and controls which calls it fails.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tempfile::TempDir;
use testkit::net::run;

/// The offsets of the fields of `control` in `inject.c`.
const BUDGET: u64 = 0;
const SPACING: u64 = 8;
const ERRORS_PER_CALL: u64 = 16;
const LOGGED: u64 = 32;
const GLOBS: u64 = 40;
const LOG: u64 = 4096;
const SIZE: u64 = 2 << 20;

/// Remembers each call that has failed, so that it fails only once.
pub struct Injector {
    dir: TempDir,
    control: File,
}

impl Injector {
    /// Each call gets up to `errors_per_call` of the errors that fit its kind.
    pub fn new(errors_per_call: i64) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let (path, library) = (dir.path().join("control"), dir.path().join("inject.so"));
        let control = File::create_new(&path)?;
        control.set_len(SIZE)?;
        control.write_all_at(&errors_per_call.to_ne_bytes(), ERRORS_PER_CALL)?;
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-O1", &format!("-DCONTROL={path:?}"), "-o"]).arg(&library);
        run(compiler.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/sweep/inject.c")))?;
        let injector = Self { dir, control };
        fs::write(injector.cox(), format!("#!/bin/sh\nLD_PRELOAD={library:?} exec {:?} \"$@\"\n", crate::COX))?;
        fs::set_permissions(injector.cox(), fs::Permissions::from_mode(0o755))?;
        Ok(injector)
    }

    /// A `cox` whose calls can fail.
    pub fn cox(&self) -> PathBuf {
        self.dir.path().join("cox")
    }

    /// Selects calls by globs for `ROLE KIND PATH`. After a failure, no call fails for `spacing`, so that its
    /// consequences can unfold.
    pub fn select(&self, globs: &[&str], spacing: Duration) -> Result<()> {
        self.control.write_all_at(&i64::try_from(spacing.as_millis())?.to_ne_bytes(), SPACING)?;
        Ok(self.control.write_all_at(format!("{}\0\0", globs.join("\0")).as_bytes(), GLOBS)?)
    }

    /// Lets up to `count` further calls fail. 0 ends the failures.
    pub fn allow(&self, count: i64) -> Result<()> {
        self.control.write_all_at(&count.to_ne_bytes(), BUDGET).context("set the number of failures")
    }

    /// Every call that has failed, oldest first, as `ROLE KIND PATH: ERROR`.
    pub fn failed(&self) -> Result<Vec<String>> {
        let mut length = [0; 8];
        self.control.read_exact_at(&mut length, LOGGED)?;
        let mut log = vec![0; usize::from_ne_bytes(length)];
        self.control.read_exact_at(&mut log, LOG)?;
        Ok(String::from_utf8_lossy(&log).lines().map(str::to_owned).collect())
    }
}
