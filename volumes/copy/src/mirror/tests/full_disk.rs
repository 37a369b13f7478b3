//! A mirror on a file system that fills up.

use super::*;
use crate::tests::file_system::{BTRFS, EXT4, EXT4_WITHOUT_EXTENTS, Format, XFS};

const MIB: u64 = 1 << 20;

/// Takes all free space but `left` bytes.
fn fill(file_system: &FileSystem, left: u64) {
    let mut ballast = File::options().append(true).create(true).open(file_system.root.join("ballast")).unwrap();
    let length = file_system.free().saturating_sub(left);
    // On a copy-on-write file system the estimate can be too high.
    let _ = io::copy(&mut io::repeat(1).take(length), &mut ballast);
    file_system.sync();
}

/// A mirror, and an update with 6 MiB that fill a hole and 6 MiB that make a file grow.
struct Growth {
    file_system: FileSystem,
    disk: Disk,
    before: (u32, Vec<Vec<u8>>),
    update: Vec<u8>,
}

impl Growth {
    fn new(format: Format) -> (Self, Mirror) {
        let (file_system, disk) = (FileSystem::new(format), Disk::new());
        disk.write_at("sparse", 6 * MIB, b"end");
        let (mut mirror, sent) = (Mirror::open(&file_system.root.join("mirror")).unwrap(), Stream::default());
        let (before, mut stream) = (original(&disk), sent.clone());
        let mut feed = start(&disk, &mirror, &mut stream);
        feed.finish().unwrap();
        apply(&mut mirror, &sent.take());
        // This round logs the size that the file already has.
        disk.write_at("data", 0, b"changed");
        feed.catch_up(&Node::default(), &|| false).unwrap();
        disk.write_at("data", 3 * MIB, &vec![1; 6 << 20]);
        disk.write_at("sparse", 0, &vec![1; 6 << 20]);
        feed.finish().unwrap();
        (Self { file_system, disk, before, update: sent.take() }, mirror)
    }
}

fn check_a_full_disk_keeps_the_last_commit(format: Format) {
    let (Growth { file_system, disk, before, update }, mut mirror) = Growth::new(format);
    // The log fits, and then only a part of what it adds.
    fill(&file_system, 21 * MIB);
    let (free, error) = (file_system.free(), mirror.receive(&mut &update[..]).unwrap_err());
    drop(mirror);
    let left = file_system.free();
    assert!(promoted_in(&file_system) == Some(before));
    assert!(format!("{error:#}").contains("reserve space"), "{error:#}");
    assert!(left + MIB > free, "{left} of {free} bytes are free before the mirror is opened again");
    fs::remove_file(file_system.root.join("ballast")).unwrap();
    file_system.sync();
    apply(&mut Mirror::open(&file_system.root.join("mirror")).unwrap(), &update);
    assert!(promoted_in(&file_system) == Some(original(&disk)));
}

fn check_a_commit_needs_no_more_space(format: Format) {
    let (Growth { file_system, disk, update, .. }, mut mirror) = Growth::new(format);
    let head = receive_changes(&mut mirror, &update);
    mirror.write_next(head).unwrap();
    drop(mirror);
    // The first records of the log must not free the space of the later ones.
    let (mut log, mut buffer) = (&fs::read(file_system.root.join("mirror/log")).unwrap()[..MIB as usize], Vec::new());
    let mut files = Files::new(file_system.root.join("mirror/files"));
    while let Ok(Some(change)) = Record::read(&mut log, &mut buffer) {
        files.apply(change).unwrap();
    }
    // Another app takes the rest while the log is applied.
    fill(&file_system, MIB);
    assert!(promoted_in(&file_system) == Some(original(&disk)));
}

fn check_opening_frees_a_reservation(format: Format) {
    let (Growth { file_system, before, update, .. }, mut mirror) = Growth::new(format);
    let (free, head) = (file_system.free(), receive_changes(&mut mirror, &update));
    // The commit fails after its reservation.
    fs::create_dir(file_system.root.join("mirror/next")).unwrap();
    mirror.write_next(head).unwrap_err();
    fs::remove_dir(file_system.root.join("mirror/next")).unwrap();
    drop(mirror);
    assert!(file_system.free() + 23 * MIB < free);
    assert!(promoted_in(&file_system) == Some(before));
    assert!(file_system.free() + MIB > free);
}

#[test]
#[ignore = "needs root, e2fsprogs"]
fn a_full_disk_fails_an_update_before_its_commit() {
    check_a_full_disk_keeps_the_last_commit(EXT4);
}

#[test]
#[ignore = "needs root, e2fsprogs"]
fn a_full_disk_fails_an_update_where_nothing_can_be_reserved() {
    check_a_full_disk_keeps_the_last_commit(EXT4_WITHOUT_EXTENTS);
}

#[test]
#[ignore = "needs root, e2fsprogs"]
fn a_commit_is_applied_on_a_disk_that_fills_up_after_it() {
    check_a_commit_needs_no_more_space(EXT4);
}

#[test]
#[ignore = "needs root, e2fsprogs"]
fn opening_frees_the_reservation_of_an_update_without_a_commit() {
    check_opening_frees_a_reservation(EXT4);
}

#[test]
#[ignore = "manual: needs root, and Debian's xfsprogs"]
fn space_is_reserved_on_xfs() {
    check_a_full_disk_keeps_the_last_commit(XFS);
    check_a_commit_needs_no_more_space(XFS);
    check_opening_frees_a_reservation(XFS);
}

#[test]
#[ignore = "manual: needs root, and Debian's btrfs-progs"]
fn a_full_disk_fails_an_update_on_btrfs() {
    check_a_full_disk_keeps_the_last_commit(BTRFS);
}
