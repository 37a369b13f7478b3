//! Yields the entries of a snapshot, and checks each blob against its ID.

use std::collections::{HashMap, VecDeque};
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use bytes::{Buf as _, Bytes};
use rustic_core::repofile::BlobType;
use rustic_core::{FileType, Id, TreeId};
use volume_archive::{Data, Entry, Extent, Kind, MAX_DEPTH, MAX_EXTENTS, Sink};

use crate::cipher::hash;
use crate::index::{self, Blob};
use crate::lock::Lock;
use crate::tree::{Item, LARGE_CHUNK, MAX_TREE_BYTES, SMALL_CHUNK, Tree};
use crate::{Repository, Snapshot, Wait};

/// How much is fetched ahead. One request for each small blob would make S3 far too slow.
const WINDOW_BYTES: u64 = 8 << 20;
const WINDOW_BLOBS: usize = 4096;
/// Blobs of one pack that are at most this far apart share a request.
const MAX_GAP: u64 = 256 << 10;
/// restic's largest chunk. Ours are smaller.
const MAX_DATA_BYTES: u64 = 8 << 20;
/// What encryption adds to a blob.
const OVERHEAD: u32 = 32;
const REPAIR: &str = "hint: `restic check --read-data` shows what is damaged; an older backup may be intact";

/// A repository with its index. It holds a shared lock if it may write one.
pub struct Reader {
    repository: Repository,
    /// Sorted by ID.
    blobs: Vec<Located>,
    packs: Vec<Id>,
    /// The IDs of chunks of zeros, with their lengths.
    zeros: HashMap<Id, u64>,
    _lock: Option<Lock>,
}

#[derive(Clone, Copy)]
struct Located {
    blob: Blob,
    /// An index into [`Reader::packs`].
    pack: u32,
}

impl Located {
    fn plain_bytes(&self) -> u64 {
        self.blob.uncompressed_length.map_or(self.blob.length.saturating_sub(OVERHEAD), Into::into).into()
    }

    fn end(&self) -> u64 {
        u64::from(self.blob.offset) + u64::from(self.blob.length)
    }
}

impl Reader {
    pub fn new(repository: Repository, wait: Wait<'_>) -> Result<Self> {
        // A full or read-only store must still be readable. A prune beside it can then only make the read fail.
        let lock = Lock::wait_for_shared(&repository.backend, &repository.cipher, wait)
            .inspect_err(|error| (wait.report)(&format!("reading the repository without a lock: {error:#}")));
        let (lock, mut blobs, mut packs) = (lock.ok().transpose()?, Vec::new(), Vec::new());
        index::for_each_pack(&repository, &mut |pack| {
            blobs.extend(pack.blobs.into_iter().map(|blob| Located { blob, pack: packs.len() as u32 }));
            packs.push(*pack.id);
        })?;
        blobs.sort_unstable_by_key(|it| (it.blob.id, it.blob.kind));
        let sizes = std::iter::successors(Some(SMALL_CHUNK), |size| Some(size * 2).filter(|it| *it <= LARGE_CHUNK));
        let zeros = sizes.map(|size| (hash(&vec![0; size]), size as u64)).collect();
        Ok(Self { repository, blobs, packs, zeros, _lock: lock })
    }

    pub fn repository(&self) -> &Repository {
        &self.repository
    }

    /// Passes the snapshot's volume to `sink`. All content is read and checked, also what the sink skips.
    pub fn read(&self, snapshot: &Snapshot, sink: &mut dyn Sink) -> Result<()> {
        let (root, volume) = (self.tree(snapshot.tree)?, &snapshot.description.volume);
        let is_volume = matches!(&root.nodes[..], [item] if item.node.is_dir() && item.node.name == *volume);
        ensure!(is_volume, "snapshot {} does not hold the volume {volume}", snapshot.id);
        self.read_directory(&root, Path::new(""), volume, sink)
    }

    fn read_directory(&self, tree: &Tree, path: &Path, volume: &str, sink: &mut dyn Sink) -> Result<()> {
        ensure!(path.iter().count() <= MAX_DEPTH, "its directories are nested more than {MAX_DEPTH} deep");
        // The files up to the next subdirectory are fetched together.
        for run in tree.nodes.split_inclusive(|item| item.node.is_dir()) {
            let mut stream = Stream { reader: self, blobs: VecDeque::new(), fetched: VecDeque::new() };
            let mut entries = Vec::new();
            for item in run {
                let path = item.path(path)?;
                let kind = if item.has_content() { self.plan(item, &mut stream.blobs) } else { item.kind(volume) };
                let kind = kind.with_context(|| format!("read {}", path.display()))?;
                entries.push(Entry { path, kind, attributes: item.attributes() });
            }
            for entry in &entries {
                let mut content =
                    (&mut stream).take(if let Kind::File(data) = &entry.kind { data.stored() } else { 0 });
                let added = sink.add(entry, &mut content).and_then(|()| io::copy(&mut content, &mut io::sink()));
                added.with_context(|| format!("copy {}", entry.path.display()))?;
            }
            if let (Some(item), Some(Entry { path, kind: Kind::Directory, .. })) = (run.last(), entries.pop()) {
                drop((stream, entries));
                let subtree = item.node.subtree.context("a directory has no tree").and_then(|id| self.tree(id));
                self.read_directory(
                    &subtree.with_context(|| format!("read {}", path.display()))?,
                    &path,
                    volume,
                    sink,
                )?;
            }
        }
        Ok(())
    }

    /// Describes a regular file, and appends the blobs of its extents to `blobs`.
    fn plan(&self, item: &Item, blobs: &mut VecDeque<Located>) -> Result<Kind> {
        let mut data = Data { size: 0, extents: Vec::new(), hides_holes: false };
        for id in item.node.content.iter().flatten() {
            data.hides_holes = data.extents.len() + 2 >= MAX_EXTENTS;
            if let Some(length) = self.zeros.get(&**id).filter(|_| item.cox_sparse && !data.hides_holes) {
                data.size += length;
                continue;
            }
            let located = self.locate(BlobType::Data, **id)?;
            let (offset, length) = (data.size, located.plain_bytes());
            ensure!(length <= MAX_DATA_BYTES, "blob {} is larger than {MAX_DATA_BYTES} bytes\n{REPAIR}", **id);
            match data.extents.last_mut().filter(|last| last.offset + last.length == offset) {
                Some(last) => last.length += length,
                None => data.extents.push(Extent { offset, length }),
            }
            data.size += length;
            blobs.push_back(located);
        }
        ensure!(data.size == item.node.meta.size, "its chunks do not add up to its size\n{REPAIR}");
        Ok(Kind::File(data))
    }

    fn locate(&self, kind: BlobType, id: Id) -> Result<Located> {
        let position = self.blobs.binary_search_by_key(&(id, kind), |it| (it.blob.id, it.blob.kind));
        position.map(|it| self.blobs[it]).ok().with_context(|| format!("blob {id} is missing\n{REPAIR}"))
    }

    fn tree(&self, id: TreeId) -> Result<Tree> {
        let json = self.fetch(&[self.locate(BlobType::Tree, *id)?])?.concat();
        serde_json::from_slice(&json).with_context(|| format!("tree {id} is invalid"))
    }

    /// The content of these blobs, in their order.
    fn fetch(&self, blobs: &[Located]) -> Result<Vec<Bytes>> {
        let mut sorted: Vec<(usize, &Located)> = blobs.iter().enumerate().collect();
        sorted.sort_unstable_by_key(|(_, it)| (it.pack, it.blob.offset));
        let is_near = |(_, a): &(usize, &Located), (_, b): &(usize, &Located)| {
            a.pack == b.pack && u64::from(b.blob.offset) <= a.end() + MAX_GAP
        };
        let (mut contents, mut decompressor) = (vec![Bytes::new(); blobs.len()], zstd::bulk::Decompressor::new()?);
        for group in sorted.chunk_by(is_near) {
            let (first, end) = (group[0].1, group.iter().map(|(_, it)| it.end()).max().unwrap_or_default());
            let (pack, start) = (&self.packs[first.pack as usize], u64::from(first.blob.offset));
            let stored = self.repository.backend.require(FileType::Pack, pack, Some(start..end))?;
            for (position, Located { blob, .. }) in group {
                let sealed = &stored[(u64::from(blob.offset) - start) as usize..][..blob.length as usize];
                let plain = self.repository.cipher.decrypt(sealed).and_then(|plain| match blob.uncompressed_length {
                    Some(length) => decompressor.decompress(&plain, MAX_TREE_BYTES.min(length.get() as usize)).ok(),
                    None => Some(plain),
                });
                let plain = plain.filter(|it| it.len() as u64 == blobs[*position].plain_bytes() && hash(it) == blob.id);
                contents[*position] = plain.with_context(|| format!("pack {pack} is damaged\n{REPAIR}"))?.into();
            }
        }
        Ok(contents)
    }
}

/// The content of a sequence of blobs.
struct Stream<'a> {
    reader: &'a Reader,
    blobs: VecDeque<Located>,
    fetched: VecDeque<Bytes>,
}

impl Read for Stream<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.fetched.front_mut() {
                Some(chunk) if chunk.is_empty() => drop(self.fetched.pop_front()),
                Some(chunk) => {
                    let length = buffer.len().min(chunk.len());
                    chunk.copy_to_slice(&mut buffer[..length]);
                    return Ok(length);
                }
                None if self.blobs.is_empty() => return Ok(0),
                None => {
                    let (mut window, mut bytes) = (Vec::new(), 0);
                    while bytes < WINDOW_BYTES
                        && window.len() < WINDOW_BLOBS
                        && let Some(located) = self.blobs.pop_front()
                    {
                        bytes += located.plain_bytes();
                        window.push(located);
                    }
                    self.fetched = self.reader.fetch(&window).map_err(io::Error::other)?.into();
                }
            }
        }
    }
}
