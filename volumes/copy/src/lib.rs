//! Copies volumes as they were at one instant, as a power cut would leave them, while their Pods run.
//!
//! [`Survey::take`] finds out whether the volumes are in use, [`prepare`] fixes the instant, and [`Prepared::send`]
//! produces the entries of an archive. Idle volumes are read in place. Of busy ones, a [`Tracker`] keeps a temporary
//! copy up to date in rounds, and the last round runs while the Pods are paused. `docs/internals/volumes.md` explains
//! why that is enough. A [`Feed`] does the same for a [`Mirror`] on another node. All calls block.

mod basis;
mod blocks;
mod capture;
mod direct;
mod emit;
mod feed;
mod mirror;
mod priority;
mod staging;
mod stamps;
mod survey;
#[cfg(test)]
mod tests;
mod tracker;
mod tree;
pub mod untrusted;
mod walk;
mod wire;

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use volume_archive::{Packed, Sink, count, pack_unchanged};

pub use self::blocks::{Change, Replica};
use self::capture::Captured;
pub use self::capture::SMALL_ROUND;
pub use self::feed::Feed;
pub use self::mirror::{Head, Mirror, Update};
pub use self::staging::remove_abandoned;
pub use self::survey::{MOUNTS, Size, Survey, measure, mounted_by, writers};
pub use self::tracker::{Round, Tracker};

/// What a copy needs of its node.
pub trait Host: Sync {
    /// Stops all Pods that can write to the volumes. Fails with a [`Failure`] if that is forbidden or takes too long.
    fn pause(&self) -> Result<Box<dyn Pause + '_>>;

    /// How many more bytes temporary copies may take in the volumes' directory.
    fn spare(&self) -> io::Result<Spare>;

    /// Fails if nobody waits for the copy any more.
    fn check(&self) -> io::Result<()>;
}

/// Disk space for temporary copies, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Spare {
    /// What nothing has to give way for.
    pub free: u64,
    /// With the space of deleted volumes. Only the files that are being written may take that.
    pub at_most: u64,
}

/// Paused Pods. They resume when this is dropped, and by themselves at the deadline.
pub trait Pause {
    /// When the first Pod stopped.
    fn started(&self) -> Instant;

    /// The longest that the pause may last.
    fn limit(&self) -> Duration;

    /// Resumes the Pods. Fails with a [`Failure`] unless all of them were paused until now.
    fn resume(self: Box<Self>) -> Result<()>;
}

/// Why a copy is not of one instant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The text says why there is no pause, and what to do.
    #[error("its files keep changing, and {0}")]
    NoPause(String),
    #[error(
        "its Pods did not stop within {} ms, as when a slow disk delays an fsync; raise the Pods' annotation \
         coxswain/max-pause",
        .0.as_millis()
    )]
    SlowFreeze(Duration),
    #[error(
        "its changed files could not be read within a pause of {} ms; raise the Pods' annotation coxswain/max-pause",
        .0.as_millis()
    )]
    SlowRead(Duration),
    #[error("its files changed while its Pods were paused; stop any other process that writes to its directory")]
    OtherWriter,
    #[error("the node needs {} of spare disk for the files that are being written", util::size::display(*.0))]
    NoSpace(u64),
    #[error("it has too many files to follow while they change; stop its Pods for the copy")]
    TooLarge,
}

impl Failure {
    /// Whether the files kept changing, so that a pause was needed.
    fn is_of_pause(&self) -> bool {
        !matches!(self, Self::NoSpace(_) | Self::TooLarge)
    }
}

/// Whether the caller can discard a copy and ask again. That decides how much is copied in advance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// It can, so files that look idle are read in place. That fails if one of them changes before it is read.
    First,
    /// It cannot. Only a large volume whose files nothing has updated for a day is read in place.
    Only,
    /// It must succeed, so all files of a volume in use are copied before the instant, if the disk has room.
    Last,
}

/// How a copy turned out.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    /// What the copy lacks, by volume.
    pub packed: BTreeMap<String, Packed>,
    /// Why the copy is not of one instant. It has the files as they were when each was read.
    pub inconsistent: Option<String>,
    /// Whether [`Attempt::Last`] may do better.
    pub should_retry: bool,
    /// The longest pause, if there was one.
    pub pause_ms: Option<u64>,
}

/// Volumes that are ready to be sent. Dropping it removes the temporary copy.
pub struct Prepared {
    survey: Survey,
    state: State,
    longest_pause: Option<Duration>,
}

enum State {
    /// No file has changed since the survey's newest one, unless reading finds otherwise. The text says why there is
    /// no temporary copy, if one was tried.
    Idle(Option<String>),
    Captured(Box<Captured>),
    /// Why there is no instant.
    Failed(String),
}

/// Fixes one instant for all volumes of the survey. Fails only if the copy was cancelled: see [`Prepared::failure`].
pub fn prepare(survey: Survey, attempt: Attempt, host: &dyn Host) -> Result<Prepared> {
    let mut longest_pause = None;
    let state = if survey.can_read_in_place(attempt) {
        State::Idle(None)
    } else {
        match capture::run(&survey, attempt, host, &mut longest_pause) {
            Ok(captured) => State::Captured(Box::new(captured)),
            // Reading in place needs neither memory nor disk, and checks itself.
            Err(error) if survey.is_idle && !error.downcast_ref().is_some_and(Failure::is_of_pause) => {
                State::Idle(Some(format!("{error:#}")))
            }
            Err(error) => State::Failed(format!("{error:#}")),
        }
    };
    host.check()?;
    Ok(Prepared { survey, state, longest_pause })
}

impl Prepared {
    /// Why the copy will not be of one instant, if that is known already.
    pub fn failure(&self) -> Option<&str> {
        match &self.state {
            State::Failed(why) => Some(why),
            State::Idle(_) | State::Captured(_) => None,
        }
    }

    /// Passes the volumes' entries to `sink`, one volume after the other, also if they are not of one instant.
    pub fn send(self, sink: &mut dyn Sink) -> Result<Report> {
        let Self { survey, state, longest_pause } = self;
        let mut in_place = |since: i128| -> Result<BTreeMap<String, Packed>> {
            let volumes = survey.volumes.iter();
            volumes.map(|it| Ok((it.name.clone(), pack_unchanged(&it.root, &it.name, since, sink)?))).collect()
        };
        let mut obstacle = String::new();
        let (packed, mut inconsistent) = match state {
            State::Idle(why) => {
                obstacle.extend(why.map(|why| format!(", and {why}")));
                (in_place(survey.newest)?, survey.clock_step())
            }
            State::Failed(why) => (in_place(i128::MAX)?, Some(why)),
            State::Captured(captured) => (emit::run(&survey.volumes, &captured, sink)?, None),
        };
        let changed: usize = packed.values().map(|packed| packed.changed).sum();
        let should_retry = changed > 0 && inconsistent.is_none();
        if should_retry {
            inconsistent =
                Some(format!("{} that had been idle changed during the copy{obstacle}", count(changed, "file")));
        }
        let pause_ms = longest_pause.map(|pause| u64::try_from(pause.as_millis()).unwrap_or(u64::MAX));
        Ok(Report { packed, inconsistent, should_retry, pause_ms })
    }
}
