//! Tests of the archive on real files.
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use super::*;

const DAY: i64 = 86_400_000_000_000;
const ALL: RangeInclusive<i64> = i64::MIN..=i64::MAX;

fn options(max_bytes: u64) -> Options {
    Options { min_free: Some(0), ..Options::new(Duration::from_secs(7 * 86_400), max_bytes) }
}

fn put(archive: &Archive, partition: &str, time: i64, body: &str) -> Result<(), Error> {
    archive.append(partition, Record { first: time, last: time, meta: b"meta", body: body.as_bytes() })
}

/// The intact bodies, and the warnings.
fn read(archive: &Archive, partition: &str, range: RangeInclusive<i64>) -> (Vec<String>, Vec<String>) {
    let mut bodies = Vec::new();
    let warnings = archive.scan(partition, range, &mut |entry| {
        assert_eq!(entry.meta(), b"meta");
        bodies.extend(entry.body().map(|body| String::from_utf8(body.to_vec()).unwrap()));
        ControlFlow::Continue(())
    });
    (bodies, warnings)
}

#[test]
fn records_are_read_by_partition_and_time_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("history/logs");
    let long = "compressible ".repeat(1000);
    let archive = Archive::open(&path, Options { compress: true, ..options(1 << 20) });
    for (partition, time, body) in [("a/x", 1, "one"), ("b", 2, "other"), ("a/x", 2, &long), ("a/x", 3 * DAY, "late")] {
        put(&archive, partition, time, body).unwrap();
    }
    assert_eq!(fs::metadata(archive.path(0)).unwrap().mode() & 0o777, 0o600);
    let archive = Archive::open(&path, options(1 << 20));
    put(&archive, "a/x", 3 * DAY + 1, "").unwrap();
    assert_eq!(read(&archive, "a/x", ALL).0, ["one", &long, "late", ""]);
    assert_eq!(read(&archive, "a/x", 2..=3 * DAY).0, [&long, "late"]);
    assert_eq!(archive.partitions("a/"), [Partition { name: "a/x".into(), bytes: 8192, first: 1, last: 3 * DAY + 1 }]);
    assert!(archive.problems().is_empty());

    let (mut positions, mut body) = (Vec::new(), Vec::new());
    archive.scan("a/x", ALL, &mut |entry| {
        positions.push(entry.position);
        ControlFlow::Continue(())
    });
    archive.load(positions[1], &mut body).unwrap();
    assert_eq!(body, long.as_bytes());
    archive.expire(8 * DAY);
    assert!(matches!(archive.load(positions[1], &mut body), Err(Error::Removed)));
    assert_eq!(read(&archive, "a/x", ALL).0, ["late", ""]);
    assert_eq!((archive.bytes(), fs::read_dir(&path).unwrap().count()), (4096, 1));
}

#[test]
fn the_cap_takes_from_the_largest_group() {
    let dir = tempfile::tempdir().unwrap();
    let archive = Archive::open(dir.path(), options(256 << 10));
    let (quiet, noise) = ("q".repeat(20_000), "n".repeat(3000));
    put(&archive, "a/quiet", 0, &quiet).unwrap();
    put(&archive, "a/noisy", 0, "sibling").unwrap();
    for time in 1..300 {
        put(&archive, "a/noisy/pod", time, &noise).unwrap();
        put(&archive, &format!("b/many-{time}"), time, &noise).unwrap();
    }
    assert_eq!(read(&archive, "a/quiet", ALL).0, [quiet]);
    assert_eq!(read(&archive, "a/noisy", ALL).0, ["sibling"]);
    assert_eq!([1, 299].map(|time| read(&archive, "a/noisy/pod", time..=time).0.len()), [0, 1]);
    assert_eq!([1, 299].map(|time| read(&archive, &format!("b/many-{time}"), ALL).0.len()), [0, 1]);
    let on_disk: u64 = fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().metadata().unwrap().len()).sum();
    assert!(on_disk <= 256 << 10, "{on_disk}");
    assert!(Archive::open(dir.path(), options(64 << 10)).bytes() <= 64 << 10);
}

#[test]
fn every_flipped_byte_and_truncation_is_reported_and_appends_continue() {
    let dir = tempfile::tempdir().unwrap();
    let archive = Archive::open(dir.path(), options(1 << 20));
    for (time, body) in [(1, "one"), (2, "two"), (2 * DAY, "next file")] {
        put(&archive, "a", time, body).unwrap();
    }
    let (path, intact) = (archive.path(0), fs::read(archive.path(0)).unwrap());
    for offset in 0..intact.len() {
        let mut flipped = intact.clone();
        flipped[offset] ^= 0x40;
        for content in [&flipped, &intact[..offset.max(1)]] {
            fs::write(&path, content).unwrap();
            let archive = Archive::open(dir.path(), options(1 << 20));
            put(&archive, "a", 2 * DAY, "new").unwrap();
            let (bodies, _) = read(&archive, "a", ALL);
            assert!(bodies.iter().all(|body| ["one", "two", "next file", "new"].contains(&body.as_str())));
            assert!(bodies.contains(&"next file".to_owned()) && bodies.last().unwrap() == "new");
            assert!(archive.problems()[0].contains("000000000000.seg is damaged"), "{offset}");
        }
    }
}

#[test]
fn damage_to_the_open_segment_does_not_hide_later_records() {
    for restart in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let mut archive = Archive::open(dir.path(), options(1 << 20));
        put(&archive, "a", 1, "one").unwrap();
        put(&archive, "a", 2, "two").unwrap();
        let content = fs::read(archive.path(0)).unwrap();
        fs::write(archive.path(0), &content[..content.len() - 1]).unwrap();
        if restart {
            archive = Archive::open(dir.path(), options(1 << 20));
        }
        put(&archive, "a", 3, "three").unwrap();
        let (bodies, warnings) = read(&archive, "a", ALL);
        assert_eq!(bodies, ["one", "three"]);
        // At a start, this is what a power cut leaves.
        assert_eq!(warnings.len(), usize::from(!restart));
        assert!(warnings.iter().all(|it| it.ends_with("it is truncated") && problems().contains(it)), "{warnings:?}");
    }
}

#[test]
fn an_unwritten_tail_is_dropped_quietly() {
    let dir = tempfile::tempdir().unwrap();
    let archive = Archive::open(dir.path(), options(1 << 20));
    // The second record's header and its body both cross a sector boundary. The third ends with zeros of its own.
    let bodies = ["a".repeat(410), "b".repeat(600), "\0".repeat(600)];
    bodies.iter().for_each(|body| put(&archive, "a", 1, body).unwrap());
    let (path, intact) = (archive.path(0), fs::read(archive.path(0)).unwrap());
    for (written, kept) in [(0, 0), (41, 0), (491, 1), (512, 1), (1024, 1), (1131, 2), (intact.len(), 3)] {
        for length in [written, intact.len(), 10_000] {
            let mut content = intact[..written].to_vec();
            content.resize(length, 0);
            fs::write(&path, content).unwrap();
            let archive = Archive::open(dir.path(), options(1 << 20));
            put(&archive, "a", 2, "new").unwrap();
            let expected = [&bodies[..kept], &["new".to_owned()]].concat();
            assert_eq!(read(&archive, "a", ALL), (expected, Vec::new()), "{written} of {length}");
            assert!(archive.problems().is_empty(), "{written} of {length}");
        }
    }
}

#[test]
fn damage_is_a_problem_for_an_hour_whatever_finds_it_again() {
    let dir = tempfile::tempdir().unwrap();
    let open = || Archive::open(dir.path(), options(1 << 20));
    put(&open(), "a", 1, "one").unwrap();
    let path = open().path(0);
    File::options().write(true).open(&path).unwrap().write_all_at(b"x", 45).unwrap();
    assert_eq!([open().problems().len(), open().problems().len()], [1, 1]);
    let earlier = std::time::SystemTime::now() - Duration::from_secs(3601);
    for file in fs::read_dir(dir.path()).unwrap() {
        File::open(file.unwrap().path()).unwrap().set_modified(earlier).unwrap();
    }
    let archive = open();
    assert_eq!((read(&archive, "a", ALL).1.len(), archive.problems().len()), (1, 0));
    archive.expire(8 * DAY);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn failed_writes_are_reported_until_one_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("logs");
    fs::write(&path, "not a directory").unwrap();
    let archive = Archive::open(&path, options(1 << 20));
    assert!(matches!(put(&archive, "a", 1, "lost"), Err(Error::Write(_))));
    assert!(archive.problems()[0].starts_with("history is not recorded in"));
    fs::remove_file(&path).unwrap();
    put(&archive, "a", 2, "removed").unwrap();
    fs::remove_dir_all(&path).unwrap();
    put(&archive, "a", 3, "kept").unwrap();
    assert_eq!(read(&archive, "a", ALL).0, ["kept"]);
    assert!(archive.problems().is_empty());

    let full = Archive::open(&path, Options { min_free: Some(u64::MAX), ..options(1 << 20) });
    assert!(matches!(put(&full, "a", 4, "lost"), Err(Error::LowSpace { .. })));
    assert!(full.problems()[0].contains("the disk is nearly full"));
    assert_eq!(read(&full, "a", ALL).0, ["kept"]);
}

#[test]
fn a_batch_keeps_its_order_and_fills_segments_of_the_usual_size() {
    let dir = tempfile::tempdir().unwrap();
    let archive = Archive::open(dir.path(), Options { compress: true, ..options(1 << 20) });
    let bodies: Vec<String> = (0..300).map(|number| format!("{number:0500}")).collect();
    let records =
        (0..).zip(&bodies).map(|(at, body)| Record { first: at, last: at, meta: b"meta", body: body.as_bytes() });
    let records: Vec<Record<'_>> = records.collect();
    archive.append_all("a", &records, Pace::Flood).unwrap();
    let archive = Archive::open(dir.path(), options(1 << 20));
    assert_eq!(read(&archive, "a", ALL), (bodies.clone(), Vec::new()));
    assert_eq!(read(&archive, "a", 100..=101).0, bodies[100..=101]);
    let lengths: Vec<u64> = archive.index.lock().partitions["a"].iter().map(|segment| segment.length).collect();
    assert!(lengths.len() > 5 && lengths.iter().all(|length| *length <= 20 << 10), "{lengths:?}");
}

#[test]
fn among_many_partitions_small_files_go_together_and_a_quiet_group_stays() {
    let mut index = Index::default();
    let segment = |id: u64| Segment { id, first: 0, last: id.cast_signed(), length: 100, is_open: true };
    index.put("quiet/a", segment(0));
    (1..=1000).for_each(|id| index.put(&format!("noisy/{id}"), segment(id)));
    let victims = index.victims(5 * 4096).unwrap();
    assert!(victims.iter().copied().eq(1..=5), "{victims:?}");
    index.note_evictions(&victims);
    assert_eq!((index.evicted.len(), index.evicted["noisy/3"]), (5, 3));
}

fn count_files(dir: &Path) -> usize {
    fs::read_dir(dir).unwrap().count()
}

/// Writes one segment without an archive, as a release without packs would.
fn write_segment(dir: &Path, id: u64, partition: &str, time: i64) {
    let header = SegmentHeader { partition: partition.to_owned(), first: time, last: time, length: 0 };
    let record = Record { first: time, last: time, meta: b"meta", body: partition.as_bytes() };
    let content = [header.encode(), format::encode_record(&record, false)].concat();
    fs::write(dir.join(format!("{id:012}.seg")), content).unwrap();
}

#[test]
fn many_partitions_need_few_files_and_entries_and_lose_nothing() {
    let dir = tempfile::tempdir().unwrap();
    // An earlier release left these.
    (0..1500).for_each(|id: u64| write_segment(dir.path(), id, &format!("{id}/x"), id.cast_signed()));
    let archive = Archive::open(dir.path(), options(1 << 30));
    assert_eq!(archive.partitions("").len(), 1500);
    for time in 1500..2500 {
        put(&archive, &format!("{time}/x"), time, &format!("{time}/x")).unwrap();
    }
    put(&archive, "0/x", 2500, "again").unwrap();
    for archive in [archive, Archive::open(dir.path(), options(1 << 30))] {
        let entries: usize = archive.index.lock().partitions.values().map(Vec::len).sum();
        assert_eq!(entries, count_files(dir.path()));
        assert!(entries <= index::MAX_SMALL + 5, "{entries}");
        assert_eq!(archive.partitions("").len(), 2500);
        assert_eq!(read(&archive, "0/x", ALL), (vec!["0/x".to_owned(), "again".to_owned()], Vec::new()));
        for name in (1..2500).step_by(49).map(|number| format!("{number}/x")) {
            assert_eq!(read(&archive, &name, ALL).0, [name.as_str()]);
        }
        assert!(archive.problems().is_empty() && archive.take_evicted().is_empty());
    }

    let archive = Archive::open(dir.path(), options(1 << 30));
    archive.expire(7 * DAY + 1000);
    assert_eq!(archive.partitions("").len(), 1501);
    archive.expire(8 * DAY);
    assert_eq!((count_files(dir.path()), archive.bytes()), (0, 0));
    assert!(archive.index.lock().partitions.is_empty());
}

#[test]
fn a_reader_follows_its_segment_into_a_pack() {
    let dir = tempfile::tempdir().unwrap();
    let archive = Archive::open(dir.path(), options(1 << 30));
    put(&archive, "a", 0, "early").unwrap();
    let (view, content) = (archive.view("a", ALL), fs::read(archive.path(0)).unwrap());
    let mut positions = Vec::new();
    let mut scan = || {
        view.scan("a", ALL, &mut |entry| {
            positions.push(entry.position);
            ControlFlow::Continue(())
        })
    };
    scan();
    (1..=512).for_each(|time| put(&archive, &time.to_string(), time, "").unwrap());
    assert!(!archive.path(0).exists());
    scan();
    assert_eq!(positions.len(), 2);
    for position in positions {
        let mut body = Vec::new();
        archive.load(position, &mut body).unwrap();
        assert_eq!(body, b"early");
    }

    // A crash kept the original from being removed, and another interrupted the next pack.
    fs::write(archive.path(0), content).unwrap();
    fs::write(dir.path().join(pack::TEMPORARY), "half").unwrap();
    let archive = Archive::open(dir.path(), options(1 << 30));
    put(&archive, "a", 1, "late").unwrap();
    assert_eq!(read(&archive, "a", ALL).0, ["early", "late"]);
    assert!(!dir.path().join(pack::TEMPORARY).exists());
}

#[test]
fn a_pack_is_a_sealed_segment_that_older_releases_hide_and_its_damage_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let archive = Archive::open(dir.path(), options(1 << 30));
    (0..=512).for_each(|time| put(&archive, &time.to_string(), time, "body").unwrap());
    let mut content = fs::read(archive.path(512)).unwrap();
    let header = SegmentHeader::read(&mut content.as_slice()).unwrap();
    assert_eq!(header, SegmentHeader { partition: "\0".to_owned(), first: 0, last: 255, length: content.len() as u64 });

    *content.last_mut().unwrap() ^= 1;
    fs::write(archive.path(512), &content).unwrap();
    let counts = |partition: &str| {
        let (bodies, warnings) = read(&archive, partition, ALL);
        (bodies.len(), warnings.len())
    };
    assert_eq!([counts("254"), counts("255")], [(1, 0), (0, 1)]);
    // In the directory.
    content[100] ^= 1;
    fs::write(archive.path(512), &content).unwrap();
    assert_eq!([counts("254"), counts("512")], [(0, 1), (1, 1)]);
}

#[test]
fn the_packs_of_a_noisy_group_are_limited_and_a_quiet_group_stays() {
    let dir = tempfile::tempdir().unwrap();
    let archive = Archive::open(dir.path(), options(1 << 30));
    put(&archive, "quiet/a", 0, "kept").unwrap();
    (1..=600).for_each(|time| put(&archive, &format!("noisy/{time}"), time, "").unwrap());
    assert!(archive.path(0).exists());
    let mut index = archive.index.lock();
    assert_eq!(index.packs().map(|(group, _)| group).collect::<Vec<_>>(), ["noisy/"]);
    assert_eq!([1, 0].map(|limit| index.surplus_pack(limit)), [None, Some(512)]);
    archive.evict(&mut index, &BTreeSet::from([512]));
    drop(index);
    let evicted = archive.take_evicted();
    assert_eq!((evicted.len(), evicted["noisy/7"]), (256, 7));
    assert_eq!([2 << 30, 16 << 20, 4 << 30].map(|bytes| options(bytes).max_files()), [896, 896, 1280]);
    assert!(put(&archive, &index::pack_partition("quiet/"), 0, "").is_err());
}
