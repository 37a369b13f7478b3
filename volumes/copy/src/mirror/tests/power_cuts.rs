//! A mirror on an ext4 that is shut down without a flush, so that it loses whatever was not synced.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Instant;

use fastrand::Rng;

use super::*;
use crate::tests::file_system::EXT4;

const VERSIONS: usize = 3;

/// When the power fails.
#[derive(Clone, Copy, Debug)]
enum Moment {
    /// After a random part of the stream.
    InStream,
    /// From another thread, after a random part of the time that a commit takes.
    InCommit,
    /// When the commit is on the disk, and its log has not been applied.
    BeforeApplying,
    Acknowledged,
    /// As the one before, but only the process has first crashed, just before the commit.
    AcknowledgedAfterCrash,
}

const MOMENTS: [Moment; 5] =
    [Moment::InStream, Moment::InCommit, Moment::BeforeApplying, Moment::Acknowledged, Moment::AcknowledgedAfterCrash];

/// One state of the volume. From one to the next, files are overwritten, grow, shrink, appear and disappear.
fn version(number: usize, random: &mut Rng) -> Disk {
    let disk = Disk::new();
    fs::write(disk.at("data"), noise(200_000)).unwrap();
    for name in ["data", "sparse", "sub/inner", &format!("only-{number}")] {
        for _ in 0..4 {
            let bytes = vec![random.u8(1..); random.usize(1..20_000)];
            disk.write_at(name, random.u64(..400_000), &bytes);
        }
    }
    disk
}

/// Sends an update, and cuts the power. Returns whether the update must have survived.
fn interrupt(file_system: &FileSystem, disk: &Disk, moment: Moment, commit: &mut Duration, random: &mut Rng) -> bool {
    let dir = file_system.root.join("mirror");
    let mut mirror = Mirror::open(&dir).unwrap();
    let mut update = update_from(disk, &mirror);
    if let Moment::AcknowledgedAfterCrash = moment {
        receive_changes(&mut mirror, &update);
        drop(mirror);
        mirror = Mirror::open(&dir).unwrap();
        update = update_from(disk, &mirror);
    }
    match moment {
        Moment::InStream => drop(mirror.receive(&mut &update[..random.usize(..update.len())])),
        Moment::InCommit => {
            let (head, is_cut) = (receive_changes(&mut mirror, &update), AtomicBool::new(false));
            let delay = commit.mul_f64(random.f64());
            return std::thread::scope(|scope| {
                scope.spawn(|| {
                    std::thread::sleep(delay);
                    is_cut.store(true, SeqCst);
                    file_system.cut_power();
                });
                mirror.commit(head).is_ok() && !is_cut.load(SeqCst)
            });
        }
        Moment::BeforeApplying => {
            let head = receive_changes(&mut mirror, &update);
            mirror.write_next(head).unwrap();
        }
        Moment::Acknowledged | Moment::AcknowledgedAfterCrash => {
            let started = Instant::now();
            apply(&mut mirror, &update);
            *commit = started.elapsed();
        }
    }
    if random.bool() {
        // Another app's fsync commits the journal, which has the mirror's names and sizes but not its data.
        File::create(file_system.root.join(format!("other-{}", random.u64(..)))).unwrap().sync_all().unwrap();
    }
    file_system.cut_power();
    !matches!(moment, Moment::InStream)
}

fn check_power_cuts(seeds: std::ops::Range<u64>) {
    let disks: [Disk; VERSIONS] = std::array::from_fn(|number| version(number, &mut Rng::with_seed(number as u64)));
    let (states, mut commit) = (disks.each_ref().map(original), Duration::from_millis(5));
    let file_system = FileSystem::new(EXT4);
    for seed in seeds {
        let (mut random, mut last) = (Rng::with_seed(seed), None);
        // Each moment in turn hits a first copy. All then hit the copy that resumes it, or an update.
        let mut moments = MOMENTS;
        random.shuffle(&mut moments);
        for (step, moment) in [MOMENTS[seed as usize % MOMENTS.len()]].into_iter().chain(moments).enumerate() {
            let next = last.map_or(0, |last| last + random.usize(1..VERSIONS)) % VERSIONS;
            let is_durable = interrupt(&file_system, &disks[next], moment, &mut commit, &mut random);
            file_system.boot();
            let (found, place) = (promoted_in(&file_system), format!("seed {seed}, step {step}, {moment:?}"));
            let found = found.map(|found| states.iter().position(|state| *state == found).ok_or(&place).unwrap());
            assert!(found == Some(next) || found == last && !is_durable, "{place}: {found:?} after {last:?}");
            last = found;
            // The links of the promoted copy must not come back with the next cut.
            file_system.sync();
        }
        fs::remove_dir_all(file_system.root.join("mirror")).unwrap();
        file_system.sync();
    }
}

#[test]
#[ignore = "needs root, e2fsprogs"]
fn a_power_cut_leaves_the_acknowledged_or_the_next_instant() {
    check_power_cuts(0..5);
}

#[test]
#[ignore = "long; needs root, e2fsprogs"]
fn hundreds_of_power_cuts_leave_the_acknowledged_or_the_next_instant() {
    check_power_cuts(5..105);
}
