//! A feed and a mirror in one process. The stream passes through a buffer, so a test can cut it anywhere.

#![allow(clippy::unwrap_used)]

mod full_disk;
mod power_cuts;
mod resumption;

use std::os::unix::fs::symlink;
use std::sync::Arc;

use parking_lot::Mutex;

use super::*;
use crate::Feed;
use crate::tests::file_system::FileSystem;
use crate::tests::{Disk, Node, contents, noise};

#[derive(Clone, Default)]
struct Stream(Arc<Mutex<Vec<u8>>>);

impl Stream {
    fn take(&self) -> Vec<u8> {
        std::mem::take(&mut self.0.lock())
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The mirror's response to the greeting, which it makes when that is first read.
struct Response<'a>(&'a Mirror, Stream, Option<io::Cursor<Vec<u8>>>);

impl Read for Response<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let response = self.2.get_or_insert_with(|| {
            let mut basis = Vec::new();
            self.0.greet(&mut &self.1.take()[..], &mut basis, &|| Ok(())).unwrap();
            io::Cursor::new(basis)
        });
        response.read(buffer)
    }
}

fn start<'a>(disk: &Disk, mirror: &Mirror, stream: &'a mut Stream) -> Feed<'a> {
    let mut response = Response(mirror, stream.clone(), None);
    Feed::start(disk.survey(), stream, &mut response).unwrap()
}

/// The stream that brings the mirror to the state of `disk`.
fn update_from(disk: &Disk, mirror: &Mirror) -> Vec<u8> {
    let mut stream = Stream::default();
    start(disk, mirror, &mut stream).finish().unwrap();
    stream.take()
}

fn apply(mirror: &mut Mirror, mut bytes: &[u8]) {
    assert!(matches!(mirror.receive(&mut bytes).unwrap(), Some(Update::Whole(_))) && bytes.is_empty());
}

/// What a failover would find after a restart.
fn promoted(disk: &Disk) -> (u32, Vec<Vec<u8>>) {
    let out = tempfile::tempdir_in(disk.0.path()).unwrap();
    Mirror::open(&disk.0.path().join("mirror")).unwrap().build("pvc-1", out.path()).unwrap();
    contents(out.path())
}

/// What a failover would find. `None` if there is no commit.
fn promoted_in(file_system: &FileSystem) -> Option<(u32, Vec<Vec<u8>>)> {
    let mirror = Mirror::open(&file_system.root.join("mirror")).unwrap();
    mirror.head()?;
    let out = tempfile::tempdir_in(&file_system.root).unwrap();
    mirror.build("pvc-1", out.path()).unwrap();
    Some(contents(out.path()))
}

/// Receives an update up to its commit, and returns that.
fn receive_changes(mirror: &mut Mirror, update: &[u8]) -> Head {
    let (mut rest, mut buffer) = (update, Vec::new());
    loop {
        let changes = &update[..update.len() - rest.len()];
        if let Record::Commit { index, .. } = Record::read(&mut rest, &mut buffer).unwrap().unwrap() {
            assert_eq!(mirror.receive(&mut &changes[..]).unwrap(), None);
            return Head { time: UNIX_EPOCH, index: Index::decode(index).unwrap() };
        }
    }
}

fn original(disk: &Disk) -> (u32, Vec<Vec<u8>>) {
    contents(&disk.0.path().join("storage"))
}

fn change(disk: &Disk) {
    disk.write_at("data", 70_000, b"changed");
    File::options().write(true).open(disk.at("shrunk")).unwrap().set_len(5000).unwrap();
    fs::rename(disk.at("renamed"), disk.at("sub/renamed")).unwrap();
    fs::remove_file(disk.at("removed")).unwrap();
    fs::write(disk.at("new"), noise(9000)).unwrap();
}

fn disk() -> Disk {
    let disk = Disk::new();
    for name in ["renamed", "removed", "shrunk", "linked"] {
        fs::write(disk.at(name), noise(100_000)).unwrap();
    }
    fs::hard_link(disk.at("linked"), disk.at("sub/same")).unwrap();
    symlink("/etc", disk.at("link")).unwrap();
    fs::hard_link(disk.at("link"), disk.at("sub/link")).unwrap();
    disk
}

#[test]
fn an_update_that_is_cut_anywhere_leaves_the_old_or_the_new_instant() {
    let (disk, sent) = (disk(), Stream::default());
    let (dir, mut stream) = (disk.0.path().join("mirror"), sent.clone());
    let mut feed = start(&disk, &Mirror::open(&dir).unwrap(), &mut stream);
    assert!(feed.update(&Node::default()).unwrap());
    apply(&mut Mirror::open(&dir).unwrap(), &sent.take());
    let before = original(&disk);
    change(&disk);
    assert!(feed.update(&Node::default()).unwrap());
    let update = sent.take();
    assert!(update.len() < 30_000, "{}", update.len());
    for length in (0..update.len()).step_by(997).chain([update.len() - 1]) {
        let mut mirror = Mirror::open(&dir).unwrap();
        assert!(!matches!(mirror.receive(&mut &update[..length]), Ok(Some(_))));
        mirror.sync().unwrap();
        assert!(promoted(&disk) == before, "{length}");
    }

    // The power fails after the commit, while the log is applied.
    let (mut mirror, mut input, mut buffer) = (Mirror::open(&dir).unwrap(), &update[..], Vec::new());
    while let Some(record) = Record::read(&mut input, &mut buffer).unwrap() {
        match record {
            Record::Resize { file, .. } | Record::Write { file, .. } | Record::Remove { file } => {
                mirror.change(file, record).unwrap();
            }
            Record::Commit { index, .. } => {
                mirror.write_next(Head { time: UNIX_EPOCH, index: Index::decode(index).unwrap() }).unwrap();
            }
            other => assert_eq!(other, Record::CaughtUp),
        }
    }
    let log = fs::read(dir.join("log")).unwrap();
    let mut half = &log[..log.len() / 2];
    while let Ok(Some(change)) = Record::read(&mut half, &mut buffer) {
        mirror.files.apply(change).unwrap();
    }
    assert!(promoted(&disk) == original(&disk));
    assert_eq!(mirror.files.list().unwrap().count(), 6, "five files and the list");
}

#[test]
fn a_new_feed_sends_only_the_differences_and_an_idle_one_writes_nothing() {
    let (disk, sent) = (disk(), Stream::default());
    let (dir, mut stream) = (disk.0.path().join("mirror"), sent.clone());
    let mut mirror = Mirror::open(&dir).unwrap();
    start(&disk, &mirror, &mut stream).finish().unwrap();
    apply(&mut mirror, &sent.take());
    change(&disk);
    let mut feed = start(&disk, &mirror, &mut stream);
    assert!(feed.update(&Node::default()).unwrap());
    let update = sent.take();
    assert!(update.len() < 130_000, "only the renamed file is sent again: {}", update.len());
    apply(&mut mirror, &update);
    let (head, node) = (fs::metadata(dir.join("head")).unwrap().ino(), Node::default());
    assert!(feed.update(&node).unwrap());
    assert!(matches!(Record::read(&mut &sent.0.lock()[..], &mut Vec::new()).unwrap(), Some(Record::Unchanged { .. })));
    apply(&mut mirror, &sent.take());
    assert_eq!(fs::metadata(dir.join("head")).unwrap().ino(), head);
    assert!(promoted(&disk) == original(&disk));
    assert_eq!(mirror.files.list().unwrap().count(), 6);
}

#[test]
fn a_mirror_is_not_updated_from_a_replaced_volume_or_while_its_files_are_a_volume() {
    let (disk, sent) = (disk(), Stream::default());
    let mut stream = sent.clone();
    let mut mirror = Mirror::open(&disk.0.path().join("mirror")).unwrap();
    let mut feed = start(&disk, &mirror, &mut stream);
    feed.finish().unwrap();
    apply(&mut mirror, &sent.take());
    let before = original(&disk);
    fs::remove_dir_all(disk.at("")).unwrap();
    assert!(feed.update(&Node::default()).is_err());
    assert!(mirror.receive(&mut &sent.take()[..]).unwrap().is_none());
    assert!(promoted(&disk) == before);

    mirror.build("pvc-1", &disk.0.path().join("out")).unwrap();
    let mut hello = Vec::new();
    Hasher::new(0).unwrap().hello().write(&mut hello).unwrap();
    assert!(mirror.greet(&mut &hello[..], &mut io::sink(), &|| Ok(())).is_err());
}

#[test]
fn a_list_cannot_lead_out_of_its_volume() {
    let entry = |depth: u64, name: &str, tag: u64, target: &str| {
        let mut out = Encoder::default();
        out.number(depth).bytes(name.as_bytes()).number(tag).number(1).bytes(target.as_bytes());
        out.number(0o755).number(0).number(0).wide(0).wide(0).number(0);
        out.0
    };
    let decode = |entries: &[Vec<u8>]| tree::Reader::default().decode(&entries.concat(), &mut |_, _| Ok(()));
    let top = || entry(0, "pvc-1", 0, "");
    assert!(decode(&[top(), entry(1, "link", 4, "/etc"), entry(1, "same", 5, "pvc-1/link")]).is_ok());
    for entries in [
        vec![entry(0, "pvc-1", 4, "/etc")],
        vec![top(), entry(1, "..", 0, "")],
        vec![top(), entry(1, "a/b", 1, "")],
        vec![top(), entry(1, "link", 4, "/etc"), entry(2, "passwd", 1, "")],
        vec![top(), entry(1, "same", 5, "pvc-1/../other")],
        vec![top(), entry(1, "same", 5, "pvc-2/file")],
    ] {
        assert!(decode(&entries).is_err());
    }
}

#[test]
fn a_change_beyond_the_largest_file_is_not_logged() {
    let (disk, sent) = (disk(), Stream::default());
    let (dir, mut stream) = (disk.0.path().join("mirror"), sent.clone());
    let mut mirror = Mirror::open(&dir).unwrap();
    start(&disk, &mirror, &mut stream).finish().unwrap();
    apply(&mut mirror, &sent.take());
    let index = mirror.head().unwrap().index.encode();
    for change in [
        Record::Resize { file: 1, size: 1 << 63 },
        Record::Write { file: 1, offset: (1 << 63) - 1, bytes: b"x" },
        Record::Write { file: 1, offset: u64::MAX, bytes: b"x" },
    ] {
        let mut update = Vec::new();
        for record in [Record::Resize { file: 1, size: 1 }, change, Record::Commit { age: 0, index: &index }] {
            record.write(&mut update).unwrap();
        }
        assert!(Mirror::open(&dir).unwrap().receive(&mut &update[..]).is_err());
        assert!(promoted(&disk) == original(&disk));
    }
}

#[test]
fn an_index_leaves_numbers_for_new_files() {
    assert!(Index::decode(&Index { last_file: u64::MAX, ..Index::default() }.encode()).is_err());
}

#[test]
fn a_list_of_hashes_cannot_take_more_memory_than_is_allowed() {
    let memory = |step: u64, allowed: usize| {
        let mut list = Encoder::default();
        list.number(1).number(0);
        (0..100).for_each(|index| _ = list.number(index * step).number(0));
        let mut content = Content::decode(&mut Decoder(&list.0)).unwrap();
        let data = volume_archive::Data { size: 1 << 30, extents: Vec::new(), hides_holes: false };
        content.resize(&data, &Hasher::new(0).unwrap(), allowed).map(|_| content.memory())
    };
    assert!(memory(1, 1 << 20).unwrap() < 8 << 10, "only the first segment is aligned");
    assert_eq!(memory(1 << 20, 64 << 10), None);
}
