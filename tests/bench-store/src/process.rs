//! What the kernel says of a server: its processes' memory, and what its disk wrote.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::sys::stat::{major, minor};
use nix::unistd::sync;

/// How long a server must do nothing to count as settled, and how long it may take.
const QUIET: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_secs(120);
/// Where the number stands in a disk's statistics.
const SECTORS_WRITTEN: usize = 6;

/// Memory of a process and its children, in MB: each has its share of what several use.
pub fn memory(pid: i32) -> Result<f64> {
    let mut all = number(&format!("/proc/{pid}/smaps_rollup"), "Pss:")?;
    for child in children(pid)? {
        // It may have ended meanwhile.
        all += number(&format!("/proc/{child}/smaps_rollup"), "Pss:").unwrap_or(0.0);
    }
    Ok(all * 1024.0 / 1e6)
}

/// Processor time of a process and its children, running or ended.
pub fn used(pid: i32) -> Result<Duration> {
    // A child may have ended meanwhile.
    let running: Duration = children(pid)?.into_iter().filter_map(|child| used_with_ended(child).ok()).sum();
    Ok(running + used_with_ended(pid)?)
}

/// Processor time of all threads of a process, and of the children that it has waited for.
fn used_with_ended(pid: i32) -> Result<Duration> {
    let file = format!("/proc/{pid}/stat");
    let text = fs::read_to_string(&file).with_context(|| format!("read {file}"))?;
    // Behind the program's name in brackets, the 12th to 15th: utime, stime, cutime and cstime, in hundredths.
    let fields = text.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace();
    let ticks: u64 = fields.skip(11).take(4).filter_map(|ticks| ticks.parse::<u64>().ok()).sum();
    Ok(Duration::from_millis(ticks * 10))
}

/// Bytes that the disk of a folder ever wrote, whoever asked for it: nothing else may write while this is compared.
/// What the kernel says of a process counts a whole folio, up to 2 MiB, for each few bytes that are written into it.
pub fn written(dir: &Path) -> Result<f64> {
    // What waits in memory is on its way too.
    sync();
    let device = fs::metadata(dir).with_context(|| format!("look at {}", dir.display()))?.dev();
    let file = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
    let text = fs::read_to_string(&file);
    let text = text.with_context(|| format!("read {file}: choose a folder on a disk of its own with --dir"))?;
    let sectors: Option<f64> = text.split_whitespace().nth(SECTORS_WRITTEN).and_then(|number| number.parse().ok());
    Ok(sectors.with_context(|| format!("{file} has no number of sectors"))? * 512.0)
}

/// Waits until a server has written nothing for a while, and has no child at work.
pub fn settle(pid: i32) -> Result<()> {
    let activity = format!("/proc/{pid}/io");
    let start = Instant::now();
    let (mut since, mut before) = (start, number(&activity, "write_bytes:")?);
    while since.elapsed() < QUIET {
        ensure!(start.elapsed() < PATIENCE, "the server still writes {PATIENCE:?} after the last request");
        sleep(Duration::from_millis(50));
        let now = number(&activity, "write_bytes:")?;
        if now != before || !children(pid)?.is_empty() {
            (since, before) = (Instant::now(), now);
        }
    }
    Ok(())
}

/// A number behind its label in a file of /proc.
fn number(file: &str, label: &str) -> Result<f64> {
    let text = fs::read_to_string(file).with_context(|| format!("read {file}"))?;
    let line = text.lines().find_map(|line| line.strip_prefix(label));
    let value = line.and_then(|line| line.split_whitespace().next()).and_then(|value| value.parse().ok());
    value.with_context(|| format!("{file} has no {label}"))
}

fn children(pid: i32) -> Result<Vec<i32>> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc").context("read /proc")? {
        let name = entry.context("read /proc")?.file_name();
        let Some(child) = name.to_str().and_then(|name| name.parse().ok()) else { continue };
        // Behind the program's name in brackets: its state, and its parent.
        let stat = fs::read_to_string(format!("/proc/{child}/stat")).unwrap_or_default();
        let parent = stat.rsplit_once(')').and_then(|(_, rest)| rest.split_whitespace().nth(1)?.parse().ok());
        if parent == Some(pid) {
            found.push(child);
        }
    }
    Ok(found)
}
