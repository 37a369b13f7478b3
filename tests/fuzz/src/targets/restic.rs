//! The files of a restic repository. An input is their plaintext, which is encrypted and given matching IDs here.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::ops::Range;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::{Value, json};
use volume_repository::untrusted::{Key, id, snapshot};
use volume_repository::{Listed, Reader, Repository, Store, Wait};
use volume_transfer::archive::{Entry, Kind, is_plain};

use super::{JSON, SEPARATOR, Target, must, parts, seen};

pub const TARGETS: &[Target] = &[
    Target { name: "restic-tree", words: WORDS, inputs: 200, corpus: trees, run: tree },
    Target { name: "restic-pack", words: WORDS, inputs: 200, corpus: packs, run: |input| seen(pack(input)) },
    Target { name: "restic-index", words: JSON, inputs: 200, corpus: indexes, run: |input| seen(index(input)) },
    Target { name: "restic-snapshot", words: JSON, inputs: 200, corpus: snapshots, run: |it| seen(snapshot_file(it)) },
    Target { name: "restic-lock", words: JSON, inputs: 200, corpus: locks, run: lock },
];

#[rustfmt::skip]
const WORDS: &[&str] = &[
    SEPARATOR, "\"@0\",", "@1", "@2", "..", "/", "\\\\x2f", "\\\\u002e", "\\\\U", "\\\\0", "\\u0000", "null", "dir", "file",
    "symlink", "chardev", "socket", "\"cox_link\":\"a\",", "\"cox_sparse\":true,", "\"linktarget_raw\":\"/w==\",",
    "18446744073709551615", "9999-12-31T23:59:59-23:59",
];
const VOLUME: &str = "pvc-1";
const PACK: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// Of one input. A few trees that name each other repeatedly are a valid snapshot of any size.
const MAX_BLOBS: usize = 10;
const MAX_ENTRIES: usize = 200;
const MAX_BYTES: usize = 4 << 20;

/// A repository in memory.
#[derive(Default)]
struct Memory {
    files: Mutex<BTreeMap<String, Bytes>>,
    /// The size that a listing reports for the pack. A pack is used only if that matches its index.
    pack_bytes: u64,
}

impl Store for Memory {
    fn list(&self, directory: &str) -> Result<Vec<Listed>> {
        let listed = |(path, content): (&String, &Bytes)| {
            let name = path.strip_prefix(directory)?.rsplit('/').next()?.to_owned();
            Some(Listed { bytes: if name == PACK { self.pack_bytes } else { content.len() as u64 }, name })
        };
        Ok(self.files.lock().iter().filter_map(listed).collect())
    }

    fn read(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        let range = range.unwrap_or(0..u64::MAX);
        let part = |all: &Bytes| all.slice(all.len().min(range.start as usize)..all.len().min(range.end as usize));
        Ok(self.files.lock().get(name).map(part))
    }

    fn write(&self, name: &str, content: Bytes) -> Result<()> {
        self.files.lock().insert(name.to_owned(), content);
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<()> {
        self.files.lock().remove(name);
        Ok(())
    }
}

/// The key and the config of all repositories.
static EMPTY: LazyLock<(Key, Arc<Memory>)> = LazyLock::new(|| {
    let store = Arc::new(Memory::default());
    (must(Key::create(store.clone())), store)
});

/// Opens a repository that has `plain` as a file in `directory`.
fn open(store: Memory, directory: &str, plain: &[u8]) -> Repository {
    let (key, empty) = &*EMPTY;
    let sealed = must(key.encrypt(plain));
    store.files.lock().extend(empty.files.lock().clone());
    must(store.write(&format!("{directory}/{}", id(&sealed)), sealed.into()));
    must(key.open(Arc::new(store)))
}

fn reader(repository: Repository) -> Result<Reader> {
    Reader::new(repository, Wait { timeout: Duration::ZERO, report: &|_| {} })
}

/// The blobs of an input, each as both data and a tree. The last is the root.
struct Packed {
    pack: Vec<u8>,
    index: Value,
    root: Vec<u8>,
}

impl Packed {
    /// `@N` in a blob stands for the ID of the earlier blob N. A blob that starts as zstd's frames do is compressed.
    fn new(input: &[u8]) -> Self {
        let (mut pack, mut ids, mut blobs, mut root) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for part in parts(input).into_iter().take(MAX_BLOBS) {
            let is_compressed = part.starts_with(&ZSTD_MAGIC);
            let stored = if is_compressed { part.to_vec() } else { with_ids(part, &ids) };
            let sealed = must(EMPTY.0.encrypt(&stored));
            root = is_compressed.then(|| zstd::bulk::decompress(part, MAX_BYTES).ok()).flatten().unwrap_or(stored);
            let (blob, length) = (id(&root), is_compressed.then_some(root.len().max(1)));
            blobs.extend(["data", "tree"].map(|kind| {
                json!({"id": blob, "type": kind, "offset": pack.len(), "length": sealed.len(),
                    "uncompressed_length": length})
            }));
            ids.push(blob);
            pack.extend(sealed);
        }
        Self { pack, index: json!({"packs": [{"id": PACK, "blobs": blobs}]}), root }
    }

    /// Reads the snapshot through this index, and returns the number of its entries.
    fn read(&self, index: &[u8]) -> Result<usize> {
        let parsed: Value = serde_json::from_slice(index).unwrap_or_default();
        let blobs = parsed["packs"][0]["blobs"].as_array().into_iter().flatten();
        // A blob, its entry in the pack's header, and that header's overhead.
        let bytes = |blob: &Value| {
            let length = blob["length"].as_u64().unwrap_or_default().min(u32::MAX.into());
            length + if blob["uncompressed_length"].is_null() { 37 } else { 41 }
        };
        let store = Memory { pack_bytes: blobs.map(bytes).sum::<u64>() + 36, ..Memory::default() };
        must(store.write(&format!("data/aa/{PACK}"), self.pack.clone().into()));
        let (mut entries, mut room) = (0, MAX_BYTES as u64);
        let mut sink = |entry: &Entry, content: &mut dyn Read| -> io::Result<()> {
            assert!(is_plain(&entry.path) && entry.path.starts_with(VOLUME), "{:?}", entry.path);
            if let Kind::HardLink(target) = &entry.kind {
                assert!(is_plain(target) && target.starts_with(VOLUME), "{target:?}");
            }
            let stored = if let Kind::File(data) = &entry.kind { data.stored() } else { 0 };
            entries += 1;
            room = room.checked_sub(stored).filter(|_| entries <= MAX_ENTRIES).ok_or(io::ErrorKind::StorageFull)?;
            assert_eq!(io::copy(content, &mut io::sink())?, stored, "a file's content does not match its extents");
            Ok(())
        };
        reader(open(store, "index", index))?.read(&snapshot(VOLUME, &self.root), &mut sink)?;
        Ok(entries)
    }
}

fn with_ids(mut blob: &[u8], ids: &[String]) -> Vec<u8> {
    let mut result = Vec::new();
    while let [first, rest @ ..] = blob {
        let named = rest.first().filter(|_| *first == b'@').and_then(|it| ids.get(usize::from(it.wrapping_sub(b'0'))));
        result.extend_from_slice(named.map_or(&blob[..1], String::as_bytes));
        blob = &rest[usize::from(named.is_some())..];
    }
    result
}

/// A volume whose directory is `tree`. Blob 0 is `content`, and blob 1 is an empty directory.
fn volume(content: &[u8], tree: &[u8]) -> Vec<u8> {
    let root = br#"{"nodes":[{"name":"pvc-1","type":"dir","subtree":"@2"}]}"#;
    [content, br#"{"nodes":[]}"#, tree, root].join(SEPARATOR.as_bytes())
}

const TREE: &[u8] = br#"{"nodes":[
{"name":"a","type":"file","mode":8389028,"mtime":"2026-01-02T03:04:05.6+01:00","uid":1,"size":10,"content":["@0","@0"],
 "extended_attributes":[{"name":"user.a","value":"Yg=="}],"cox_attributes":[[[255],[1]]],"cox_sparse":true},
{"name":"b\\xff","type":"file","cox_link":"a"}, {"name":"c","type":"dir","subtree":"@1"},
{"name":"d","type":"symlink","linktarget":"/etc"}, {"name":"e","type":"fifo"}, {"name":"f","type":"chardev","device":0}
]}"#;
/// The entries of [`TREE`], with its own directory.
const ENTRIES: usize = 7;

fn trees() -> Vec<Vec<u8>> {
    vec![TREE.to_vec()]
}

fn tree(input: &[u8]) {
    seen(pack(&volume(b"hello", input)));
}

fn packs() -> Vec<Vec<u8>> {
    let all = vec![volume(b"hello", TREE), volume(&must(zstd::bulk::compress(b"hello", 0)), TREE)];
    all.iter().for_each(|seed| assert_eq!(must(pack(seed)), ENTRIES));
    all
}

fn pack(input: &[u8]) -> Result<usize> {
    let packed = Packed::new(input);
    packed.read(packed.index.to_string().as_bytes())
}

static VALID: LazyLock<Packed> = LazyLock::new(|| Packed::new(&packs()[1]));

/// A JSON file as it is, and compressed.
fn both_forms(json: &Value) -> Vec<Vec<u8>> {
    let plain = json.to_string().into_bytes();
    vec![[vec![2], must(zstd::bulk::compress(&plain, 0))].concat(), plain]
}

fn indexes() -> Vec<Vec<u8>> {
    both_forms(&VALID.index)
}

fn index(input: &[u8]) -> Result<usize> {
    let entries = VALID.read(input)?;
    assert_eq!(entries, ENTRIES, "an index changed what a snapshot holds");
    Ok(entries)
}

fn snapshots() -> Vec<Vec<u8>> {
    let description = json!({"volume": VOLUME, "claim": "a/b", "isReleased": false, "template": {}, "cluster": "c",
        "server": "s", "backup": "b", "copied": "2026-01-02T03:04:05Z", "isDamaged": false, "warnings": []});
    let all = both_forms(&json!({"time": "2026-01-02T03:04:05+01:00", "tree": PACK, "paths": ["/pvc-1"],
        "hostname": "s", "tags": ["a/b"], "description": description.to_string()}));
    all.iter().for_each(|seed| assert_eq!(must(snapshot_file(seed)), VOLUME));
    all
}

/// Returns the snapshot's volume.
fn snapshot_file(input: &[u8]) -> Result<String> {
    let repository = open(Memory::default(), "snapshots", input);
    let listed = repository.snapshots()?.pop().context("another program took the snapshot")?;
    assert_eq!(must(repository.snapshot(&listed.id())).description, listed.description);
    Ok(listed.description.volume)
}

fn locks() -> Vec<Vec<u8>> {
    let lock = |time| json!({"time": time, "exclusive": true, "hostname": "a", "username": "b", "pid": 7});
    ["2026-01-02T03:04:05Z", "2999-01-02T03:04:05+01:00"].into_iter().flat_map(|it| both_forms(&lock(it))).collect()
}

fn lock(input: &[u8]) {
    seen(reader(open(Memory::default(), "locks", input)));
}
