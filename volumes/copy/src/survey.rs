//! Finds out whether volumes are idle, and how much of them was written recently. Its memory does not grow with them.

use std::collections::{BTreeSet, HashSet};
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context as _, Result};
use nix::sys::statvfs::{FsFlags, statvfs};
use volume_archive::source::{Root, change_time};

use crate::stamps::{self, SETTLE_TIME, Tracking};
use crate::walk::{Found, Step, walk};
use crate::{Attempt, Spare};

/// Below a Pod's directory, where its local volumes are mounted.
pub const MOUNTS: &str = "volumes/kubernetes.io~local-volume";
/// A file that was written within this time is likely to be written during a copy.
const RECENT: Duration = Duration::from_hours(24);
/// The same where the disk has no room for more.
const ACTIVE: Duration = Duration::from_secs(60);
/// An app that has updated a file within this time is likely to do it again soon.
const UPDATED: Duration = Duration::from_mins(10);
/// A temporary copy of this size takes no time worth saving. A file costs about as much as this many more bytes.
const SMALL_BYTES: u64 = 64 << 20;
const FILE_OVERHEAD: u64 = 64 << 10;
const FIRST_WAIT: Duration = Duration::from_millis(20);
/// Further files with several names are measured once for each name.
const MAX_LINKED_FILES: usize = 100_000;

pub(crate) struct Volume {
    pub name: String,
    pub root: Root,
}

/// Open volumes that are to share an instant.
pub struct Survey {
    pub(crate) storage: PathBuf,
    pub(crate) pods: PathBuf,
    pub(crate) volumes: Vec<Volume>,
    /// The latest ctime of any file.
    pub(crate) newest: i128,
    pub(crate) bytes: Bytes,
    has_writer: bool,
    /// The latest ctime of a file that was written long after its creation, as those of a database are.
    updated: i128,
    /// Whether no file is being written, and the next write will change a ctime.
    pub(crate) is_idle: bool,
    started: (Instant, i128),
}

/// The disk space of the files, by their age.
#[derive(Clone, Copy, Default)]
pub(crate) struct Bytes {
    pub all: u64,
    recent: u64,
    pub active: u64,
    /// All files, each with [`FILE_OVERHEAD`].
    with_overhead: u64,
}

/// What one walk found.
#[derive(Default)]
struct Walked {
    newest: i128,
    bytes: Bytes,
    updated: i128,
    is_untracked: bool,
}

impl Survey {
    /// Opens the volumes `names` in `storage`. `pods` is the kubelet's directory of Pods. If a file was written just
    /// now, this waits about a second for another write.
    pub fn take(storage: &Path, pods: &Path, names: &[String]) -> Result<Self> {
        let open = |name: &String| Ok(Volume { name: name.clone(), root: Root::open(storage, name)? });
        let volumes: Vec<Volume> = names.iter().map(open).collect::<Result<_>>()?;
        let has_writer = !writers(pods, names)?.is_empty();
        let (mut previous, mut wait) = (None, FIRST_WAIT);
        loop {
            let started = (Instant::now(), stamps::now());
            let Walked { newest, bytes, updated, is_untracked } = look(&volumes, has_writer, started.1)?;
            let is_settled = stamps::is_settled(newest, started.1);
            if is_settled || previous.is_some_and(|previous| previous != newest) || wait > SETTLE_TIME * 4 {
                let is_idle = is_settled && newest < started.1 && !(has_writer && is_untracked);
                return Ok(Self {
                    storage: storage.to_owned(),
                    pods: pods.to_owned(),
                    volumes,
                    newest,
                    bytes,
                    has_writer,
                    updated,
                    is_idle,
                    started,
                });
            }
            let left = u64::try_from(newest + stamps::nanos(SETTLE_TIME) - stamps::now()).map(Duration::from_nanos);
            std::thread::sleep(left.map_or(wait, |left| wait.min(left + FIRST_WAIT)));
            (previous, wait) = (Some(newest), wait * 4);
        }
    }

    /// Whether this attempt is unlikely to need a pause.
    pub fn looks_idle(&self, attempt: Attempt) -> bool {
        let is_within = |time: i128, age: Duration| self.started.1 - time < stamps::nanos(age);
        let may_change = match attempt {
            Attempt::First => is_within(self.updated, UPDATED),
            Attempt::Only => is_within(self.updated, RECENT) || self.bytes.with_overhead <= SMALL_BYTES,
            Attempt::Last => true,
        };
        self.is_idle && !(self.has_writer && may_change && is_within(self.newest, RECENT))
    }

    /// Whether to make no temporary copy. One of a few recent files costs little, and may save a second attempt.
    pub(crate) fn can_read_in_place(&self, attempt: Attempt) -> bool {
        let has_few_recent = (1..self.bytes.all / 10).contains(&self.bytes.recent);
        self.looks_idle(attempt) && !(self.has_writer && has_few_recent)
    }

    /// The ctime before which files are left out of the temporary copy. `None` if not even the active ones fit.
    pub(crate) fn cutoff(&self, attempt: Attempt, spare: Spare) -> Option<i128> {
        let before = |age: Duration| self.started.1 - stamps::nanos(age);
        let Bytes { all, recent, active, .. } = self.bytes;
        let choices = [
            (attempt != Attempt::First && !self.looks_idle(attempt) && all <= spare.free, i128::MIN),
            (recent <= spare.free, before(RECENT)),
            (active <= spare.at_most, before(ACTIVE)),
        ];
        choices.into_iter().find(|(fits, _)| *fits).map(|(_, cutoff)| cutoff)
    }

    /// Reports if the clock was set back since the survey, so that a later write may have an earlier ctime.
    pub(crate) fn clock_step(&self) -> Option<String> {
        let expected = self.started.1 + stamps::nanos(self.started.0.elapsed());
        let is_set_back = expected - stamps::now() > stamps::nanos(SETTLE_TIME) / 2;
        is_set_back.then(|| "the node's clock was set back during the copy".to_owned())
    }
}

fn look(volumes: &[Volume], has_writer: bool, now: i128) -> Result<Walked> {
    let mut walked = Walked::default();
    let mut visit = |found: &Found<'_>| {
        let changed = change_time(found.metadata);
        walked.newest = walked.newest.max(changed);
        walked.is_untracked |= found.tracking == Tracking::None;
        if !found.metadata.is_file() {
            return Ok(());
        }
        let if_within = |age: Duration| match now - changed < stamps::nanos(age) || found.tracking == Tracking::None {
            true => found.metadata.blocks().saturating_mul(512),
            false => 0,
        };
        walked.bytes.all += if_within(Duration::MAX);
        walked.bytes.with_overhead += if_within(Duration::MAX) + FILE_OVERHEAD;
        walked.bytes.recent += if_within(RECENT);
        walked.bytes.active += if_within(ACTIVE);
        let created = found.metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        if created.is_none_or(|created| changed - stamps::nanos(created) > stamps::nanos(ACTIVE)) {
            walked.updated = walked.updated.max(changed);
        }
        // Only an idle volume needs this here. Without a Pod, another process may have a recent file mapped.
        if (has_writer || now - changed < stamps::nanos(UPDATED))
            && stamps::is_settled(walked.newest, now)
            && let Some(file) = found.open()?
        {
            stamps::arm(&file, found.tracking)?;
        }
        Ok(())
    };
    for Volume { name, root } in volumes {
        walk(&root.dir, name, &mut visit).with_context(|| format!("read {name}"))?;
    }
    Ok(walked)
}

/// The mount points of these volumes in the directories of Pods, each with the UID of its Pod.
fn mounts(pods: &Path, names: &[String]) -> io::Result<Vec<(String, PathBuf)>> {
    let mut found = Vec::new();
    for pod in util::fs::list(pods)? {
        for point in names.iter().map(|name| pod.path.join(MOUNTS).join(name)) {
            if util::fs::exists(&point)? {
                found.push((pod.name.to_string_lossy().into_owned(), point));
            }
        }
    }
    Ok(found)
}

/// The UIDs of the Pods that have a volume mounted. `pods` is the kubelet's directory of Pods.
pub fn mounted_by(pods: &Path, volume: &str) -> io::Result<Vec<String>> {
    Ok(mounts(pods, &[volume.to_owned()])?.into_iter().map(|(uid, _)| uid).collect())
}

/// The UIDs of the Pods that have one of the volumes mounted, unless that mount is known to be read-only.
pub fn writers(pods: &Path, volumes: &[String]) -> io::Result<BTreeSet<String>> {
    let is_read_only = |point: &Path| statvfs(point).is_ok_and(|mount| mount.flags().contains(FsFlags::ST_RDONLY));
    Ok(mounts(pods, volumes)?.into_iter().filter(|(_, point)| !is_read_only(point)).map(|(uid, _)| uid).collect())
}

/// About how large a volume's copy is.
#[derive(Clone, Copy, Debug, Default)]
pub struct Size {
    /// The files' content, without holes.
    pub bytes: u64,
    pub entries: u64,
}

/// Measures the volume `name` in `storage` without opening its files.
pub fn measure(storage: &Path, name: &str) -> Result<Size> {
    let (root, mut size, mut linked) = (Root::open(storage, name)?, Size::default(), HashSet::new());
    let mut is_first_name = |file: &Metadata| match file.nlink() > 1 && linked.len() < MAX_LINKED_FILES {
        true => linked.insert((file.dev(), file.ino())),
        false => true,
    };
    walk(&root.dir, name, &mut |found| {
        size.entries += u64::from(found.step != Step::Leave);
        if found.metadata.is_file() && is_first_name(found.metadata) {
            size.bytes += found.metadata.len().min(found.metadata.blocks().saturating_mul(512));
        }
        Ok(())
    })?;
    Ok(size)
}
