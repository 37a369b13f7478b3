//! First copies that are interrupted, also by peers and mirrors of release 0.5, which know no names.

use super::*;

fn names(stream: &[u8]) -> usize {
    let (mut input, mut buffer, mut count) = (stream, Vec::new(), 0);
    while let Some(record) = Record::read(&mut input, &mut buffer).unwrap() {
        count += usize::from(matches!(record, Record::Name { .. }));
    }
    count
}

#[test]
fn a_first_copy_resumes_where_it_was_cut() {
    let disk = disk();
    let dir = disk.0.path().join("mirror");
    let mut mirror = Mirror::open(&dir).unwrap();
    let whole = update_from(&disk, &mirror);
    drop(mirror.receive(&mut &whole[..2 << 20]));
    assert!(Head::read(&dir).unwrap().is_none());

    // A power cut has torn the last name.
    File::options().append(true).open(dir.join("names")).unwrap().write_all(b"N\0\0").unwrap();
    change(&disk);
    let mut mirror = Mirror::open(&dir).unwrap();
    let rest = update_from(&disk, &mirror);
    assert!(rest.len() < whole.len() - (3 << 19), "{} of {} bytes are sent again", rest.len(), whole.len());
    drop(mirror.receive(&mut &rest[..rest.len() - 1]));

    let mut mirror = Mirror::open(&dir).unwrap();
    let rest = update_from(&disk, &mirror);
    assert!(rest.len() < 5000, "{}", rest.len());
    apply(&mut mirror, &rest);
    assert!(!dir.join("names").try_exists().unwrap());
    assert!(promoted(&disk) == original(&disk));
    assert_eq!(mirror.files.list().unwrap().count(), 6, "five files and the list");
}

#[test]
fn only_a_mirror_that_asks_for_names_gets_them() {
    let (disk, mut stream) = (disk(), Vec::new());
    // Release 0.5 sends nothing before its first commit, and refuses the record.
    Feed::start(disk.survey(), &mut stream, &mut io::empty()).unwrap().finish().unwrap();
    assert_eq!(names(&stream), 0);

    // Without names, as from a feed of that release, the copy starts again.
    let (dir, mut input) = (disk.0.path().join("mirror"), &stream[..stream.len() - 1]);
    let mut mirror = Mirror::open(&dir).unwrap();
    mirror.greet(&mut input, &mut io::sink(), &|| Ok(())).unwrap();
    mirror.receive(&mut input).unwrap_err();
    let (mut mirror, sent) = (Mirror::open(&dir).unwrap(), Stream::default());
    assert_eq!(mirror.files.list().unwrap().count(), 0);

    let mut stream = sent.clone();
    let mut feed = start(&disk, &mirror, &mut stream);
    for expected in [5, 0] {
        feed.finish().unwrap();
        let update = sent.take();
        assert_eq!(names(&update), expected);
        apply(&mut mirror, &update);
        disk.write_at("later", 0, b"x");
    }
    assert_eq!(names(&update_from(&disk, &mirror)), 0);
}

#[test]
fn wrong_names_cost_only_the_files_that_they_name() {
    let (disk, mut stream) = (disk(), Vec::new());
    let name = |file, path: &'static str| Record::Name { file, path: path.as_bytes() };
    let records = [
        // Two paths for one file, two files for one path, a missing file, and one that leaves no number for others.
        [name(1, "pvc-1/data"), name(1, "pvc-1/shrunk"), name(2, "pvc-1/renamed"), name(3, "pvc-1/renamed")],
        [name(9, "pvc-1/removed"), name(u64::MAX, "pvc-1/linked"), name(4, "../../outside"), name(5, "")],
        [1, 2, 3, 4].map(|file| Record::Write { file, offset: 7, bytes: b"wrong" }),
        [5, 6, 10, u64::MAX].map(|file| Record::Write { file, offset: 200_000, bytes: b"wrong" }),
    ];
    records.as_flattened().iter().for_each(|record| record.write(&mut stream).unwrap());
    let dir = disk.0.path().join("mirror");
    assert_eq!(Mirror::open(&dir).unwrap().receive(&mut &stream[..]).unwrap(), None);
    let mut mirror = Mirror::open(&dir).unwrap();
    let update = update_from(&disk, &mirror);
    apply(&mut mirror, &update);
    assert!(promoted(&disk) == original(&disk));
    assert_eq!(mirror.files.list().unwrap().count(), 6);
}

#[test]
fn the_names_of_a_first_copy_are_bounded() {
    let (dir, mut record) = (tempfile::tempdir().unwrap(), Vec::new());
    Record::Name { file: 1, path: &vec![b'a'; MAX_PAYLOAD] }.write(&mut record).unwrap();
    let mut mirror = Mirror::open(dir.path()).unwrap();
    (0..70).for_each(|_| assert_eq!(mirror.receive(&mut &record[..]).unwrap(), None));
    assert!((60 << 20..=66 << 20).contains(&fs::metadata(dir.path().join("names")).unwrap().len()));
}
