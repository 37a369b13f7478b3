//! Reports that a start is waiting for the network: in its output, in `cox status` and to the service manager.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use config::schema::TIMEOUT_VARIABLE;
use datadir::layout::{Layout, write_private};
use host::daemon;
use host::progress::Progress;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a start waits for its node, or for something that may never come.
pub fn configured_timeout() -> Result<Duration> {
    let Some(text) = std::env::var_os(TIMEOUT_VARIABLE).filter(|text| !text.is_empty()) else {
        return Ok(DEFAULT_TIMEOUT);
    };
    util::duration::parse_flag(&text.to_string_lossy()).map_err(|why| anyhow!("invalid {TIMEOUT_VARIABLE}: {why}"))
}

/// What the process that holds the data directory is waiting for, if anything.
pub fn reason(layout: &Layout) -> Option<String> {
    // An unreadable file must not pass for a finished start.
    util::fs::read_to_string(path(layout)).unwrap_or_else(|error| Some(format!("in an unknown state: {error}")))
}

fn path(layout: &Layout) -> PathBuf {
    layout.dir().join("run/waiting")
}

/// One wait. Dropping it withdraws the report. The caller holds the data directory's lock.
pub struct Wait<'a> {
    pub timeout: Duration,
    path: PathBuf,
    progress: &'a Progress,
    began: Instant,
    reason: Option<String>,
    is_boot_released: bool,
}

impl<'a> Wait<'a> {
    pub fn new(layout: &Layout, progress: &'a Progress) -> Result<Self> {
        let (timeout, path) = (configured_timeout()?, path(layout));
        Ok(Self { timeout, path, progress, began: Instant::now(), reason: None, is_boot_released: false })
    }

    /// Reports `reason`, which begins with "waiting for". Returns whether the reason is new.
    pub fn report(&mut self, reason: &str) -> bool {
        let is_new = self.reason.as_deref() != Some(reason);
        if is_new {
            // A full disk must not end the wait.
            drop(write_private(&self.path, reason.as_bytes()));
            self.progress.waiting(reason);
            self.reason = Some(reason.to_owned());
        }
        is_new
    }

    /// For each attempt of a wait without a limit: after the timeout, tells the service manager that the service has
    /// started. The rest of the boot, and `cox install`, would otherwise wait too.
    pub fn release_boot(&mut self) {
        if !self.is_boot_released && self.has_timed_out() {
            self.is_boot_released = daemon::report_started().is_ok();
        }
    }

    pub fn has_timed_out(&self) -> bool {
        self.began.elapsed() >= self.timeout
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        // Also without a report of ours: a process that was killed while it waited has left its file.
        drop(std::fs::remove_file(&self.path));
        if self.reason.is_some() {
            daemon::set_status("");
        }
    }
}
