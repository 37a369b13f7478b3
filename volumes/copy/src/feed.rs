//! The sending side of a [`Mirror`](crate::Mirror).

use std::collections::HashMap;
use std::io::{Read, Write};
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::blocks::{Change, Replica};
use crate::tree::{self, Index};
use crate::wire::Record;
use crate::{Failure, Host, Pause, Round, Survey, Tracker, basis, capture};

/// Keeps a mirror of volumes up to date over one stream. After an error it must not be used again.
pub struct Feed<'a> {
    survey: Survey,
    tracker: Tracker,
    out: Stream<'a>,
    /// The files that hold the last commit's list, by their hash.
    chunks: HashMap<u128, u64>,
    /// Those of a commit that an earlier feed sent.
    older_chunks: Vec<u64>,
}

struct Stream<'a>(&'a mut (dyn Write + Send));

impl Replica for Stream<'_> {
    fn apply(&mut self, change: Change) -> Result<()> {
        let record = match change {
            Change::Resize { file, size } => Record::Resize { file, size },
            Change::Write { file, offset, ref bytes } => Record::Write { file, offset, bytes },
            Change::Remove { file } => Record::Remove { file },
            Change::Name { file, ref path } => Record::Name { file, path },
        };
        Ok(record.write(self.0)?)
    }
}

/// Stands for the pause of volumes that no Pod has mounted.
struct Stopped(Instant);

impl Pause for Stopped {
    fn started(&self) -> Instant {
        self.0
    }

    fn limit(&self) -> Duration {
        Duration::MAX
    }

    fn resume(self: Box<Self>) -> Result<()> {
        Ok(())
    }
}

impl<'a> Feed<'a> {
    /// Greets the mirror, and reads `input` to its end, which says what the mirror has.
    pub fn start(survey: Survey, out: &'a mut (dyn Write + Send), input: &mut dyn Read) -> Result<Self> {
        let mut tracker = Tracker::new(&survey, i128::MIN)?;
        tracker.hasher.hello().write(out)?;
        out.flush()?;
        let basis = basis::read(input)?;
        (tracker.seeds, tracker.next_file, tracker.sends_names) =
            (basis.files, basis.index.last_file, basis.wants_names);
        Ok(Self { survey, tracker, out: Stream(out), chunks: HashMap::new(), older_chunks: basis.index.chunks })
    }

    /// Brings the mirror to a new instant, with a pause if the files keep changing. If there is none, the mirror keeps
    /// its last one and is told why, and this returns false.
    pub fn update(&mut self, host: &dyn Host) -> Result<bool> {
        match capture::converge(&mut self.tracker, &self.survey, &mut self.out, host, &mut |_| ()) {
            Ok(instant) => self.commit(instant).map(|()| true),
            Err(error) if error.downcast_ref().is_some_and(Failure::is_of_pause) => {
                self.send(Record::Failed { why: format!("{error:#}").as_bytes() }).map(|()| false)
            }
            Err(error) => Err(error),
        }
    }

    /// Sends what has changed, without a commit. Returns `None` if `is_interrupted` ended the round early.
    pub fn catch_up(&mut self, host: &dyn Host, is_interrupted: &(dyn Fn() -> bool + Sync)) -> Result<Option<Round>> {
        let check = || if is_interrupted() { Err(Interrupted.into()) } else { Ok(host.check()?) };
        match self.tracker.catch_up(&self.survey, &mut self.out, &check) {
            Err(error) if error.is::<Interrupted>() => Ok(None),
            round => Ok(round.map(Some).and_then(|round| Ok(self.out.0.flush().map(|()| round)?))?),
        }
    }

    /// Has the mirror write what it has to its disk, and report that little is left.
    pub fn report_caught_up(&mut self) -> Result<()> {
        self.send(Record::CaughtUp)
    }

    /// Sends the rest on all cores, and commits. Fails if anything writes to the volumes meanwhile.
    pub fn finish(&mut self) -> Result<()> {
        let now = Instant::now();
        self.tracker.finish(&self.survey, &mut self.out, Box::new(Stopped(now)), &mut |_| ())?;
        self.commit(now)
    }

    fn commit(&mut self, instant: Instant) -> Result<()> {
        self.survey.volumes.iter().try_for_each(|volume| volume.root.ensure_in_place())?;
        let age = || u64::try_from(instant.elapsed().as_millis()).unwrap_or(u64::MAX);
        if !std::mem::take(&mut self.tracker.has_changed) {
            return self.send(Record::Unchanged { age: age() });
        }
        let volumes = self.survey.volumes.iter().map(|volume| volume.name.clone()).collect();
        let mut index = Index { volumes, chunks: Vec::new(), last_file: self.tracker.next_file };
        let mut unused = std::mem::take(&mut self.chunks);
        tree::encode(&self.tracker, &mut |bytes| {
            let hash = self.tracker.hasher.hash(bytes)?;
            let known = unused.remove(&hash).or_else(|| self.chunks.get(&hash).copied());
            let file = known.unwrap_or(index.last_file + 1);
            if known.is_none() {
                index.last_file = file;
                Record::Write { file, offset: 0, bytes }.write(self.out.0)?;
            }
            self.chunks.insert(hash, file);
            index.chunks.push(file);
            Ok(())
        })?;
        (self.tracker.next_file, self.tracker.sends_names) = (index.last_file, false);
        for file in unused.into_values().chain(self.older_chunks.drain(..)) {
            Record::Remove { file }.write(self.out.0)?;
        }
        self.send(Record::Commit { age: age(), index: &index.encode() })
    }

    fn send(&mut self, record: Record<'_>) -> Result<()> {
        record.write(self.out.0)?;
        Ok(self.out.0.flush()?)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the round was interrupted")]
struct Interrupted;
