//! How full a node's file systems are, and what fills them. Every function blocks.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use monitor_api::evidence::{Consumer, Disk, Space};

/// With less free space or inodes, `cox why` may report a disk, so it is worth measuring what uses them.
const LOW_PERCENT: u64 = 10;
const LOW_BYTES: u64 = 10_000_000_000;
/// Keeps scans under 1% of the time.
const PAUSE_PER_SCAN_TIME: u32 = 100;
const MIN_PAUSE: Duration = Duration::from_secs(15);
const MAX_PAUSE: Duration = Duration::from_secs(30 * 60);
const MAX_CONSUMERS: usize = 5;

/// Earlier releases mark a volume only by this start of [`Consumer::what`], so it must not change.
const VOLUME_PREFIX: &str = "local-path volume ";

/// The entry for a local-path volume. The server names its claim instead.
pub fn volume(name: &str, bytes: u64) -> Consumer {
    Consumer { what: format!("{VOLUME_PREFIX}{name}"), bytes, volume: Some(name.to_owned()), claim: None }
}

/// The PersistentVolume of an entry, also if a node of an earlier release wrote it.
pub(crate) fn volume_name(consumer: &Consumer) -> Option<&str> {
    consumer.volume.as_deref().or_else(|| consumer.what.strip_prefix(VOLUME_PREFIX))
}

/// The file systems of these directories, each once. Directories that do not exist are left out.
pub fn of(directories: &[PathBuf]) -> Vec<Disk> {
    let mut seen = Vec::new();
    let mut disk = |path: &PathBuf| {
        let device = device(path).filter(|device| !seen.contains(device))?;
        seen.push(device);
        Some(Disk { path: path.display().to_string(), space: space(path)?, largest: Vec::new() })
    };
    directories.iter().filter_map(&mut disk).collect()
}

fn device(path: &Path) -> Option<u64> {
    std::fs::metadata(path).ok().map(|metadata| metadata.dev())
}

fn space(path: &Path) -> Option<Space> {
    let stat = nix::sys::statvfs::statvfs(path).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.fragment_size());
    Some(Space {
        capacity: bytes(stat.blocks()),
        used: bytes(stat.blocks().saturating_sub(stat.blocks_free())),
        available: bytes(stat.blocks_available()),
        inodes: stat.files(),
        inodes_free: stat.files_free(),
    })
}

/// Whether the report of a disk should name what fills it.
pub fn is_nearly_full(space: Space) -> bool {
    let is_low = |free: u64, all: u64| u128::from(free) * 100 < u128::from(all) * u128::from(LOW_PERCENT);
    (is_low(space.available, space.capacity) && space.available < LOW_BYTES) || is_low(space.inodes_free, space.inodes)
}

/// How long the result of a scan that took this long is reused. What is written meanwhile counts as unmanaged files.
pub fn pause_after(scan: Duration) -> Duration {
    scan.saturating_mul(PAUSE_PER_SCAN_TIME).clamp(MIN_PAUSE, MAX_PAUSE)
}

/// Something that takes space in a directory.
#[derive(Clone, Debug)]
pub struct Measured {
    pub directory: PathBuf,
    pub consumer: Consumer,
}

/// The largest of what lies on `disk`. What was not measured is one more entry.
pub fn largest(disk: &Disk, measured: &[Measured]) -> Vec<Consumer> {
    let own = device(Path::new(&disk.path));
    let on_disk = measured.iter().filter(|measured| device(&measured.directory) == own);
    rank(disk.space.used, on_disk.map(|measured| measured.consumer.clone()).collect())
}

fn rank(used: u64, mut consumers: Vec<Consumer>) -> Vec<Consumer> {
    let rest = used.saturating_sub(consumers.iter().map(|consumer| consumer.bytes).sum());
    consumers.push(Consumer {
        what: "files that the cluster does not manage".to_owned(),
        bytes: rest,
        ..Consumer::default()
    });
    consumers.retain(|consumer| consumer.bytes > 0);
    consumers.sort_by_key(|consumer| std::cmp::Reverse(consumer.bytes));
    consumers.truncate(MAX_CONSUMERS);
    consumers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_not_measured_is_ranked_with_the_rest() {
        let consumer = |what: &str, bytes| Consumer { what: what.to_owned(), bytes, ..Consumer::default() };
        let ranked = rank(100, vec![consumer("images", 10), consumer("logs", 0), consumer("claim", 60)]);
        assert_eq!(ranked.iter().map(|consumer| consumer.bytes).collect::<Vec<_>>(), [60, 30, 10]);
        assert_eq!(ranked[0].what, "claim");
    }

    #[test]
    fn a_file_system_is_listed_once_and_can_run_out_of_inodes() {
        let disks = of(&["/proc/sys".into(), "/proc".into(), "/no/such/directory".into()]);
        assert_eq!(disks.iter().map(|disk| disk.path.as_str()).collect::<Vec<_>>(), ["/proc/sys"]);
        let space = Space { capacity: 1000, used: 500, available: 500, inodes: 0, inodes_free: 0 };
        assert!(!is_nearly_full(space));
        assert!(!is_nearly_full(Space { available: 150, ..space }));
        assert!(!is_nearly_full(Space { capacity: 2 << 40, available: 100 << 30, ..space }));
        assert!(is_nearly_full(Space { available: 99, ..space }));
        assert!(is_nearly_full(Space { inodes: 1000, inodes_free: 3, ..space }));
    }

    #[test]
    fn a_volume_is_recognized_in_the_reports_of_this_and_earlier_releases() {
        let earlier = |what: &str| Consumer { what: what.to_owned(), ..Consumer::default() };
        assert_eq!(volume_name(&Consumer { what: String::new(), ..volume("pvc-1", 1) }), Some("pvc-1"));
        assert_eq!(volume_name(&earlier("local-path volume pvc-1")), Some("pvc-1"));
        assert_eq!(volume_name(&earlier("images")), None);
    }

    #[test]
    fn a_quick_scan_is_repeated_soon_and_a_slow_one_seldom() {
        let pauses = [10, 2_000, 600_000].map(|millis| pause_after(Duration::from_millis(millis)).as_secs());
        assert_eq!(pauses, [15, 200, 1800]);
    }
}
