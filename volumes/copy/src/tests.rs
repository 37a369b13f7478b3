//! Copies of directories whose "Pods" are the test itself.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

pub(crate) mod file_system;
mod slow_writes;

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use tempfile::TempDir;
use volume_archive::{Entry, Inventory, Unpacker};

use super::*;

type Action<'a> = &'a (dyn Fn() + Sync);

/// Its app is `on_check`, which runs whenever a round reads, and `before_pause`.
pub(crate) struct Node<'a> {
    on_check: Action<'a>,
    before_pause: Action<'a>,
    limit: Duration,
    spare: u64,
    pauses: AtomicUsize,
}

impl Default for Node<'_> {
    fn default() -> Self {
        let (limit, pauses) = (Duration::from_secs(600), AtomicUsize::new(0));
        Self { on_check: &|| (), before_pause: &|| (), limit, spare: u64::MAX, pauses }
    }
}

struct Paused<'a>(&'a Node<'a>, Instant);

impl Host for Node<'_> {
    fn pause(&self) -> Result<Box<dyn Pause + '_>> {
        self.pauses.fetch_add(1, SeqCst);
        (self.before_pause)();
        Ok(Box::new(Paused(self, Instant::now())))
    }

    fn spare(&self) -> io::Result<Spare> {
        Ok(Spare { free: self.spare, at_most: self.spare })
    }

    fn check(&self) -> io::Result<()> {
        (self.on_check)();
        Ok(())
    }
}

impl Pause for Paused<'_> {
    fn started(&self) -> Instant {
        self.1
    }

    fn limit(&self) -> Duration {
        self.0.limit
    }

    fn resume(self: Box<Self>) -> Result<()> {
        Ok(())
    }
}

/// A data directory whose volume `pvc-1` is mounted. It is beside the test program, because /tmp may be a tmpfs.
pub(crate) struct Disk(pub TempDir);

impl Disk {
    pub fn new() -> Self {
        Self::new_in(std::env::current_exe().unwrap().parent().unwrap())
    }

    pub fn new_in(parent: &Path) -> Self {
        let disk = Self(tempfile::tempdir_in(parent).unwrap());
        for dir in ["storage/pvc-1/sub", "pods/uid/volumes/kubernetes.io~local-volume/pvc-1", "out"] {
            fs::create_dir_all(disk.0.path().join(dir)).unwrap();
        }
        fs::write(disk.at("data"), noise(3 << 20)).unwrap();
        disk
    }

    pub fn at(&self, path: &str) -> PathBuf {
        self.0.path().join("storage/pvc-1").join(path)
    }

    pub fn write_at(&self, path: &str, offset: u64, bytes: &[u8]) {
        let file = File::options().write(true).create(true).truncate(false).open(self.at(path)).unwrap();
        file.write_all_at(bytes, offset).unwrap();
    }

    /// A write that every round sees.
    fn append(&self) {
        self.write_at("log", fs::metadata(self.at("log")).map_or(0, |log| log.len()), b"x");
    }

    pub fn survey(&self) -> Survey {
        Survey::take(&self.0.path().join("storage"), &self.0.path().join("pods"), &["pvc-1".to_owned()]).unwrap()
    }

    /// Returns the report, and the directory of the copy.
    fn unpack(&self, prepared: Prepared) -> (Report, PathBuf) {
        let out = self.0.path().join("out");
        let mut unpacker = Unpacker::new(&out).unwrap();
        let report = prepared.send(&mut unpacker).unwrap();
        unpacker.finish().unwrap();
        assert!(!self.0.path().join("storage/.copies").exists());
        (report, out)
    }
}

pub(crate) fn noise(length: usize) -> Vec<u8> {
    (0..length).map(|index| (index.wrapping_mul(2_654_435_761) >> 13) as u8 | 1).collect()
}

/// Names, kinds, modes, links and content.
pub(crate) fn contents(storage: &Path) -> (u32, Vec<Vec<u8>>) {
    let mut files = Vec::new();
    let mut read = |entry: &Entry, _: &mut dyn Read| {
        let path = storage.join(&entry.path);
        files.extend(path.symlink_metadata()?.is_file().then(|| fs::read(path).unwrap()));
        Ok(())
    };
    volume_archive::pack(storage, "pvc-1", &mut read).unwrap();
    (Inventory::of(storage, "pvc-1").unwrap().checksum(), files)
}

#[test]
fn the_copy_is_the_volume_as_it_was_in_the_pause() {
    let disk = Disk::new();
    for name in ["renamed", "removed", "shrunk", "zeroed", "sub/inner"] {
        fs::write(disk.at(name), noise(100_000)).unwrap();
    }
    let expected = parking_lot::Mutex::new(None);
    let before_pause = || {
        disk.write_at("data", 2 << 20, b"changed");
        disk.write_at("zeroed", 8192, &[0; 20_000]);
        disk.write_at("sparse", 9 << 20, b"end");
        File::options().write(true).open(disk.at("shrunk")).unwrap().set_len(5000).unwrap();
        fs::rename(disk.at("renamed"), disk.at("sub/moved")).unwrap();
        fs::rename(disk.at("sub"), disk.at("other")).unwrap();
        fs::remove_file(disk.at("removed")).unwrap();
        // It may get the inode of the removed file.
        fs::create_dir(disk.at("empty")).unwrap();
        fs::hard_link(disk.at("data"), disk.at("other/link")).unwrap();
        symlink("/etc", disk.at("outside")).unwrap();
        *expected.lock() = Some(contents(&disk.0.path().join("storage")));
    };
    let node = Node { on_check: &|| disk.append(), before_pause: &before_pause, ..Node::default() };
    let prepared = prepare(disk.survey(), Attempt::Last, &node).unwrap();
    disk.write_at("data", 0, b"after the instant");
    let (report, out) = disk.unpack(prepared);
    assert!(report.inconsistent.is_none() && report.pause_ms.is_some(), "{report:?}");
    assert!(Some(contents(&out)) == expected.lock().take());
    assert!(out.join("pvc-1/sparse").metadata().unwrap().blocks() < 100);
}

#[test]
fn an_idle_volume_needs_no_pause() {
    for (attempt, spare) in
        [(Attempt::First, 0), (Attempt::Only, u64::MAX), (Attempt::Last, u64::MAX), (Attempt::Last, 0)]
    {
        let (disk, node) = (Disk::new(), Node { spare, ..Node::default() });
        let (report, out) = disk.unpack(prepare(disk.survey(), attempt, &node).unwrap());
        assert_eq!((report.inconsistent, report.pause_ms, node.pauses.load(SeqCst)), (None, None, 0));
        assert!(contents(&out) == contents(&disk.0.path().join("storage")));
    }
}

#[test]
fn a_change_to_what_is_read_in_place_is_reported() {
    let changes: [fn(&Disk); 3] = [
        |disk| disk.write_at("data", 0, b"x"),
        |disk| fs::rename(disk.at("data"), disk.at("sub/data")).unwrap(),
        |disk| fs::remove_file(disk.at("data")).unwrap(),
    ];
    let disks = [changes, changes].as_flattened().iter().map(|change| (Disk::new(), *change)).collect::<Vec<_>>();
    for (index, (disk, change)) in disks.into_iter().enumerate() {
        let (survey, node) = (disk.survey(), Node::default());
        let prepared = if index < changes.len() {
            prepare(survey, Attempt::First, &node).unwrap()
        } else {
            // As for files that have been idle for a day.
            let (mut tracker, staging) =
                (Tracker::new(&survey, i128::MAX).unwrap(), staging::Staging::create(&survey.storage).unwrap());
            tracker.catch_up(&survey, &mut staging.replica(&node, 0), &|| Ok(())).unwrap();
            Prepared { survey, state: State::Captured(Box::new(Captured { tracker, staging })), longest_pause: None }
        };
        change(&disk);
        let report = disk.unpack(prepared).0;
        assert!(report.should_retry && report.inconsistent.is_some(), "{index}: {report:?}");
    }
}

#[test]
fn a_copy_that_fails_has_its_files_and_names_the_cause() {
    let disk = Disk::new();
    let on_check = &|| disk.append();
    for (node, cause, pauses) in [
        (Node { on_check, limit: Duration::ZERO, ..Node::default() }, "could not be read within a pause", 2),
        (Node { on_check, spare: 1 << 20, ..Node::default() }, "spare disk", 0),
    ] {
        let (report, out) = disk.unpack(prepare(disk.survey(), Attempt::Last, &node).unwrap());
        assert!(report.inconsistent.as_ref().is_some_and(|why| why.contains(cause)), "{report:?}");
        assert_eq!((fs::read(out.join("pvc-1/data")).unwrap(), node.pauses.load(SeqCst)), (noise(3 << 20), pauses));
        fs::remove_dir_all(out.join("pvc-1")).unwrap();
    }
}

#[test]
fn a_write_during_the_pause_spoils_it() {
    struct Writing<'a>(&'a Disk);
    impl Replica for Writing<'_> {
        fn apply(&mut self, _: Change) -> Result<()> {
            self.0.write_at("large", 80 << 20, b"x");
            Ok(())
        }
    }
    // More than the queue holds, so the replica runs within the pause.
    let disk = Disk::new();
    (0..70).for_each(|index| disk.write_at("large", index << 20, &[1; 1 << 20]));
    let survey = disk.survey();
    let mut tracker = Tracker::new(&survey, i128::MIN).unwrap();
    let error = tracker.finish(&survey, &mut Writing(&disk), Node::default().pause().unwrap(), &mut |_| ());
    assert_eq!(error.unwrap_err().downcast_ref(), Some(&Failure::OtherWriter));
}

#[test]
fn a_round_sends_only_the_blocks_that_changed() {
    struct Nowhere;
    impl Replica for Nowhere {
        fn apply(&mut self, _: Change) -> Result<()> {
            Ok(())
        }
    }
    let disk = Disk::new();
    let survey = disk.survey();
    let mut tracker = Tracker::new(&survey, i128::MIN).unwrap();
    let mut round = || tracker.catch_up(&survey, &mut Nowhere, &|| Ok(())).map(|it| (it.bytes, it.is_quiet));
    assert_eq!([round().unwrap(), round().unwrap()], [(3 << 20, false), (0, true)]);
    disk.write_at("data", 1_000_000, &[0; 10]);
    assert_eq!(round().unwrap(), (4096, false));
    fs::rename(disk.at("data"), disk.at("sub/moved")).unwrap();
    assert_eq!(round().unwrap(), (0, false));
}

#[test]
fn deleted_volumes_give_way_only_to_the_files_that_are_being_written() {
    let survey = Disk::new().survey();
    let cutoff = |free: u64, at_most: u64| survey.cutoff(Attempt::Last, Spare { free, at_most });
    assert_eq!(cutoff(1 << 30, 1 << 30), Some(i128::MIN));
    assert!(cutoff(0, 1 << 30) > Some(survey.newest - stamps::nanos(Duration::from_hours(1))));
    assert_eq!(cutoff(0, 0), None);
}
