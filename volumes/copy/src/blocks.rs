//! Finds the blocks of files that differ from a replica's, by their hashes, so that the replica can be anywhere.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;

use anyhow::{Context as _, Result, anyhow, bail};
use parking_lot::Mutex;
use twox_hash::XxHash3_128;
use volume_archive::Data;
use volume_archive::source::find_data;

use crate::Failure;
use crate::tracker::MAX_MEMORY;
use crate::wire::{Decoder, Encoder, Record};

/// The smallest block is a page. Larger volumes get larger blocks, so that they have about [`MAX_BLOCKS`].
const MIN_BLOCK: u64 = 4 << 10;
const MAX_BLOCK: u64 = 1 << 20;
const MAX_BLOCKS: u64 = 2 << 20;
/// A thread takes this many blocks at a time. Only segments with data have hashes.
const SEGMENT_BLOCKS: u64 = 256;
/// How much is read at once, unless a block is larger. It stays in the CPU's cache until it is hashed.
const READ_BYTES: usize = 128 << 10;
const SECRET_BYTES: usize = 192;
/// Stands for a block of zeros, of any length, which is what a replica has where nothing was written.
const ZEROS: u128 = 0;
/// Stands for a block that must be sent again.
const UNKNOWN: u128 = 1;

/// One change to a replica. A file is known by a number, so renames and links move no data.
#[derive(Debug, PartialEq, Eq)]
pub enum Change {
    /// Creates the file if it is new. What it gains reads as zeros.
    Resize {
        file: u64,
        size: u64,
    },
    Write {
        file: u64,
        offset: u64,
        bytes: Vec<u8>,
    },
    Remove {
        file: u64,
    },
    /// The path of a new file, for a replica that has asked for it. It changes no content.
    Name {
        file: u64,
        path: Vec<u8>,
    },
}

/// The receiver of the files' content.
pub trait Replica: Send {
    /// After an error the replica is not used again.
    fn apply(&mut self, change: Change) -> Result<()>;
}

struct Discard;

impl Replica for Discard {
    fn apply(&mut self, _: Change) -> Result<()> {
        Ok(())
    }
}

/// Changes on their way to the replica. During a pause they wait here, so that a slow replica does not lengthen it.
pub struct Queue<'a> {
    replica: &'a mut dyn Replica,
    changes: Vec<Change>,
    queued: usize,
    /// Beyond this many bytes the changes are applied at once.
    capacity: usize,
    /// All content that has been queued.
    pub total: u64,
}

impl<'a> Queue<'a> {
    pub fn new(replica: &'a mut dyn Replica, capacity: usize) -> Self {
        Self { replica, changes: Vec::new(), queued: 0, capacity, total: 0 }
    }

    pub fn push(&mut self, change: Change) -> Result<()> {
        let content = if let Change::Write { bytes, .. } = &change { bytes.len() } else { 0 };
        let name = if let Change::Name { path, .. } = &change { path.len() } else { 0 };
        self.queued += content + name + size_of::<Change>();
        self.total += content as u64;
        self.changes.push(change);
        if self.queued > self.capacity { self.flush() } else { Ok(()) }
    }

    pub fn flush(&mut self) -> Result<()> {
        self.queued = 0;
        self.changes.drain(..).try_for_each(|change| self.replica.apply(change))
    }
}

/// Hashes blocks of one size.
pub struct Hasher {
    /// Random, because an app may store what its visitors send, and without a secret they could choose collisions.
    secret: [u8; SECRET_BYTES],
    block: u64,
}

impl Hasher {
    /// For volumes of about this size.
    pub fn new(bytes: u64) -> Result<Self> {
        let mut secret = [0; SECRET_BYTES];
        File::open("/dev/urandom").and_then(|mut it| it.read_exact(&mut secret)).context("read /dev/urandom")?;
        Ok(Self { secret, block: (bytes / MAX_BLOCKS).next_power_of_two().clamp(MIN_BLOCK, MAX_BLOCK) })
    }

    /// The record from which a mirror makes the same hasher.
    pub(crate) fn hello(&self) -> Record<'_> {
        Record::Hello { block: self.block, secret: &self.secret }
    }

    pub(crate) fn from_hello(record: Option<Record<'_>>) -> Result<Self> {
        match record {
            Some(Record::Hello { block: block @ MIN_BLOCK..=MAX_BLOCK, secret }) if block.is_power_of_two() => {
                Ok(Self { secret: secret.try_into().context("the hashes' secret is invalid")?, block })
            }
            _ => bail!("the stream does not start with a valid greeting"),
        }
    }

    fn segment(&self) -> u64 {
        self.block * SEGMENT_BLOCKS
    }

    pub(crate) fn hash(&self, block: &[u8]) -> Result<u128> {
        if block.chunks(64).all(|piece| piece.iter().fold(0, |all, byte| all | byte) == 0) {
            return Ok(ZEROS);
        }
        XxHash3_128::oneshot_with_secret(&self.secret, block).map_err(|error| anyhow!("hash a block: {error}"))
    }
}

/// What the replica has of one file.
#[derive(Default)]
pub struct Content {
    /// The file's number in the replica.
    pub file: u64,
    size: u64,
    /// The hashes of each segment that has had data, by its offset.
    segments: BTreeMap<u64, Vec<u128>>,
}

impl Content {
    pub fn new(file: u64) -> Self {
        Self { file, ..Self::default() }
    }

    /// Hashes the file that a replica has under this number.
    pub fn of(number: u64, file: &File, hasher: &Hasher, check: &(dyn Fn() -> Result<()> + Sync)) -> Result<Self> {
        let mut content = Self::new(number);
        content.resize(&find_data(file, &file.metadata()?)?, hasher, MAX_MEMORY).ok_or(Failure::TooLarge)?;
        compare([(file, &mut content)].into_iter(), hasher, &mut Queue::new(&mut Discard, 0), 1, check)?;
        Ok(content)
    }

    pub(crate) fn encode(&self, out: &mut Encoder) {
        out.number(self.file).number(self.size);
        for (start, hashes) in &self.segments {
            out.number(*start).number(hashes.len() as u64);
            hashes.iter().for_each(|hash| _ = out.wide(*hash));
        }
    }

    /// Takes the rest of the input.
    pub(crate) fn decode(input: &mut Decoder<'_>) -> Result<Self> {
        let mut content = Self { file: input.number()?, size: input.number()?, segments: BTreeMap::new() };
        while !input.is_empty() {
            let (start, count) = (input.number()?, input.number()?);
            content.segments.insert(start, (0..count).map(|_| input.wide()).collect::<Result<_>>()?);
        }
        Ok(content)
    }

    /// The memory that it takes.
    pub fn memory(&self) -> usize {
        self.segments.values().map(|hashes| size_of_val(&hashes[..]) + 64).sum()
    }

    /// Adapts to the file's size and extents. Returns `None` if that would take more than `memory`.
    pub fn resize(&mut self, data: &Data, hasher: &Hasher, memory: usize) -> Option<Change> {
        let (size, segment) = (data.size, hasher.segment());
        // A mirror's list may name any offsets, and each segment grows to its full length below.
        self.segments.retain(|start, _| *start < size && start.is_multiple_of(segment));
        let mut room = (memory / (SEGMENT_BLOCKS as usize * size_of::<u128>())).checked_sub(self.segments.len())?;
        for extent in data.extents.iter().filter(|extent| extent.length > 0) {
            for index in extent.offset / segment..(extent.offset + extent.length).div_ceil(segment) {
                if let std::collections::btree_map::Entry::Vacant(vacant) = self.segments.entry(index * segment) {
                    room = room.checked_sub(1)?;
                    vacant.insert(Vec::new());
                }
            }
        }
        for (start, hashes) in &mut self.segments {
            hashes.resize((size - start).min(segment).div_ceil(hasher.block) as usize, ZEROS);
            // The replica loses a part of this block, which the file might get back before the block is compared.
            if size < self.size
                && start + segment >= size
                && let Some(last) = hashes.last_mut()
            {
                *last = UNKNOWN;
            }
        }
        self.size = size;
        Some(Change::Resize { file: self.file, size })
    }
}

/// A part of a file that one thread compares.
struct Segment<'a> {
    source: &'a File,
    file: u64,
    start: u64,
    end: u64,
    hashes: &'a mut [u128],
}

/// Compares files with what the replica has, on up to `threads` threads, and queues the differences. `check` is called
/// between reads, and stops the work by failing. The hashes then still describe the replica with the queue applied.
pub fn compare<'a>(
    files: impl Iterator<Item = (&'a File, &'a mut Content)> + Send,
    hasher: &Hasher,
    queue: &mut Queue<'_>,
    threads: usize,
    check: &(dyn Fn() -> Result<()> + Sync),
) -> Result<()> {
    let segments = files.flat_map(|(source, Content { file, size, segments })| {
        let (file, size) = (*file, *size);
        let end = move |start: u64| size.min(start + hasher.segment());
        segments.iter_mut().map(move |(&start, hashes)| Segment { source, file, start, end: end(start), hashes })
    });
    let (segments, queue) = (Mutex::new(segments), Mutex::new(queue));
    let work = || -> Result<()> {
        let mut buffer = vec![0; READ_BYTES.max(hasher.block as usize)];
        loop {
            let Some(segment) = segments.lock().next() else { return Ok(()) };
            segment.compare(hasher, &mut buffer, &queue, check)?;
        }
    };
    std::thread::scope(|scope| {
        // The work gets done without a thread that cannot start.
        let others: Vec<_> = (1..threads).flat_map(|_| std::thread::Builder::new().spawn_scoped(scope, work)).collect();
        let own = work();
        let results = others.into_iter().map(|other| other.join().map_err(|_| anyhow!("a thread crashed")).flatten());
        results.fold(own, Result::and)
    })
}

impl Segment<'_> {
    fn compare(
        self,
        hasher: &Hasher,
        buffer: &mut [u8],
        queue: &Mutex<&mut Queue<'_>>,
        check: &dyn Fn() -> Result<()>,
    ) -> Result<()> {
        let (block, step) = (hasher.block as usize, buffer.len());
        for (offset, hashes) in (self.start..).step_by(step).zip(self.hashes.chunks_mut(step / block)) {
            check()?;
            let bytes = &mut buffer[..(self.end - offset).min(step as u64) as usize];
            read_padded(self.source, bytes, offset)?;
            let mut runs: Vec<std::ops::Range<usize>> = Vec::new();
            for (index, (content, known)) in bytes.chunks(block).zip(hashes).enumerate() {
                let (hash, start) = (hasher.hash(content)?, index * block);
                if std::mem::replace(known, hash) != hash {
                    let first = runs.pop_if(|run| run.end == start).map_or(start, |run| run.start);
                    runs.push(first..start + content.len());
                }
            }
            for run in runs {
                let (file, offset) = (self.file, offset + run.start as u64);
                let change = Change::Write { file, offset, bytes: bytes[run].to_vec() };
                queue.lock().push(change)?;
            }
        }
        Ok(())
    }
}

/// Zeros stand in if the file has shrunk. Its new ctime makes the next round read it again.
fn read_padded(file: &File, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
    while !buffer.is_empty() {
        match file.read_at(buffer, offset) {
            Ok(0) => break,
            Ok(read) => (buffer, offset) = (&mut buffer[read..], offset + read as u64),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    buffer.fill(0);
    Ok(())
}
