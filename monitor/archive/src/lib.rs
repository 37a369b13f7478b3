//! The file store behind the history of usage, logs, changes and events.
//!
//! An [`Archive`] is a directory of append-only segment files. Each belongs to a partition, and holds checksummed
//! records that cover a time range. Times are Unix nanoseconds. All calls block, no file stays open between calls, and
//! a file is synced only when it is sealed: a power failure can lose the last seconds, which is not reported. A full
//! disk or a damaged file costs history only, and shows in [`problems`].
//!
//! Small segments beyond a fixed number are moved into packs, so the files and the memory of an archive are bounded
//! however many partitions it has: see [`Options::max_files`].

mod format;
mod index;
mod pack;
mod problems;
mod read;
mod space;
mod tail;
#[cfg(test)]
mod tests;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Seek as _, SeekFrom};
use std::ops::{ControlFlow, RangeInclusive};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use format::SegmentHeader;
pub use format::{MAX_BODY, MAX_META, MAX_NAME};
use index::{Index, Segment};
use problems::Problems;
pub use problems::{NO_SPACE, problems, space_problem};
use read::SegmentReader;
pub use read::{Entry, Position};
pub use space::set_eviction_threshold;
pub use view::View;

/// The partition of files whose header is unreadable. They count towards the cap, and expire. It is also the name in
/// the header of a pack.
const UNREADABLE: &str = "\0";

/// See [`Pace::Flood`].
const SMALL_BODY: usize = 4 << 10;

/// Called for each record of a scan.
pub type Visitor<'a> = dyn FnMut(&mut Entry<'_>) -> ControlFlow<()> + 'a;

/// The limits of an archive.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// How long records are kept. See [`Archive::expire`].
    pub retention: Duration,
    /// The size cap for all files together.
    pub max_bytes: u64,
    /// Whether bodies are compressed with zstd.
    pub compress: bool,
    /// The free bytes to leave on the disk. By default, the kubelet's eviction threshold and a margin.
    pub min_free: Option<u64>,
}

impl Options {
    /// These limits, without compression.
    pub fn new(retention: Duration, max_bytes: u64) -> Self {
        Self { retention, max_bytes, compress: false, min_free: None }
    }

    /// The length at which a segment is sealed. Small segments let the cap and the retention remove history in small
    /// steps.
    fn segment_bytes(&self) -> u64 {
        (self.max_bytes / 256).clamp(16 << 10, 8 << 20)
    }

    /// The most segment files and packs that an archive has after an append, and so the most entries in its index.
    /// That is 896 for a size cap of up to 2 GiB.
    pub fn max_files(&self) -> u64 {
        index::MAX_SMALL as u64 + self.max_full_segments() + self.max_packs()
    }

    fn max_full_segments(&self) -> u64 {
        (self.max_bytes / self.segment_bytes()).max(256)
    }

    fn max_packs(&self) -> u64 {
        self.max_full_segments() / 2
    }

    fn retention_nanos(&self) -> i64 {
        i64::try_from(self.retention.as_nanos()).unwrap_or(i64::MAX)
    }
}

/// A record to append.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    /// The earliest time in the record.
    pub first: i64,
    /// The latest time in the record.
    pub last: i64,
    /// What a scan can read without the body. At most [`MAX_META`] bytes.
    pub meta: &'a [u8],
    /// At most [`MAX_BODY`] bytes.
    pub body: &'a [u8],
}

/// How fast records arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// Bodies are compressed if [`Options::compress`] is set.
    Normal,
    /// Small bodies are not compressed, which would take most of the time and only halve them.
    Flood,
}

/// A summary of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    /// Levels separated by `/`.
    pub name: String,
    /// Its size on disk.
    pub bytes: u64,
    /// The earliest time in its records.
    pub first: i64,
    /// The latest time in its records.
    pub last: i64,
}

/// Why a record was not written or read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Writing would bring the disk close to the kubelet's eviction threshold.
    #[error("the disk is nearly full (less than {} free)", util::size::display(*reserve))]
    LowSpace {
        /// The free bytes that history leaves.
        reserve: u64,
    },
    /// The same, for inodes.
    #[error("the disk is nearly out of inodes")]
    LowInodes,
    /// A length exceeds [`MAX_NAME`], [`MAX_META`], [`MAX_BODY`] or the size cap.
    #[error("a record is too large")]
    TooLarge,
    /// The file system refused a write.
    #[error("{0}")]
    Write(io::Error),
    /// The record has expired, or the size cap removed it.
    #[error("the record has been removed")]
    Removed,
    /// The record is unreadable. The text names the file.
    #[error("{0}")]
    Damaged(String),
}

/// Consecutive records as they are stored, and the times that they span.
struct Encoded {
    bytes: Vec<u8>,
    first: i64,
    last: i64,
}

/// Whether the process or the machine lacked descriptors or memory, which says nothing about the file.
pub fn is_shortage(error: &io::Error) -> bool {
    use nix::errno::Errno;
    matches!(error.raw_os_error().map(Errno::from_raw), Some(Errno::EMFILE | Errno::ENFILE | Errno::ENOMEM))
}

/// A directory of history. Only one `Archive` may use a directory at a time.
pub struct Archive {
    dir: PathBuf,
    options: Options,
    index: Mutex<Index>,
    /// Whether the index has the files of earlier processes. Until then, a new file could replace one of them.
    is_indexed: AtomicBool,
    problems: Arc<Problems>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    First,
    Last,
}

impl Archive {
    /// Opens the archive in `dir`, which the first append creates. What is unreadable shows in [`Archive::problems`].
    pub fn open(dir: &Path, options: Options) -> Arc<Self> {
        let archive = Self {
            dir: dir.to_owned(),
            options,
            index: Mutex::default(),
            is_indexed: AtomicBool::new(false),
            problems: Problems::register(dir, options.min_free),
        };
        // The next append or view tries again, and reports an error that lasts.
        if let Err(error) = archive.build_index() {
            archive.problems.set_read_error(Some(format!("cannot read history: {error}")));
        }
        Arc::new(archive)
    }

    /// Indexes the directory, unless that has been done. After an error, the index is still empty.
    fn build_index(&self) -> io::Result<()> {
        let mut index = self.index.lock();
        if self.is_indexed.load(Ordering::Relaxed) {
            return Ok(());
        }
        let files = util::fs::list(&self.dir)?;
        let mut ids: Vec<u64> = files.iter().filter_map(|file| segment_id(file.name.to_str()?)).collect();
        ids.sort_unstable();
        self.problems.set_read_error(None);
        // Only a crash leaves this file.
        let _ = fs::remove_file(self.dir.join(pack::TEMPORARY));
        let mut segments = Vec::new();
        for id in ids {
            let written = File::open(self.path(id)).and_then(|file| tail::nonzero_length(&file));
            if written.is_ok_and(|length| length == 0) && self.remove_files(id).is_ok() {
                continue;
            }
            // One failed read must not hide a file's records until the next start.
            segments.push(match self.recover(id, Attempt::First).or_else(|_| self.recover(id, Attempt::Last)) {
                Ok(found) => found,
                Err(error) if is_shortage(&error) => return Err(error),
                Err(error) => self.unreadable(id, &error),
            });
        }
        for (partition, segment) in segments {
            index.put(&partition, segment);
        }
        self.is_indexed.store(true, Ordering::Relaxed);
        self.enforce_cap(&mut index);
        Ok(())
    }

    /// Appends a record to a partition, and removes the oldest segments of the largest partitions to stay under the
    /// size cap. `/` separates the levels of a name, and sizes are compared level by level. A name has no NUL byte.
    ///
    /// # Errors
    /// The record was not written. The cause shows in [`Archive::problems`].
    pub fn append(&self, partition: &str, record: Record<'_>) -> Result<(), Error> {
        self.append_all(partition, &[record], Pace::Normal)
    }

    /// As [`Archive::append`], with few system calls for all records together.
    ///
    /// # Errors
    /// Some or all records were not written. The cause shows in [`Archive::problems`].
    pub fn append_all(&self, partition: &str, records: &[Record<'_>], pace: Pace) -> Result<(), Error> {
        let result = self.try_append(partition, records, pace);
        self.problems.set_write_error(result.as_ref().err());
        result
    }

    /// Returns and forgets what the caps have removed: the names of partitions, each with the latest time that it
    /// lost. Of more than 1024 partitions between two calls, the rest are reported under an empty name.
    pub fn take_evicted(&self) -> BTreeMap<String, i64> {
        std::mem::take(&mut self.index.lock().evicted)
    }

    /// [`View::partitions`] of all time.
    pub fn partitions(&self, prefix: &str) -> Vec<Partition> {
        self.view(prefix, i64::MIN..=i64::MAX).partitions(prefix)
    }

    /// [`View::scan`] for a reader of one partition.
    pub fn scan(&self, partition: &str, range: RangeInclusive<i64>, visit: &mut Visitor<'_>) -> Vec<String> {
        let view = self.view(partition, range.clone());
        let mut warnings = view.scan(partition, range, visit);
        warnings.extend(view.warnings);
        warnings
    }

    /// Replaces the content of `body` with the body at `position`.
    ///
    /// # Errors
    /// [`Error::Removed`] or [`Error::Damaged`].
    pub fn load(&self, position: Position, body: &mut Vec<u8>) -> Result<(), Error> {
        let mut path = self.path(position.segment);
        let result = self.open_segment(position.segment, None).and_then(|(mut file, place)| {
            let mut offset = position.offset;
            if let Some(place) = place {
                (path, offset) = (self.path(place.pack), offset.saturating_add(place.offset));
            }
            file.seek(SeekFrom::Start(offset))?;
            position.body.read(&mut file, body)
        });
        result.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Error::Removed,
            _ => Error::Damaged(self.problems.failed_read(&path, &error)),
        })
    }

    /// Removes the segments whose records are all older than the retention. A segment spans up to a seventh of the
    /// retention, so a record can stay that much longer. A pack stays until all its segments have expired.
    pub fn expire(&self, now: i64) {
        // Appends and views report the error.
        let _ = self.build_index();
        let oldest = now.saturating_sub(self.options.retention_nanos());
        let mut index = self.index.lock();
        index.expired_before = Some(oldest);
        self.delete(&mut index, &|_, segment| segment.last < oldest);
    }

    /// The size of all files on disk.
    pub fn bytes(&self) -> u64 {
        self.index.lock().bytes
    }

    /// Whether the disk is nearly full, and the last hour's failed append and damage.
    pub fn problems(&self) -> Vec<String> {
        self.problems.list()
    }

    /// Reports history that was lost before it reached the archive. It shows in [`Archive::problems`] like damage.
    pub fn report_loss(&self, message: String) {
        self.problems.lost(message);
    }

    fn path(&self, id: u64) -> PathBuf {
        self.dir.join(format!("{id:012}.seg"))
    }

    /// Reads a file's header. If the file is not sealed, its unwritten tail is dropped, and its records give the time
    /// range. Only the last attempt takes a failed read of the records for damage.
    fn recover(&self, id: u64, attempt: Attempt) -> io::Result<(String, Segment)> {
        let path = self.path(id);
        let mut file = File::open(&path)?;
        let length = file.metadata()?.len();
        let SegmentHeader { mut partition, first, last, length: sealed } = SegmentHeader::read(&mut file)?;
        if partition == UNREADABLE {
            partition = index::pack_partition(&pack::read_group(&mut file)?);
        }
        let mut segment = Segment { id, first, last, length: length.max(sealed), is_open: false };
        let mut damage = (length < sealed).then(|| io::ErrorKind::UnexpectedEof.into());
        if sealed == 0 {
            if let Ok(Some(end)) = tail::unwritten(&file, SegmentHeader::size(&partition)) {
                // If this fails, the length differs from the index, and the next append starts a new file.
                let _ = File::options().write(true).open(&path).and_then(|file| file.set_len(end));
                segment.length = end;
            }
            let mut reader = SegmentReader::new(file, SegmentHeader::size(&partition));
            let _ = reader.visit(id, segment.length, &mut |entry| {
                (segment.first, segment.last) = (segment.first.min(entry.first), segment.last.max(entry.last));
                ControlFlow::Continue(())
            });
            damage = reader.damage;
            if let Some(error) = damage.take_if(|error| attempt == Attempt::First && error.raw_os_error().is_some()) {
                return Err(error);
            }
            segment.is_open = damage.is_none();
        }
        if let Some(error) = damage {
            self.problems.damaged(&path, &error);
        }
        Ok((partition, segment))
    }

    fn unreadable(&self, id: u64, error: &io::Error) -> (String, Segment) {
        let path = self.path(id);
        self.problems.damaged(&path, error);
        let (length, modified) = fs::metadata(&path).map_or((0, 0), |file| (file.len(), file.mtime()));
        let time = modified.saturating_mul(1_000_000_000);
        (UNREADABLE.to_owned(), Segment { id, first: time, last: time, length, is_open: false })
    }

    fn try_append(&self, partition: &str, records: &[Record<'_>], pace: Pace) -> Result<(), Error> {
        if index::is_internal(partition) {
            return Err(Error::Write(io::Error::new(io::ErrorKind::InvalidInput, "a name contains a NUL byte")));
        }
        let (mut pending, mut outcome): (Option<Encoded>, _) = (None, Ok(()));
        for record in records {
            if partition.len() > MAX_NAME || record.meta.len() > MAX_META || record.body.len() > MAX_BODY {
                outcome = Err(Error::TooLarge);
                continue;
            }
            let compress = self.options.compress && (pace == Pace::Normal || record.body.len() > SMALL_BODY);
            let (bytes, first, last) = (format::encode_record(record, compress), record.first, record.last);
            if bytes.len() as u64 > self.options.max_bytes {
                outcome = Err(Error::TooLarge);
                continue;
            }
            // A segment may exceed its length by one write.
            let is_full = |run: &mut Encoded| (run.bytes.len() + bytes.len()) as u64 > self.options.segment_bytes() / 4;
            if let Some(run) = pending.take_if(is_full) {
                self.write(partition, &run)?;
            }
            match &mut pending {
                Some(run) => {
                    run.bytes.extend_from_slice(&bytes);
                    (run.first, run.last) = (run.first.min(first), run.last.max(last));
                }
                None => pending = Some(Encoded { bytes, first, last }),
            }
        }
        pending.map_or(Ok(()), |run| self.write(partition, &run)).and(outcome)
    }

    fn write(&self, partition: &str, record: &Encoded) -> Result<(), Error> {
        if !util::fs::is_dir(&self.dir).map_err(Error::Write)? {
            util::fs::create_dir_all_with_mode(&self.dir, 0o700).map_err(Error::Write)?;
        }
        self.build_index().map_err(Error::Write)?;
        space::check(&self.dir, self.options.min_free)?;

        let mut index = self.index.lock();
        let (file, mut segment) = match self.reopen(&mut index, partition, record) {
            Some(open) => open,
            None => {
                self.make_room(&mut index).map_err(Error::Write)?;
                self.create(&mut index, partition, record).map_err(Error::Write)?
            }
        };
        if let Err(error) = file.write_all_at(&record.bytes, segment.length) {
            // If this fails too, the length differs from the index, and the next append starts a new file.
            let _ = file.set_len(segment.length);
            return Err(Error::Write(error));
        }
        segment.length += record.bytes.len() as u64;
        (segment.first, segment.last) = (segment.first.min(record.first), segment.last.max(record.last));
        index.put(partition, segment);
        self.enforce_cap(&mut index);
        Ok(())
    }

    /// Opens the partition's newest segment if it can take the record, and seals it otherwise.
    fn reopen(&self, index: &mut Index, partition: &str, record: &Encoded) -> Option<(File, Segment)> {
        let segment = *index.partitions.get(partition)?.last().filter(|segment| segment.is_open)?;
        let span = record.last.max(segment.last).saturating_sub(record.first.min(segment.first));
        if segment.length < self.options.segment_bytes() && span <= self.options.retention_nanos() / 7 {
            let path = self.path(segment.id);
            match File::options().write(true).open(&path).and_then(|file| Ok((file.metadata()?.len(), file))) {
                Ok((length, file)) if length == segment.length => return Some((file, segment)),
                Ok(_) => _ = self.problems.damaged(&path, &io::Error::other("its length has changed")),
                Err(_) => {}
            }
        }
        self.seal(index, partition, segment.id);
        None
    }

    /// Ends appends to a segment, if it is the partition's open one, and completes its header.
    fn seal(&self, index: &mut Index, partition: &str, id: u64) {
        let newest = index.partitions.get_mut(partition).and_then(|segments| segments.last_mut());
        let Some(segment) = newest.filter(|segment| segment.id == id && segment.is_open) else { return };
        segment.is_open = false;
        let Segment { first, last, length, .. } = *segment;
        let header = SegmentHeader { partition: partition.to_owned(), first, last, length }.encode();
        // An unsealed file is still valid, and only slower to open.
        let _ = File::options().write(true).open(self.path(id)).and_then(|file| {
            // The records go first, so that a sealed file that lacks some is always damaged.
            file.sync_data()?;
            file.write_all_at(&header, 0)
        });
    }

    fn create(&self, index: &mut Index, partition: &str, record: &Encoded) -> io::Result<(File, Segment)> {
        let (id, first, last) = (index.next_id, record.first, record.last);
        index.next_id = id.saturating_add(1);
        let header = SegmentHeader { partition: partition.to_owned(), first, last, length: 0 }.encode();
        let path = self.path(id);
        let file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        file.write_all_at(&header, 0).inspect_err(|_| drop(fs::remove_file(&path)))?;
        let segment = Segment { id, first, last, length: header.len() as u64, is_open: true };
        index.put(partition, segment);
        Ok((file, segment))
    }

    fn remove_files(&self, id: u64) -> io::Result<()> {
        // Most segments have no marker.
        let _ = fs::remove_file(problems::damage_marker(&self.path(id)));
        fs::remove_file(self.path(id))
    }

    fn enforce_cap(&self, index: &mut Index) {
        while index.bytes > self.options.max_bytes {
            let Some(ids) = index.victims(self.options.segment_bytes()) else { return };
            self.evict(index, &ids);
        }
    }

    fn evict(&self, index: &mut Index, ids: &BTreeSet<u64>) {
        index.note_evictions(ids);
        let packs: Vec<Segment> = index.packs().map(|(_, pack)| *pack).filter(|pack| ids.contains(&pack.id)).collect();
        for pack in packs {
            let evicted = &mut index.evicted;
            if self.members(pack.id, &mut |name, segment, _| index::note_eviction(evicted, name, segment.last)).is_err()
            {
                index::note_eviction(evicted, "", pack.last);
            }
        }
        self.delete(index, &|_, segment| ids.contains(&segment.id));
    }

    fn delete(&self, index: &mut Index, matches: &dyn Fn(&str, &Segment) -> bool) {
        for id in index.take(matches) {
            match self.remove_files(id) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    self.problems.set_write_error(Some(&Error::Write(error)));
                }
                _ => {}
            }
        }
    }
}

fn segment_id(file_name: &str) -> Option<u64> {
    file_name.strip_suffix(".seg").filter(|digits| digits.len() == 12)?.parse().ok()
}
