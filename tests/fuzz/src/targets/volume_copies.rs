//! The copy of a volume on another node: its stream, its log, its list of files, and the hashes that it sends back.
//!
//! Files are sparse, so an input takes at most a few blocks of disk for each of its records.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Result, ensure};
use tempfile::TempDir;
use volume_copy::{Mirror, Update};

use super::{SEPARATOR, Target, must, parts, seen};

pub const TARGETS: &[Target] = &[
    Target { name: "copy-stream", words: WORDS, inputs: 200, corpus: streams, run: |input| seen(stream(input)) },
    Target { name: "copy-log", words: WORDS, inputs: 200, corpus: logs, run: |input| seen(log(input)) },
    Target { name: "copy-list", words: WORDS, inputs: 200, corpus: lists, run: |input| seen(list(input)) },
    Target { name: "copy-basis", words: WORDS, inputs: 1000, corpus: bases, run: basis },
];

const WORDS: &[&str] = &["R", "W", "X", "C", "U", "P", "F", "..", "/", ",", VOLUME, "../../outside", "\0\0\0\0\0\0\0"];
const VOLUME: &str = "pvc-1";
/// The numbers of the files of the first commit: a chunk of the list, and a regular file.
const CHUNK: u64 = 1;
const DATA: u64 = 2;
/// Each byte in a hole of its own makes the mirror hash a megabyte.
const MAX_HASHED_PIECES: usize = 64;

fn numbers(all: &[u64]) -> Vec<u8> {
    all.iter().flat_map(|number| number.to_be_bytes()).collect()
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&numbers(&[bytes.len() as u64]), bytes].concat()
}

fn record(kind: u8, fields: [u64; 2], payload: &[u8]) -> Vec<u8> {
    [&[kind][..], &numbers(&fields), &(payload.len() as u32).to_be_bytes(), payload].concat()
}

fn hello() -> Vec<u8> {
    record(b'H', [4096, 0], &[7; 192])
}

fn index(last_file: u64) -> Vec<u8> {
    [numbers(&[last_file]), sized(VOLUME.as_bytes()), numbers(&[CHUNK])].concat()
}

/// A list with a directory, a file with two names, a FIFO and a symbolic link with two names.
fn valid_list() -> Vec<u8> {
    let (user, group) = (nix::unistd::geteuid().as_raw().into(), nix::unistd::getegid().as_raw().into());
    let entry = |(depth, name, kind, target): (u64, &str, u64, &str)| {
        let head = [numbers(&[depth]), sized(name.as_bytes()), numbers(&[kind, DATA]), sized(target.as_bytes())];
        let extended =
            if name == "a" { [numbers(&[1]), sized(b"user.a"), sized(b"b")].concat() } else { numbers(&[0]) };
        // The mode, the owner, and two times of 128 bits.
        [head.concat(), numbers(&[0o750, user, group, 0, 1, 0, 2]), extended].concat()
    };
    let entries = [
        (0, VOLUME, 0, ""),
        (1, "d", 0, ""),
        (2, "a", 1, ""),
        (1, "b", 1, ""),
        (1, "f", 2, ""),
        (1, "l", 4, "../../outside"),
        (1, "m", 5, "pvc-1/l"),
    ];
    entries.map(entry).concat()
}

/// A mirror with one commit, beside a directory that nothing may change.
struct Scratch(TempDir);

impl Scratch {
    fn new(list: &[u8]) -> Self {
        let scratch = Self(must(tempfile::tempdir()));
        ["out", "outside"].into_iter().for_each(|name| must(fs::create_dir(scratch.at(name))));
        let writes = [record(b'W', [CHUNK, 0], list), record(b'W', [DATA, 0], b"first")];
        let stream = [writes.concat(), record(b'C', [0, 0], &index(DATA))].concat();
        must(must(scratch.open()).receive(&mut &stream[..]));
        scratch
    }

    fn at(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn open(&self) -> Result<Mirror> {
        Mirror::open(&self.at("mirror"))
    }

    /// The sizes of the mirror's files, with the content of small ones.
    fn files(&self) -> BTreeMap<OsString, (u64, Vec<u8>)> {
        let read = |path: &Path| {
            let size = must(fs::metadata(path)).len();
            (path.as_os_str().to_owned(), (size, if size < 1 << 20 { must(fs::read(path)) } else { Vec::new() }))
        };
        must(util::fs::list(self.at("mirror/files"))).iter().map(|entry| read(&entry.path)).collect()
    }

    /// Hashes the mirror as for a new feed, and builds its volume as for a failover.
    fn promote(&self, mirror: &Mirror) -> Result<()> {
        let pieces = AtomicUsize::new(0);
        let check = || {
            ensure!(pieces.fetch_add(1, Ordering::Relaxed) < MAX_HASHED_PIECES, "the files are too large");
            Ok(())
        };
        let mut hashes = Vec::new();
        let greeted = mirror.greet(&mut &hello()[..], &mut hashes, &check);
        if greeted.is_ok() {
            must(volume_copy::untrusted::basis(&hashes, 1));
        }
        let outside = || {
            let found = must(fs::symlink_metadata(self.at("outside")));
            (found.mode(), found.uid(), found.gid(), found.mtime(), must(util::fs::list(self.at("outside"))).len())
        };
        let before = outside();
        let built = mirror.build(VOLUME, &self.at("out"));
        assert_eq!(outside(), before, "a link was followed out of the volume");
        assert_eq!(must(util::fs::list(self.0.path())).len(), 3, "a file was created outside of the volume");
        assert!(must(util::fs::list(self.at("out"))).iter().all(|entry| entry.path.ends_with(VOLUME)));
        built.and(greeted)
    }
}

/// Changes to the files of the first commit, and to a new one.
fn changes() -> Vec<u8> {
    let new = [record(b'W', [3, 0], b"new"), record(b'X', [3, 0], b"")].concat();
    [record(b'R', [DATA, 9000], b""), record(b'W', [DATA, 4096], b"second"), new].concat()
}

fn streams() -> Vec<Vec<u8>> {
    let ends = [
        [record(b'P', [0, 0], b""), record(b'C', [5, 0], &index(3)), record(b'U', [1, 0], b"")].concat(),
        [record(b'W', [CHUNK, 0], &valid_list()), record(b'C', [5, 0], &index(3))].concat(),
        record(b'F', [0, 0], b"no pause"),
    ];
    let all = ends.map(|end| [hello(), changes(), end].concat());
    all.iter().for_each(|seed| must(stream(seed)));
    all.into()
}

/// A stream that commits nothing leaves the files as they were.
fn stream(mut input: &[u8]) -> Result<()> {
    let scratch = Scratch::new(&valid_list());
    let (before, mut mirror, mut has_committed) = (scratch.files(), must(scratch.open()), false);
    seen(mirror.greet(&mut input, &mut std::io::sink(), &|| Ok(())));
    while let Ok(Some(update)) = mirror.receive(&mut input) {
        has_committed |= matches!(update, Update::Whole(_));
    }
    drop(mirror);
    let mirror = scratch.open()?;
    assert!(has_committed || scratch.files() == before, "an update without a commit changed the copy");
    scratch.promote(&mirror)
}

fn logs() -> Vec<Vec<u8>> {
    let seed = [&numbers(&[1_800_000_000_000])[..], &sized(&index(3)), SEPARATOR.as_bytes(), &changes()].concat();
    must(log(&seed));
    vec![seed]
}

/// The input is the files `next` and `log` after a power cut. Applying a log twice has the same result as once.
fn log(input: &[u8]) -> Result<()> {
    let scratch = Scratch::new(&valid_list());
    let recover = || {
        for (name, content) in ["mirror/next", "mirror/log"].into_iter().zip(parts(input)) {
            must(fs::write(scratch.at(name), content));
        }
        scratch.open()
    };
    recover()?;
    let once = scratch.files();
    let mirror = must(recover());
    assert!(scratch.files() == once, "a log has another result when it is applied again");
    scratch.promote(&mirror)
}

fn lists() -> Vec<Vec<u8>> {
    must(list(&valid_list()));
    vec![valid_list()]
}

fn list(input: &[u8]) -> Result<()> {
    let scratch = Scratch::new(input);
    scratch.promote(&must(scratch.open()))
}

fn bases() -> Vec<Vec<u8>> {
    // The file's number and size, and a segment at offset 0 with two hashes.
    let file = [sized(b"pvc-1/b"), numbers(&[DATA, 5000, 0, 2, 1, 2, 3, 4])].concat();
    vec![[sized(&index(DATA)), sized(&file)].concat()]
}

/// The memory for a file's hashes depends on its size, and not on what the mirror claims.
fn basis(input: &[u8]) {
    const FILE_BYTES: u64 = 4 << 20;
    // Twice what 16 bytes for each block of 4 KiB take.
    const MAX_MEMORY: usize = 32 << 10;
    let memory = volume_copy::untrusted::basis(input, FILE_BYTES).unwrap_or_default();
    assert!(memory.iter().all(|bytes| *bytes <= MAX_MEMORY), "{memory:?}");
}
