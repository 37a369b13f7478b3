//! Snapshots of a store that are saved by themselves, in etcd's format, and how long they stay.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use api::cron;
use client::parts::Parts;
use config::args::schedules::ScheduleArgs;
use jiff::Timestamp;
use store::Store;
use store_etcd::backup;
use tokio_util::sync::CancellationToken;

/// The default directory for scheduled snapshots, in the data directory.
pub const FOLDER: &str = "saved";
/// What their names begin with, as k3s'.
const PREFIX: &str = "etcd-snapshot-";
/// A timer that runs a little fast must not find the same time again.
const LATE: Duration = Duration::from_millis(500);

/// When, where, and how many.
#[derive(Clone, Debug)]
pub struct Schedule {
    cron: cron::Schedule,
    dir: PathBuf,
    /// What the file is named after: the member or node.
    name: String,
    retention: usize,
}

impl Schedule {
    /// `None` when nothing is to be saved. `data_dir` is whose directory they are in unless told otherwise.
    pub fn new(args: &ScheduleArgs, data_dir: &Path, name: &str) -> Result<Option<Self>> {
        let Some(cron) = args.cron()? else { return Ok(None) };
        if name.contains('/') {
            bail!("{name:?} cannot be used in snapshot file names: it contains a slash");
        }
        let dir = args.etcd_snapshot_dir.clone().unwrap_or_else(|| data_dir.join(FOLDER));
        Ok(Some(Self { cron, dir, name: name.to_owned(), retention: args.etcd_snapshot_retention }))
    }

    /// Has snapshots of the store saved as long as the parts run.
    pub fn keep(self, store: &Arc<Store>, parts: &mut Parts) {
        let store = store.clone();
        parts.keep("snapshots", move |stop| {
            let (schedule, store) = (self.clone(), store.clone());
            async move {
                schedule.run(store, stop).await;
                Ok(())
            }
        });
    }

    async fn run(self, store: Arc<Store>, stop: CancellationToken) {
        while let Some(wait) = self.cron.wait(Timestamp::now()) {
            tokio::select! {
                () = tokio::time::sleep(wait + LATE) => {}
                () = stop.cancelled() => return,
            }
            let (schedule, store) = (self.clone(), store.clone());
            let saved = tokio::task::spawn_blocking(move || schedule.save(&store)).await;
            match saved.map_err(anyhow::Error::from).and_then(|saved| saved) {
                Ok(path) => tracing::info!(path = %path.display(), "saved a snapshot of the store"),
                Err(error) => {
                    tracing::error!("failed to save a snapshot of the store: {}", client::error::message(&*error))
                }
            }
        }
    }

    /// Saves one now, and removes those that are too many.
    fn save(&self, store: &Store) -> Result<PathBuf> {
        util::fs::create_dir_all_with_mode(&self.dir, 0o700)
            .with_context(|| format!("create {}", self.dir.display()))?;
        let start = format!("{PREFIX}{}-", self.name);
        let now = Timestamp::now().as_second();
        let path = self.dir.join(format!("{start}{now}"));
        // First as well, because the new snapshot may not fit otherwise. The call after the save reports a failure.
        drop(prune(&self.dir, (&start, i64::MAX), self.retention));
        backup::save(&*store.newest()?, &path).with_context(|| format!("write {}", path.display()))?;
        let pruned = prune(&self.dir, (&start, now), self.retention);
        pruned.with_context(|| format!("remove old snapshots from {}", self.dir.display()))?;
        Ok(path)
    }
}

/// Removes the oldest files whose names are `start` and seconds, until `stay` are left. Those from after `now` go
/// first: they are of a time when the clock was ahead.
fn prune(dir: &Path, (start, now): (&str, i64), stay: usize) -> io::Result<()> {
    let mut saved = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        // What a crash has left of a snapshot.
        let unfinished = name.to_str().and_then(|name| name.strip_prefix(start)?.split_once(".part-"));
        if unfinished.is_some_and(|(seconds, _)| seconds.parse::<i64>().is_ok()) {
            fs::remove_file(entry.path())?;
        }
        let seconds = name.to_str().and_then(|name| name.strip_prefix(start)?.parse::<i64>().ok());
        saved.extend(seconds.map(|seconds| (seconds <= now, seconds, entry.path())));
    }
    saved.sort();
    saved.truncate(saved.len().saturating_sub(stay));
    saved.iter().try_for_each(|(.., path)| fs::remove_file(path))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    #[tokio::test]
    async fn as_many_stay_as_are_wanted() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(store::Config { dir: dir.path().join("store"), ..Default::default() }).unwrap();
        let args = ScheduleArgs {
            etcd_snapshot_schedule_cron: Some("@every 1s".into()),
            etcd_snapshot_retention: 2,
            etcd_snapshot_dir: None,
        };
        let schedule = Schedule::new(&args, dir.path(), "a").unwrap().unwrap();
        let saved = dir.path().join("saved");
        fs::create_dir(&saved).unwrap();
        let others = ["etcd-snapshot-b-1", "etcd-snapshot-a-b-1", "mine"];
        for name in ["etcd-snapshot-a-5", "etcd-snapshot-a-10", "etcd-snapshot-a-9"].iter().chain(&others) {
            fs::write(saved.join(name), "").unwrap();
        }
        fs::write(saved.join("etcd-snapshot-a-11.part-7"), "").unwrap();
        let newest = schedule.save(&store).unwrap();
        let mut left: Vec<_> = fs::read_dir(&saved).unwrap().map(|entry| entry.unwrap().path()).collect();
        left.sort();
        let mut expected: Vec<_> = others.iter().map(|name| saved.join(name)).collect();
        expected.extend([saved.join("etcd-snapshot-a-10"), newest.clone()]);
        expected.sort();
        assert_eq!(left, expected);
        assert!(backup::state(fs::read(newest).unwrap().into(), false).is_ok());
        store.close().await;
    }

    #[test]
    fn nothing_is_saved_unless_asked_for() {
        let mut args =
            ScheduleArgs { etcd_snapshot_schedule_cron: None, etcd_snapshot_retention: 0, etcd_snapshot_dir: None };
        assert!(Schedule::new(&args, Path::new("/"), "a").unwrap().is_none());
        args.etcd_snapshot_schedule_cron = Some("@daily".into());
        assert!(Schedule::new(&args, Path::new("/"), "a").is_err());
    }
}
