//! Erases deleted volumes when they expire, and before the disk is so full that anything else has to go.
//!
//! The kubelet ignores a disk's eviction signals while deleted volumes are on it, and relies on this task.

use std::path::Path;
use std::time::Duration;

use kubelet::{Config, Inspector};
use nix::sys::statvfs::statvfs;
use volume_api::DELETED_DIRECTORY;

use super::{ADDED, free_space, is_same_disk, kept, sweep};

/// The disk is checked before a writer with this many bytes per second could fill it.
const FASTEST_WRITER: u64 = 4 << 30;
const MIN_INTERVAL: Duration = Duration::from_millis(20);
const MAX_INTERVAL: Duration = Duration::from_secs(10);
const SWEEP_SECONDS: i64 = 10 * 60;
/// The wait after a failed sweep doubles from this.
const RETRY_SECONDS: i64 = 2;
/// Some file systems report freed space only after a moment.
const SETTLE_TIME: Duration = Duration::from_millis(200);

/// How much of the bytes or the inodes of a disk is free.
#[derive(Clone, Copy, Debug)]
struct Supply {
    free: u64,
    total: u64,
}

impl Supply {
    /// What is missing to `threshold` and a margin. The margin is a little larger than the one at which history stops
    /// writing. A file system without a limit reports a total of 0.
    fn shortage(self, threshold: u64) -> u64 {
        let margin = (self.total / 16).min(5 << 28);
        if self.total == 0 { 0 } else { threshold.saturating_add(margin).saturating_sub(self.free) }
    }
}

/// Runs while the kubelet does. Without deleted volumes it only waits for one.
pub(crate) async fn run(kubelet: Inspector) {
    let mut retry = RETRY_SECONDS;
    loop {
        let storage = kubelet.config().storage_dir.clone();
        let directory = storage.join(DELETED_DIRECTORY);
        let is_empty = || matches!(directory.try_exists(), Ok(false));
        let swept = crate::blocking(move || sweep(&storage, now()).map_err(|error| error.to_string())).await;
        let swept = kubelet.config().failures.track("clean up deleted volumes", swept);
        let wait = if swept.is_some() { SWEEP_SECONDS } else { retry };
        retry = if swept.is_some() { RETRY_SECONDS } else { (retry * 2).min(SWEEP_SECONDS) };
        if swept.is_some() && is_empty() {
            ADDED.notified().await;
            continue;
        }
        let next_expiry = swept.flatten().unwrap_or(i64::MAX).min(now().saturating_add(wait));
        while now() < next_expiry && (swept.is_none() || !is_empty()) {
            let kubelet = kubelet.clone();
            let check = move || make_room(kubelet.config(), &kubelet.image_directory());
            let interval = task::spawn_blocking(check).await.ok().flatten().unwrap_or(MAX_INTERVAL);
            let until_expiry = Duration::from_secs(next_expiry.abs_diff(now()));
            if tokio::time::timeout(interval.min(until_expiry), ADDED.notified()).await.is_ok() {
                break;
            }
        }
    }
}

pub(crate) fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}

/// Erases volumes if the disk is short of space or inodes. Returns when to check again, or `None` if it has nothing
/// to erase or cannot tell.
fn make_room(config: &Config, images: &Path) -> Option<Duration> {
    let storage = &config.storage_dir;
    kept(storage).next()?;
    let Ok(disk) = statvfs(storage) else { return Some(MAX_INTERVAL) };
    let in_bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
    let bytes = Supply { free: in_bytes(disk.blocks_available()), total: in_bytes(disk.blocks()) };
    let inodes = Supply { free: disk.files_available(), total: disk.files() };
    // These are the kubelet's defaults, which also protect a disk that only has volumes.
    let (mut least_bytes, mut least_inodes) = ((bytes.total / 20).min(4 << 30), inodes.total / 20);
    if is_same_disk(storage, &config.root_dir).ok()? || is_same_disk(storage, images).ok()? {
        let unsigned = |threshold: i64| u64::try_from(threshold).unwrap_or(0);
        least_bytes = unsigned(config.highest_disk_eviction_threshold(bytes.total.cast_signed()));
        least_inodes = unsigned(config.highest_inode_eviction_threshold(inodes.total.cast_signed()));
    }
    // For inodes, one volume goes at a time.
    let missing = bytes.shortage(least_bytes).max(inodes.shortage(least_inodes).min(1));
    if missing > 0 {
        free_space(storage, missing);
        return Some(SETTLE_TIME);
    }
    let free = if bytes.total == 0 { u64::MAX } else { bytes.free };
    Some(Duration::from_millis(free / (FASTEST_WRITER / 1000)).clamp(MIN_INTERVAL, MAX_INTERVAL))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_is_made_before_the_eviction_threshold() {
        for (free, total, threshold, missing) in
            [(900, 1600, 80, 0), (180, 1600, 80, 0), (179, 1600, 80, 1), (0, 1600, 0, 100), (0, 0, 80, 0)]
        {
            assert_eq!(Supply { free, total }.shortage(threshold), missing, "{free} of {total}");
        }
    }
}
