//! Keeps a replica of volumes up to date in rounds. A round walks all files, and sends only the blocks that changed.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use volume_archive::source::{self, unless_gone};
use volume_archive::{Attributes, Kind, Packed};

use crate::blocks::{self, Change, Content, Hasher, Queue, Replica};
use crate::direct::DirectFiles;
use crate::stamps::{self, SETTLE_TIME, Stamp, Tracking};
use crate::tree::Cursor;
use crate::walk::{Found, Step, walk};
use crate::{Failure, Pause, Survey, priority};

/// The limit for the list of files and the hashes. It is enough for about a million files.
pub(crate) const MAX_MEMORY: usize = 512 << 20;
/// How many changed files are open at once.
const BATCH_FILES: usize = 128;
/// How many bytes of changes wait in memory, while the Pods run and while they are paused.
const RUNNING_QUEUE: usize = 0;
const PAUSED_QUEUE: usize = 64 << 20;
const MAX_THREADS: usize = 8;

/// Device and inode.
pub(crate) type Key = (u64, u64);

/// One name of a file. Each directory comes before its content.
pub(crate) struct Name {
    pub depth: usize,
    pub name: Box<OsStr>,
    pub key: Key,
}

/// What is known of a file, under whatever names.
pub(crate) struct Inode {
    pub stamp: Stamp,
    /// Whether the same stamp proves that nothing has changed.
    is_trusted: bool,
    /// The last round that found it.
    round: u64,
    pub attributes: Attributes,
    /// What its copy lacks.
    pub losses: Packed,
    pub body: Body,
}

pub(crate) enum Body {
    /// Not a regular file. `None` if copies leave it out.
    Other(Option<Kind>),
    /// A file that has been idle for long. It is not in the replica, and must not change until it has been read.
    InPlace,
    Replicated(Content),
}

/// What a round found.
#[derive(Clone, Copy, Debug, Default)]
pub struct Round {
    /// Whether no file has changed since the round before. The replica is then of one instant, without a pause.
    pub is_quiet: bool,
    /// The content that was sent.
    pub bytes: u64,
}

/// The state of a replica's source. After an error other than a [`Failure`] of the pause, it must not be used again.
pub struct Tracker {
    pub(crate) names: Vec<Name>,
    pub(crate) inodes: HashMap<Key, Inode>,
    pub(crate) hasher: Hasher,
    /// The files that the replica had from the start, by their path, until a round has looked for all of them.
    pub(crate) seeds: HashMap<PathBuf, Content>,
    /// Whether the replica gets a [`Change::Name`] for each new file.
    pub(crate) sends_names: bool,
    /// Set by each round that is not quiet.
    pub(crate) has_changed: bool,
    /// Files with an earlier ctime stay in place.
    cutoff: i128,
    rounds: u64,
    pub(crate) next_file: u64,
}

impl Tracker {
    /// Starts with an empty replica, which gets only the files with a ctime from `cutoff` on.
    pub fn new(survey: &Survey, cutoff: i128) -> Result<Self> {
        let hasher = Hasher::new(survey.bytes.all)?;
        let (names, inodes, seeds) = (Vec::new(), HashMap::new(), HashMap::new());
        Ok(Self {
            names,
            inodes,
            hasher,
            seeds,
            sends_names: false,
            has_changed: false,
            cutoff,
            rounds: 0,
            next_file: 0,
        })
    }

    /// Whether a round has run.
    pub(crate) fn has_started(&self) -> bool {
        self.rounds > 0
    }

    /// A round on one thread, while the Pods run. `check` cancels it by failing.
    pub fn catch_up(
        &mut self,
        survey: &Survey,
        replica: &mut dyn Replica,
        check: &(dyn Fn() -> Result<()> + Sync),
    ) -> Result<Round> {
        let mut queue = Queue::new(replica, RUNNING_QUEUE);
        let is_quiet = self.round(survey, &mut queue, None, check)?;
        Ok(Round { is_quiet, bytes: queue.total })
    }

    /// A round on all cores, which ends the pause before it updates the replica. The replica is then of one
    /// instant. `on_resume` gets the length of the pause.
    pub fn finish(
        &mut self,
        survey: &Survey,
        replica: &mut dyn Replica,
        pause: Box<dyn Pause + '_>,
        on_resume: &mut dyn FnMut(Duration),
    ) -> Result<()> {
        let (started, limit, mut queue) = (pause.started(), pause.limit(), Queue::new(replica, PAUSED_QUEUE));
        let frozen = Instant::now();
        let check = || {
            priority::limit(frozen);
            ensure!(started.elapsed() < limit, Failure::SlowRead(limit));
            Ok(())
        };
        let round = self.round(survey, &mut queue, Some(stamps::await_next_tick()), &check);
        let resumed = pause.resume();
        on_resume(started.elapsed());
        priority::lower();
        queue.flush()?;
        round.and(resumed)
    }

    /// Returns whether it was quiet. `paused_at` is the wall clock's time when the Pods had stopped.
    fn round(
        &mut self,
        survey: &Survey,
        queue: &mut Queue<'_>,
        paused_at: Option<i128>,
        check: &(dyn Fn() -> Result<()> + Sync),
    ) -> Result<bool> {
        self.rounds += 1;
        self.names.clear();
        let (batch, buffer, cursor) = (Vec::new(), Vec::new(), Cursor::default());
        let (tracker, direct, memory, is_quiet) = (&mut *self, None, 0, true);
        let mut pass =
            Pass { tracker, survey, direct, queue, paused_at, check, batch, buffer, cursor, memory, is_quiet };
        let walked = survey.volumes.iter().try_for_each(|it| walk(&it.root.dir, &it.name, &mut |it| pass.visit(it)));
        let done = walked.and_then(|()| pass.compare());
        let is_quiet = pass.is_quiet;
        pass.put_back(false);
        self.has_changed |= !is_quiet;
        done?;
        for content in std::mem::take(&mut self.seeds).into_values() {
            queue.push(Change::Remove { file: content.file })?;
        }
        let round = self.rounds;
        for (_, inode) in self.inodes.extract_if(|_, inode| inode.round != round) {
            if let Body::Replicated(content) = inode.body {
                queue.push(Change::Remove { file: content.file })?;
            }
        }
        Ok(is_quiet)
    }
}

/// A file that waits to be compared with the replica. Its inode has an empty [`Content`] meanwhile.
struct Changed {
    key: Key,
    file: File,
    stamp: Stamp,
    content: Content,
    is_armed: bool,
}

/// A round in progress.
struct Pass<'a, 'q> {
    tracker: &'a mut Tracker,
    survey: &'a Survey,
    /// `None` until a file needs it.
    direct: Option<DirectFiles>,
    queue: &'a mut Queue<'q>,
    paused_at: Option<i128>,
    check: &'a (dyn Fn() -> Result<()> + Sync),
    batch: Vec<Changed>,
    buffer: Vec<u8>,
    /// It moves only while there are seeds, or names are sent.
    cursor: Cursor,
    /// What the files that were visited so far take in the tracker.
    memory: usize,
    is_quiet: bool,
}

impl Pass<'_, '_> {
    fn visit(&mut self, found: &Found<'_>) -> Result<()> {
        (self.check)()?;
        let stamp = Stamp::of(found.metadata);
        let key = (stamp.device, stamp.inode);
        if let Some(paused_at) = self.paused_at.filter(|paused_at| stamp.changed > *paused_at) {
            // A ctime that is still in the future is from before the clock was set back.
            ensure!(stamp.changed > stamps::now().max(paused_at) + stamps::nanos(SETTLE_TIME), Failure::OtherWriter);
        }
        if found.step != Step::Leave {
            self.tracker.names.push(Name { depth: found.depth, name: found.name.into(), key });
            self.memory += size_of::<Name>() + found.name.len();
            if self.tracker.sends_names || !self.tracker.seeds.is_empty() {
                self.cursor.enter(found.depth, found.name);
            }
        }
        // A directory's stamp must be from after its listing.
        if found.step == Step::Enter {
            return Ok(());
        }
        let round = self.tracker.rounds;
        match self.tracker.inodes.get_mut(&key) {
            // Another name of a file that this round has seen.
            Some(known) if known.round == round => self.is_quiet &= known.stamp == stamp,
            Some(known) if known.is_trusted && known.stamp == stamp => {
                known.round = round;
                self.memory += known.memory();
            }
            _ => self.update(found, key, stamp).with_context(|| format!("read {:?}", found.name.to_string_lossy()))?,
        }
        ensure!(self.memory <= MAX_MEMORY, Failure::TooLarge);
        if self.batch.len() >= BATCH_FILES { self.compare() } else { Ok(()) }
    }

    /// Records a file that is new, or may have changed.
    fn update(&mut self, found: &Found<'_>, key: Key, stamp: Stamp) -> Result<()> {
        self.is_quiet = false;
        let (path, metadata, mut losses) = (found.path(), found.metadata, Packed::default());
        let is_settled = self.paused_at.is_none() && stamps::is_settled(stamp.changed, stamps::now());
        let attributes = source::all_attributes(&path, metadata, &mut self.buffer, &mut losses)?;
        let (mut file, mut kind) = (None, Some(Kind::Directory));
        if metadata.is_file() {
            let Some(opened) = found.open()? else { return self.vanished() };
            file = Some(opened);
        } else if !metadata.is_dir() {
            let special = unless_gone(source::special_kind(&path, metadata, &mut losses))?;
            let Some(special) = special else { return self.vanished() };
            kind = special;
        }
        let earlier = self.tracker.inodes.remove(&key).and_then(|inode| match inode.body {
            Body::Replicated(content) => Some(content),
            Body::Other(_) | Body::InPlace => None,
        });
        let (round, body) = (self.tracker.rounds, Body::Other(kind));
        let mut inode = Inode { stamp, is_trusted: is_settled, round, attributes, losses, body };
        if let Some(file) = file {
            let is_armed = is_settled && found.tracking != Tracking::None;
            if is_armed {
                stamps::arm(&file, found.tracking)?;
            }
            if is_armed && earlier.is_none() && stamp.changed < self.tracker.cutoff {
                inode.body = Body::InPlace;
            } else {
                (inode.body, inode.is_trusted) = (Body::Replicated(Content::default()), false);
                let is_armed = is_armed && self.drain(stamp, &file, found.dir);
                let content = self.resize(earlier, &file, found)?;
                self.batch.push(Changed { key, file, stamp, content, is_armed });
            }
        } else if let Some(content) = earlier {
            // The inode's number was reused.
            self.queue.push(Change::Remove { file: content.file })?;
        }
        self.memory += inode.memory();
        self.tracker.inodes.insert(key, inode);
        Ok(())
    }

    /// Waits for the writes that led to `stamp`. Returns false if one may still be in flight.
    fn drain(&mut self, stamp: Stamp, file: &File, dir: &File) -> bool {
        let direct = self.direct.get_or_insert_with(|| DirectFiles::scan(self.survey));
        // On XFS only a read waits for a buffered write, which may fill a hole that the round would otherwise skip.
        file.read_at(&mut [0], 0).is_ok() && direct.drain(stamp, file, dir)
    }

    fn resize(&mut self, earlier: Option<Content>, file: &File, found: &Found<'_>) -> Result<Content> {
        let known = earlier.or_else(|| self.tracker.seeds.remove(&self.cursor.path));
        self.tracker.next_file += u64::from(known.is_none());
        if known.is_none() && self.tracker.sends_names {
            let path = self.cursor.path.as_os_str().as_encoded_bytes().to_vec();
            self.queue.push(Change::Name { file: self.tracker.next_file, path })?;
        }
        let mut content = known.unwrap_or_else(|| Content::new(self.tracker.next_file));
        let (data, room) = (source::find_data(file, found.metadata)?, MAX_MEMORY.saturating_sub(self.memory));
        self.queue.push(content.resize(&data, &self.tracker.hasher, room).ok_or(Failure::TooLarge)?)?;
        self.memory += content.memory();
        Ok(content)
    }

    /// The name that was just added no longer leads to its file.
    fn vanished(&mut self) -> Result<()> {
        ensure!(self.paused_at.is_none(), Failure::OtherWriter);
        self.tracker.names.pop();
        Ok(())
    }

    fn compare(&mut self) -> Result<()> {
        let cores = || std::thread::available_parallelism().map_or(1, |cores| cores.get().min(MAX_THREADS));
        let threads = if self.paused_at.is_some() && !self.batch.is_empty() { cores() } else { 1 };
        let files = self.batch.iter_mut().map(|changed| (&changed.file, &mut changed.content));
        blocks::compare(files, &self.tracker.hasher, self.queue, threads, self.check)?;
        if self.paused_at.is_some() {
            for changed in &self.batch {
                ensure!(Stamp::of(&changed.file.metadata()?) == changed.stamp, Failure::OtherWriter);
            }
        }
        self.put_back(true);
        Ok(())
    }

    /// Returns the batch's hashes to their inodes.
    fn put_back(&mut self, was_compared: bool) {
        for Changed { key, content, is_armed, .. } in self.batch.drain(..) {
            if let Some(inode) = self.tracker.inodes.get_mut(&key) {
                (inode.body, inode.is_trusted) = (Body::Replicated(content), is_armed && was_compared);
            }
        }
    }
}

impl Inode {
    /// About how much memory it takes, with the spare room of the map.
    fn memory(&self) -> usize {
        let extended: usize = self.attributes.extended.iter().map(|it| it.name.len() + it.value.len() + 64).sum();
        let body = match &self.body {
            Body::Replicated(content) => content.memory(),
            Body::Other(Some(Kind::SymbolicLink(target))) => target.as_os_str().len(),
            Body::Other(_) | Body::InPlace => 0,
        };
        size_of::<(Key, Self)>() * 3 / 2 + extended + body
    }
}
