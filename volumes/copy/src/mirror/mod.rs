//! A copy of another node's volumes that is always of one instant, also after a power cut during an update.
//!
//! | In its directory | Content |
//! |---|---|
//! | `files/N` | The content of a regular file, or a chunk of the [list of names](crate::tree) |
//! | `head` | The time and the [`Index`] of the last commit |
//! | `log` | The changes to that commit's files. New files are written directly, because no commit has them yet |
//! | `next` | Replaces `head` once the log has been applied. Writing it commits the update |
//! | `names` | The paths of the files, until the first commit |

mod files;
mod names;
mod space;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashSet};
use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Seek as _, SeekFrom, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail, ensure};
use util::file::{Durability, Replace, Temporary, sync_parent};
use volume_archive::{BUFFER, Entry, Sink as _, Unpacker};

use self::files::Files;
use crate::basis;
use crate::blocks::{Content, Hasher};
use crate::tree::{self, Index};
use crate::wire::{Decoder, Encoder, MAX_PAYLOAD, Record, read_each};

/// A log grows while updates fail. It is dropped, with an error, when it holds this much of such updates.
const MAX_FAILED_LOG: u64 = 1 << 30;

/// A mirror's last commit.
#[derive(Clone, Debug)]
pub struct Head {
    /// Its instant, by this machine's clock.
    pub time: SystemTime,
    index: Index,
}

impl Head {
    /// Reads the last commit of the mirror in `dir`, also while that is being updated. `None` if it has none.
    pub fn read(dir: &Path) -> Result<Option<Self>> {
        for path in ["next", "head"].map(|name| dir.join(name)) {
            let bytes = match fs::read(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                read => read.with_context(|| format!("read {}", path.display()))?,
            };
            let mut fields = Decoder(&bytes);
            let mut decode = || {
                let time = UNIX_EPOCH + Duration::from_millis(fields.number()?);
                anyhow::Ok(Self { time, index: Index::decode(fields.bytes()?)? })
            };
            return decode().map(Some).with_context(|| format!("read {}", path.display()));
        }
        Ok(None)
    }

    pub fn volumes(&self) -> &[String] {
        &self.index.volumes
    }
}

/// What a mirror's stream has led to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Update {
    /// The mirror is on the disk as the volumes were at this time.
    Whole(SystemTime),
    /// All that has arrived is on the disk, and little is left to send.
    CaughtUp,
    /// Why the mirror stays as it was.
    Failed(String),
}

/// An open mirror. A directory must have only one at a time. After an error it must be opened again.
pub struct Mirror {
    dir: PathBuf,
    files: Files,
    head: Option<Head>,
    /// The files of an interrupted first copy, with their paths.
    resumed: BTreeMap<u64, PathBuf>,
    log: Option<BufWriter<File>>,
    /// A size that the file system is known to allow for a file.
    allowed_size: u64,
}

impl Mirror {
    /// Creates the mirror in `dir`, or completes or undoes its interrupted update. An interrupted first copy keeps its
    /// files for the next feed.
    pub fn open(dir: &Path) -> Result<Self> {
        let (files, head) = (dir.join("files"), Head::read(dir)?);
        let mut mirror = Self {
            dir: dir.to_owned(),
            files: Files::new(files.clone()),
            head,
            resumed: BTreeMap::new(),
            log: None,
            allowed_size: 0,
        };
        let mut recover = || {
            if !util::fs::exists(&files)? {
                util::fs::create_dir_all_with_mode(&files, 0o700)?;
                files.ancestors().take(3).try_for_each(sync_parent)?;
            }
            if util::fs::exists(dir.join("next"))? {
                // The commit may have failed at this sync.
                sync_parent(&dir.join("next"))?;
                mirror.apply_log()?;
            }
            space::discard(&dir.join("log"), &mirror.files)?;
            match mirror.head {
                Some(_) => util::fs::remove_file(dir.join("names"))?,
                None => mirror.resumed = names::recover(&dir.join("names"), &mirror.files)?,
            }
            let last_file = mirror.last_file();
            for file in mirror.files.list()? {
                let file = file?;
                if file > last_file && !mirror.resumed.contains_key(&file) {
                    mirror.files.apply(Record::Remove { file })?;
                }
            }
            anyhow::Ok(())
        };
        recover().with_context(|| format!("open the copy in {}", dir.display()))?;
        Ok(mirror)
    }

    pub fn head(&self) -> Option<&Head> {
        self.head.as_ref()
    }

    fn last_file(&self) -> u64 {
        self.head.as_ref().map_or(0, |head| head.index.last_file)
    }

    /// Reads a feed's greeting, and writes the hashes of what the mirror has. `check` cancels it by failing.
    pub fn greet(
        &self,
        input: &mut dyn Read,
        out: &mut dyn Write,
        check: &(dyn Fn() -> Result<()> + Sync),
    ) -> Result<()> {
        let hasher = Hasher::from_hello(Record::read(input, &mut Vec::new())?)?;
        let first = Index { last_file: self.resumed.keys().next_back().copied().unwrap_or(0), ..Index::default() };
        basis::write_index(self.head.as_ref().map_or(&first, |head| &head.index), out)?;
        let mut seen = HashSet::new();
        let mut offer = |name: &Path, file: Option<u64>| {
            let Some(number) = file.filter(|number| seen.insert(*number)) else { return Ok(()) };
            let path = self.files.path(number);
            let file = File::open(&path).with_context(|| format!("open {}", path.display()))?;
            // An update would change the files of a volume that was built from the mirror.
            ensure!(file.metadata()?.nlink() == 1, "the copy is taking the place of its volume");
            Ok(basis::write_file(name, &Content::of(number, &file, &hasher, check)?, out)?)
        };
        self.resumed.iter().try_for_each(|(file, name)| offer(name, Some(*file)))?;
        self.visit(&mut |entry, file| offer(&entry.path, file))
    }

    /// Applies the stream up to its next [`Update`]. `None` at its end.
    pub fn receive(&mut self, input: &mut dyn Read) -> Result<Option<Update>> {
        let mut buffer = Vec::new();
        let instant = |age: u64| SystemTime::now().checked_sub(Duration::from_millis(age)).unwrap_or(UNIX_EPOCH);
        while let Some(record) = Record::read(input, &mut buffer)? {
            let applied = match record {
                Record::Resize { file, .. } | Record::Write { file, .. } | Record::Remove { file } => {
                    self.change(file, record).map(|()| None)
                }
                Record::Commit { age, index } => {
                    let time = instant(age);
                    self.commit(Head { time, index: Index::decode(index)? }).map(|()| Some(Update::Whole(time)))
                }
                Record::Name { .. } if self.head.is_some() => Ok(None),
                Record::Name { .. } => names::append(&self.dir.join("names"), record).map(|()| None),
                Record::Unchanged { age } => Ok(Some(Update::Whole(instant(age)))),
                Record::CaughtUp => self.sync().map(|()| Some(Update::CaughtUp)),
                Record::Failed { why } => {
                    let why = String::from_utf8_lossy(why).into_owned();
                    ensure!(fs::metadata(self.dir.join("log")).map_or(0, |log| log.len()) < MAX_FAILED_LOG, why);
                    Ok(Some(Update::Failed(why)))
                }
                Record::Hello { .. } => bail!("the stream has started twice"),
            };
            if let Some(update) = applied.with_context(|| format!("write the copy in {}", self.dir.display()))? {
                return Ok(Some(update));
            }
        }
        Ok(None)
    }

    fn change(&mut self, file: u64, change: Record<'_>) -> Result<()> {
        if file > self.last_file() {
            return Ok(self.files.apply(change)?);
        }
        let log = match self.log.take() {
            Some(log) => log,
            None => BufWriter::with_capacity(BUFFER, File::create(self.dir.join("log"))?),
        };
        let log = self.log.insert(log);
        let size = match change {
            Record::Resize { size, .. } => size,
            Record::Write { offset, bytes, .. } => offset.saturating_add(bytes.len() as u64),
            _ => 0,
        };
        // A committed log must be applicable. A seek beyond the file system's largest file fails, and writes nothing.
        if size > self.allowed_size {
            log.get_mut().seek(SeekFrom::Start(size)).with_context(|| format!("make a file of {size} bytes"))?;
            log.get_mut().seek(SeekFrom::End(0))?;
            self.allowed_size = size;
        }
        Ok(change.write(log)?)
    }

    fn sync(&mut self) -> Result<()> {
        self.files.sync()?;
        if let Some(log) = &mut self.log {
            log.flush()?;
            log.get_ref().sync_data()?;
        }
        // A log that was created or removed must be on the disk before `next` is.
        Ok(File::open(&self.dir)?.sync_all()?)
    }

    fn commit(&mut self, head: Head) -> Result<()> {
        self.write_next(head)?;
        self.apply_log()
    }

    fn write_next(&mut self, head: Head) -> Result<()> {
        self.sync()?;
        let log = self.dir.join("log");
        if self.log.take().is_some() {
            // The reservation may have filled the disk, which other apps need before the mirror is opened again.
            let reserved = space::reserve(&log, &self.files).inspect_err(|_| drop(space::discard(&log, &self.files)));
            reserved.context("reserve space for the update")?;
        }
        let (mut bytes, time) = (Encoder::default(), head.time.duration_since(UNIX_EPOCH).unwrap_or_default());
        bytes.number(time.as_millis().try_into()?).bytes(&head.index.encode());
        let replace = Replace::private(Temporary::Reused(self.dir.join("next-new")), Durability::FileAndDirectory);
        replace.write(&self.dir.join("next"), &bytes.0)?;
        (self.head, self.resumed) = (Some(head), BTreeMap::new());
        Ok(util::fs::remove_file(self.dir.join("names"))?)
    }

    fn apply_log(&mut self) -> Result<()> {
        let [log, next, head] = ["log", "next", "head"].map(|name| self.dir.join(name));
        if log.try_exists()? {
            read_each(&log, |change| Ok(self.files.apply(change)?))?;
            self.files.sync()?;
            fs::remove_file(&log)?;
        }
        // With `next` still on the disk, the log of the following update would pass for a committed one.
        Ok(fs::rename(next, &head).and_then(|()| sync_parent(&head))?)
    }

    fn visit(&self, visit: &mut dyn FnMut(&Entry, Option<u64>) -> Result<()>) -> Result<()> {
        let (mut reader, mut bytes) = (tree::Reader::default(), Vec::new());
        for path in self.head.iter().flat_map(|head| &head.index.chunks).map(|chunk| self.files.path(*chunk)) {
            bytes.clear();
            let read = File::open(&path).and_then(|file| file.take(MAX_PAYLOAD as u64).read_to_end(&mut bytes));
            read.with_context(|| format!("read {}", path.display()))?;
            reader.decode(&bytes, visit)?;
        }
        Ok(())
    }

    /// Creates a volume of the last commit in the empty directory `parent`, and syncs it. No data is copied: its files
    /// are hard links to the mirror's. Returns how many extended attributes the file system did not take.
    pub fn build(&self, volume: &str, parent: &Path) -> Result<usize> {
        let mut unpacker = Unpacker::new(parent)?;
        self.visit(&mut |entry, file| {
            let added = match file {
                _ if entry.volume() != volume => Ok(()),
                Some(file) => unpacker.link(entry, &self.files.path(file)),
                None => unpacker.add(entry, &mut io::empty()),
            };
            added.with_context(|| format!("create {:?}", entry.path.to_string_lossy()))
        })?;
        ensure!(util::fs::exists(parent.join(volume))?, "there is no whole copy of volume {volume}");
        unpacker.finish().context("write the copy to the disk")
    }
}
