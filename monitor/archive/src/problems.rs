//! What is wrong with an archive, for `cox status`. It has its own locks, so a slow write does not delay a report.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::Error;

/// How long a failed write is reported after it last occurred, and a damaged file after it was first found. Lost
/// history cannot be restored, so it does not stay a problem.
const REPORTED_FOR: Duration = Duration::from_secs(3600);
/// How long a failed read is reported. The next one may succeed.
const READ_REPORTED_FOR: Duration = Duration::from_secs(60);

/// How the report of a nearly full disk starts.
pub const NO_SPACE: &str = "history is not recorded:";

static ALL: Mutex<Vec<Weak<Problems>>> = Mutex::new(Vec::new());

/// The problems of every open archive of this process, one sentence each.
pub fn problems() -> Vec<String> {
    let all: Vec<Arc<Problems>> = ALL.lock().iter().filter_map(Weak::upgrade).collect();
    all.iter().flat_map(|problems| problems.list()).collect()
}

/// The problem that an archive in `dir` would report because its disk is nearly full, whatever the eviction threshold.
/// It opens no archive.
pub fn space_problem(dir: &Path) -> Option<String> {
    low_space(dir, Some(crate::space::least_reserve(dir)?))
}

fn low_space(dir: &Path, min_free: Option<u64>) -> Option<String> {
    match crate::space::check(dir, min_free) {
        // Without the directory, so that all archives on a disk report the same text.
        Err(error @ (Error::LowSpace { .. } | Error::LowInodes)) => Some(format!("{NO_SPACE} {error}")),
        _ => None,
    }
}

/// An empty file beside a damaged one. Its modification time is when the damage was first found.
pub(crate) fn damage_marker(file: &Path) -> PathBuf {
    file.with_extension("damaged")
}

/// For how long `file` has been known as damaged, also to earlier processes. The first call starts that time.
fn damage_age(file: &Path) -> Duration {
    let marker = damage_marker(file);
    let _ = File::options().write(true).create_new(true).mode(0o600).open(&marker);
    let found = fs::metadata(marker).and_then(|marker| marker.modified());
    // A clock that was set back must not extend the report without limit.
    found.map_or(Duration::ZERO, |found| found.elapsed().unwrap_or_else(|ahead| ahead.duration()))
}

pub(crate) struct Problems {
    dir: PathBuf,
    min_free: Option<u64>,
    /// Why the last append failed, unless for lack of space, which is checked for each report.
    write: Mutex<Option<(Instant, String)>>,
    /// The latest damage.
    damage: Mutex<Option<(Instant, String)>>,
    /// The latest read that the kernel has refused.
    read: Mutex<Option<(Instant, String)>>,
}

impl Problems {
    pub fn register(dir: &Path, min_free: Option<u64>) -> Arc<Self> {
        let (write, damage, read) = Default::default();
        let problems = Arc::new(Self { dir: dir.to_owned(), min_free, write, damage, read });
        let mut all = ALL.lock();
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&problems));
        problems
    }

    pub fn set_write_error(&self, error: Option<&Error>) {
        let error = error.filter(|error| match error {
            Error::LowSpace { .. } | Error::LowInodes => false,
            Error::Write(error) => error.kind() != io::ErrorKind::StorageFull,
            _ => true,
        });
        let describe = |error: &Error| format!("history is not recorded in {}: {error}", self.dir.display());
        *self.write.lock() = error.map(|error| (Instant::now(), describe(error)));
    }

    /// As [`Self::damaged`], unless the error is the kernel's. That shows nothing about the content.
    pub fn failed_read(&self, file: &Path, error: &io::Error) -> String {
        if error.raw_os_error().is_none() {
            return self.damaged(file, error);
        }
        let message = format!("cannot read history file {}: {error}", file.display());
        self.set_read_error(Some(message.clone()));
        message
    }

    pub fn set_read_error(&self, message: Option<String>) {
        *self.read.lock() = message.map(|message| (Instant::now(), message));
    }

    /// Records that `file` is damaged, and returns the message.
    pub fn damaged(&self, file: &Path, error: &io::Error) -> String {
        let reason = match error.kind() {
            io::ErrorKind::UnexpectedEof => "it is truncated".to_owned(),
            _ => error.to_string(),
        };
        let message = format!("history file {} is damaged, and some history is lost: {reason}", file.display());
        let (age, now) = (damage_age(file), Instant::now());
        if age < REPORTED_FOR {
            *self.damage.lock() = Some((now.checked_sub(age).unwrap_or(now), message.clone()));
        }
        message
    }

    pub fn lost(&self, message: String) {
        *self.damage.lock() = Some((Instant::now(), message));
    }

    pub fn list(&self) -> Vec<String> {
        let latest = [self.write.lock().clone(), self.damage.lock().clone()];
        let recent = latest.into_iter().flatten().filter(|(seen, _)| seen.elapsed() < REPORTED_FOR);
        let recent = recent.chain(self.read.lock().clone().filter(|(seen, _)| seen.elapsed() < READ_REPORTED_FOR));
        low_space(&self.dir, self.min_free).into_iter().chain(recent.map(|(_, message)| message)).collect()
    }
}
