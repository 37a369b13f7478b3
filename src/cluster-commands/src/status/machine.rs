//! This machine's free disk space, and the errors in its log.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::Path;

use anyhow::{Context as _, Result};
use datadir::layout::Layout;
use jiff::{SignedDuration, Timestamp};
use serde_json::json;
use util::size;

use super::report::Report;

/// The kubelet evicts Pods at 5% or 4 GiB, whichever is less. A warning at 7% or 6 GB comes before that.
const LOW_PERCENT: u64 = 7;
const LOW_BYTES: u64 = 6_000_000_000;
const LOG_LINES: usize = 5;
const LOG_BYTES: u64 = 1 << 20;
/// What still fails is retried and logged again. An error that is older than this has healed, or needs no action.
const CURRENT: SignedDuration = SignedDuration::from_secs(60);
const RECENT: SignedDuration = SignedDuration::from_hours(24);

/// The size of a file system, and what is free.
struct Space {
    bytes: u64,
    free_bytes: u64,
    inodes: u64,
    free_inodes: u64,
}

impl Space {
    fn problem(&self, dir: &Path) -> Option<String> {
        let is_low = |free: u64, total: u64| u128::from(free) * 100 < u128::from(total) * u128::from(LOW_PERCENT);
        let what = if is_low(self.free_bytes, self.bytes) && self.free_bytes < LOW_BYTES {
            format!("{} of {}", size::display(self.free_bytes), size::display(self.bytes))
        } else if is_low(self.free_inodes, self.inodes) {
            format!("{} of {} inodes", self.free_inodes, self.inodes)
        } else {
            return None;
        };
        Some(format!("the disk of {} has only {what} free", dir.display()))
    }
}

/// What to do about a full disk, by what takes most of it. All sizes are bytes.
fn hint(disk_used: u64, data_directory: u64, volumes: u64) -> String {
    let (outside, rest) = (disk_used.saturating_sub(data_directory), data_directory.saturating_sub(volumes));
    if volumes >= rest.max(outside) {
        format!("local-path volumes hold {}; `cox volume list -A` shows each claim's use", size::display(volumes))
    } else if outside > rest {
        format!("{} of it are used outside this directory", size::display(outside))
    } else {
        "remove unused images and old backups".to_owned()
    }
}

/// `used` is the size of the data directory.
pub fn report_disk(report: &mut Report, layout: &Layout, used: u64) -> Result<()> {
    let stat = nix::sys::statvfs::statvfs(layout.dir()).context("read the free disk space")?;
    let space = Space {
        bytes: stat.blocks().saturating_mul(stat.fragment_size()),
        free_bytes: stat.blocks_available().saturating_mul(stat.fragment_size()),
        inodes: stat.files(),
        free_inodes: stat.files_available(),
    };
    report.field("disk", json!({"usedBytes": used, "freeBytes": space.free_bytes, "totalBytes": space.bytes}));
    let explain = |problem: String| {
        let disk_used = stat.blocks().saturating_sub(stat.blocks_free()).saturating_mul(stat.fragment_size());
        let volumes = super::size_of(&layout.dir().join("storage"), &Default::default());
        format!("{problem}; hint: {}", hint(disk_used, used, volumes))
    };
    report.problems("disk", space.problem(layout.dir()).map(explain));
    report.line(&format!("disk      {}", size::display(used)))?;
    report.line(&format!("free      {} of {}", size::display(space.free_bytes), size::display(space.bytes)))
}

/// The last errors in the log: current ones as problems, and older ones as notes.
pub fn report_log(report: &mut Report, layout: &Layout) -> Result<()> {
    let log = layout.log_file();
    let mut read = |path: &Path| {
        let text = util::fs::optional(tail(path));
        report.problems("log", text.as_ref().err().map(|error| format!("cannot read {}: {error}", path.display())));
        text.ok().flatten().unwrap_or_default()
    };
    let mut text = read(&log);
    if (text.len() as u64) < LOG_BYTES {
        // It may just have been rotated.
        text.insert_str(0, &read(&host::log_file::previous(&log)));
    }
    for (age, line) in errors(&text, Timestamp::now()) {
        match age <= CURRENT {
            true => report.problems("log", [format!("log: {line}")]),
            false => report.note(&format!("log       {}", diagnose::clean(line)))?,
        }
    }
    Ok(())
}

fn tail(path: &Path) -> std::io::Result<String> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(LOG_BYTES)))?;
    file.take(LOG_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The last recent errors with their ages, oldest first.
fn errors(log: &str, now: Timestamp) -> Vec<(SignedDuration, &str)> {
    let dated = log.lines().rev().filter_map(|line| {
        let time: Timestamp = line.split_once(" ERROR ")?.0.trim().parse().ok()?;
        Some((now.duration_since(time).abs(), line))
    });
    let mut errors: Vec<_> = dated.filter(|(age, _)| *age <= RECENT).take(LOG_LINES).collect();
    errors.reverse();
    errors
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_hint_names_what_takes_most_of_the_disk() {
        assert!(hint(100, 90, 60).starts_with("local-path volumes hold 60"));
        assert!(hint(100, 30, 20).ends_with("outside this directory"));
        assert!(hint(100, 90, 20).starts_with("remove unused images"));
    }

    #[test]
    fn a_disk_is_reported_shortly_before_the_kubelet_evicts() {
        const GB: u64 = 1_000_000_000;
        for (bytes, free_bytes, inodes, free_inodes, expected) in [
            (50 * GB, 20 * GB, 1000, 500, None),
            (50 * GB, 3 * GB, 1000, 500, Some("2.8 GiB of 46.6 GiB")),
            (1000 * GB, 30 * GB, 1000, 500, None),
            (50 * GB, 20 * GB, 1000, 10, Some("10 of 1000 inodes")),
            // btrfs has no fixed number of inodes.
            (50 * GB, 20 * GB, 0, 0, None),
        ] {
            let problem = Space { bytes, free_bytes, inodes, free_inodes }.problem(Path::new("/data"));
            let what =
                problem.as_deref().map(|text| text.split_once("only ").unwrap().1.split_once(" free").unwrap().0);
            assert_eq!(what, expected);
        }
    }

    #[test]
    fn errors_in_the_log_age() {
        let log = "2026-01-01T10:00:00.1Z ERROR a: ancient\n2026-01-03T09:00:00.1Z ERROR a: healed\n\
                   2026-01-03T09:59:50.1Z  WARN a: minor\ncut ERROR a: off\n2026-01-03T09:59:51.1Z ERROR a: current\n";
        let found = errors(log, "2026-01-03T10:00:00Z".parse().unwrap());
        let found: Vec<_> =
            found.iter().map(|(age, line)| (*age <= CURRENT, line.rsplit(' ').next().unwrap())).collect();
        assert_eq!(found, [(false, "healed"), (true, "current")]);
    }
}
