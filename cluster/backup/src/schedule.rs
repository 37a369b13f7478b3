//! The backups that a server takes by itself, and how long they are kept.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use client::parts::Parts;
use client::{Driver, Retry, WorkQueue};
use config::args::schedules::BackupScheduleArgs;
use config::backup_target::Location;
use datadir::layout::Layout;
use host::progress::Progress;
use host::{allocator, clock};
use jiff::Timestamp;
use tokio_util::sync::CancellationToken;
use util::sort::Sort;
use volume_repository::{Pruned, Repository};

use crate::encryption::Key;
use crate::history::{Entry, Scheduled};
use crate::location::{Access as _, Listed, Occasion, Series};
use crate::repository::{self, Retained};
use crate::s3;
use crate::save::{self, Request, one_line};

/// How long a backup that is already due waits after a start, so that it does not compete with it.
const START_DELAY: Duration = Duration::from_secs(5);
/// The pause after a failure, unless the schedule has an earlier time.
const RETRY: Retry = Retry::seconds(5 * 60, 5 * 60);
const KEY: &str = "scheduled";
/// Retention gives up after this many, because each can take several timeouts.
const MAX_FAILED_REMOVALS: usize = 10;

pub struct Schedule {
    layout: Layout,
    node: String,
    /// The settings, in the form in which they are recorded.
    settings: Scheduled,
    destination: Location,
    retention: usize,
    claims: Vec<String>,
    with_images: bool,
    repository: Option<Location>,
}

impl Schedule {
    /// Validates the flags. A key or credentials that are unusable now are only reported: the cluster must still start.
    pub fn new(args: &BackupScheduleArgs, layout: &Layout, node: &str, progress: &Progress) -> Result<Self> {
        args.check()?;
        let destination = args.backup_to.clone().unwrap_or_else(|| crate::default_folder(layout));
        let mut settings = Scheduled {
            schedule: Some(args.backup_schedule.clone()).filter(|schedule| schedule != config::backup_target::OFF),
            destination: args.backup_to.as_ref().map(Location::to_string),
            key_file: args.backup_key_file.as_ref().map(std::path::absolute).transpose()?,
            s3: args.s3_options(),
            repository: args.backup_repository.as_ref().map(Location::to_string),
            ..Scheduled::default()
        };
        let repository = args.backup_repository.clone();
        let in_s3 = repository.iter().find(|it| it.is_s3() && !destination.is_s3()).unwrap_or(&destination);
        if !in_s3.is_s3() && !settings.s3.is_empty() {
            progress.reached("warning: the --backup-s3-* flags have no effect without --backup-to s3://...");
        }
        if settings.schedule.is_some() {
            settings.failure = check(&settings, in_s3).err().map(|error| one_line(&error));
        }
        if let Some(failure) = &settings.failure {
            progress.reached(&format!("warning: scheduled backups will fail: {failure}"));
        }
        let retention = args.backup_retention.get();
        let (claims, with_images) = (args.backup_volumes.clone(), args.backup_images);
        let (layout, node) = (layout.clone(), node.to_owned());
        Ok(Self { layout, node, settings, destination, retention, claims, with_images, repository })
    }

    /// Takes backups for as long as the parts run. With the schedule off, it only records that.
    pub fn keep(self, parts: &mut Parts) {
        let schedule = Arc::new(self);
        parts.keep("backups", move |stop: CancellationToken| {
            let schedule = Arc::clone(&schedule);
            async move { stop.run_until_cancelled(schedule.run()).await.unwrap_or(Ok(())) }
        });
    }

    async fn run(self: Arc<Self>) -> Result<()> {
        let mut record = resume(self.settings.clone(), Scheduled::read(&self.layout)?, Timestamp::now());
        self.record(&record).await?;
        let Some(wait) = until_due(&record) else { return std::future::pending().await };
        let driver = Driver::new("backups", WorkQueue::new()).retry(RETRY);
        driver.queue().add_after(KEY, wait.max(START_DELAY));
        loop {
            let turn = tokio::select! {
                Some(turn) = driver.next() => turn,
                () = clock::jumped() => {
                    driver.queue().add(KEY);
                    continue;
                }
            };
            let mut wait = until_due(&record);
            if wait == Some(Duration::ZERO) {
                turn.reconcile(self.back_up(&mut record)).await;
                wait = until_next_attempt(&record);
            }
            if let Some(wait) = wait {
                driver.queue().add_after(KEY, wait);
            }
        }
    }

    async fn back_up(self: &Arc<Self>, record: &mut Scheduled) -> Result<()> {
        let (schedule, before) = (Arc::clone(self), record.clone());
        match in_thread(move || schedule.attempt(before)).await {
            Ok(after) => *record = after,
            Err(error) => record.failure = Some(one_line(&error)),
        }
        self.record(record).await?;
        let Some(failure) = &record.failure else { return Ok(()) };
        tracing::warn!("a scheduled backup failed: {failure}");
        bail!("{failure}")
    }

    /// A record that cannot be written, as on a full disk, does not stop the schedule.
    async fn record(&self, record: &Scheduled) -> Result<()> {
        node::evidence::BACKUP_FAILURE.lock().clone_from(&record.failure);
        let (layout, record) = (self.layout.clone(), record.clone());
        if let Err(error) = in_thread(move || record.write(&layout)).await? {
            tracing::warn!("failed to record the state of the backups: {}", one_line(&error));
        }
        Ok(())
    }

    /// Takes one backup, and returns the record with its outcome.
    fn attempt(&self, mut record: Scheduled) -> Scheduled {
        if let Err(error) = self.make_room(&record) {
            tracing::warn!("failed to remove old backups: {}", one_line(&error));
        }
        let outcome = self.save().and_then(|saved| {
            tracing::info!(location = %saved.location, "saved a backup");
            saved.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
            saved.left_out.iter().for_each(|what| tracing::info!("the backup leaves out {what}"));
            record.last = Some(Entry::of(&saved, saved.location.to_string()));
            (record.since, record.is_untested) = (Timestamp::now(), false);
            if saved.failures.is_empty() {
                record.last_complete = Some(saved.manifest.created);
            }
            record.last_copies =
                last_copies(&record.last_copies, &saved.claims, &saved.missing, saved.manifest.created);
            let spared = record.last_copies.iter().map(|(_, time)| *time).chain(record.last_complete);
            let spared: Vec<_> = spared.collect();
            let pruned = self.prune(&saved.series, saved.manifest.created, &spared);
            // What a failed backup has left in a directory may be what fills the disk.
            let has_failed = saved.manifest.repository.is_none() && !saved.failures.is_empty();
            let must_prune = has_failed && self.repository.as_ref().is_some_and(|it| !it.is_s3());
            let pruned = pruned.and(self.prune_repository(&saved.series, &spared, must_prune));
            if !saved.failures.is_empty() {
                bail!("the last one is incomplete: {}", save::listing(&saved.failures));
            }
            pruned.context("the backup was saved, but old ones were not removed")
        });
        allocator::give_back();
        record.failure = outcome.err().map(|error| one_line(&error));
        record
    }

    /// Applies the retention to a directory before a backup, so that a lower one takes effect on a full disk.
    fn make_room(&self, record: &Scheduled) -> Result<()> {
        let (Location::Path(_), Some(last)) = (&self.destination, &record.last) else { return Ok(()) };
        let lineage = authorities::Directory::new(self.layout.pki()).lineage()?;
        let cluster = crate::cluster_fingerprint(&lineage).context("pki/ca.crt is not a valid certificate")?;
        let spared: Vec<_> = record.last_copies.iter().map(|(_, time)| *time).chain(record.last_complete).collect();
        // On a full disk the saved record may be older than the last backup.
        let newest = last.time.max(Timestamp::now());
        self.prune(&Series::new(Occasion::Scheduled, &self.node, &cluster), newest, &spared)
    }

    fn save(&self) -> Result<save::Saved> {
        // It is read each time, so that it can be replaced without a restart.
        let key = self.settings.key_file.as_deref().map(Key::read_strong).transpose()?;
        let request = Request {
            layout: &self.layout,
            node: &self.node,
            occasion: Occasion::Scheduled,
            destination: &self.destination,
            key: key.as_ref(),
            s3: &self.settings.s3,
            with_volumes: false,
            claims: &self.claims,
            with_images: self.with_images,
            repository: self.repository.as_ref(),
            report: &|step, copied| {
                if copied.is_none() {
                    tracing::info!("backup: {step}");
                }
            },
        };
        match save::save(&request) {
            // One volume, or the room that it needs, must not cost the cluster its backup.
            Err(error) if !self.claims.is_empty() || self.with_images => {
                let saved = save::save(&Request { claims: &[], with_images: false, repository: None, ..request })?;
                let failures = vec![format!("all volumes and images: {}", one_line(&error))];
                Ok(save::Saved { failures, missing: self.claims.clone(), ..saved })
            }
            other => other,
        }
    }

    /// Fails if any file cannot be read, because retention would take its backup for removed.
    fn list(&self) -> Result<Vec<Listed>> {
        let listed = self.destination.list(&self.settings.s3).and_then(|all| all.into_iter().collect::<Result<_>>());
        listed.with_context(|| format!("list {}", self.destination))
    }

    /// Spares the backups of the times `spared`, which may have the only copy of a lost node's volumes.
    fn prune(&self, series: &Series, newest: Timestamp, spared: &[Timestamp]) -> Result<()> {
        let mut old = surplus(self.list()?, series, newest, self.retention);
        old.retain(|location| series.time(location.name()).is_none_or(|time| !spared.contains(&time)));
        // One that cannot be removed, such as under a legal hold, must not keep the others.
        let failures: Vec<_> =
            old.iter().filter_map(|old| old.remove(&self.settings.s3).err()).take(MAX_FAILED_REMOVALS).collect();
        failures.into_iter().next().map_or(Ok(()), Err)
    }

    /// Forgets the snapshots of the backups that were removed, and frees their space.
    fn prune_repository(&self, series: &Series, spared: &[Timestamp], must_prune: bool) -> Result<()> {
        let (Some(location), Some(key_file)) = (&self.repository, &self.settings.key_file) else { return Ok(()) };
        let prune = || {
            let store = repository::store(location, &self.settings.s3, |it| it)?;
            let repository = Repository::open(store, Key::read(key_file)?.repository_password())?;
            let (destination, retention, snapshots) = (&self.destination, self.retention, repository.snapshots()?);
            let listed: Vec<_> = self.list()?.into_iter().map(|it| it.location).collect();
            let retained = Retained { destination, series, listed: &listed, retention, spared };
            let expired = retained.expired(snapshots.iter().map(|it| &*it.description.backup));
            let old = snapshots.iter().filter(|it| expired.contains(&*it.description.backup));
            let old: Vec<_> = old.cloned().collect();
            repository.forget(&old)?;
            if (must_prune || !old.is_empty())
                && let Pruned::InUse(holder) = repository.prune()?
            {
                tracing::info!("the repository is pruned after a later backup, because {holder} is using it");
            }
            anyhow::Ok(())
        };
        prune().with_context(|| format!("prune the repository {location}"))
    }
}

/// Zero if a backup is due, and `None` if the schedule is off.
fn until_due(record: &Scheduled) -> Option<Duration> {
    let now = Timestamp::now();
    Some(Duration::try_from(record.due(now)?.duration_since(now)).unwrap_or_default())
}

/// A backup that failed stays due, but waits for the schedule's next time or for the driver's retry.
fn until_next_attempt(record: &Scheduled) -> Option<Duration> {
    if record.failure.is_none() {
        return until_due(record);
    }
    api::cron::Schedule::parse_flag(record.schedule.as_ref()?).ok()?.wait(Timestamp::now())
}

/// Whether the key and the S3 settings are usable. Sends no request.
fn check(settings: &Scheduled, destination: &Location) -> Result<()> {
    settings.key_file.as_deref().map(Key::read_strong).transpose()?;
    if let Location::S3 { bucket, .. } = destination {
        s3::config::Config::resolve(bucket, &settings.s3, &s3::config::environment)?;
    }
    Ok(())
}

/// Combines this start's settings with what earlier starts recorded.
fn resume(settings: Scheduled, earlier: Option<Scheduled>, now: Timestamp) -> Scheduled {
    let earlier = earlier.unwrap_or_else(|| Scheduled { since: now, ..Scheduled::default() });
    let is_same = earlier.destination == settings.destination
        && earlier.key_file == settings.key_file
        && earlier.repository == settings.repository
        && earlier.s3 == settings.s3;
    Scheduled {
        since: earlier.since,
        is_untested: earlier.is_untested || !is_same || settings.failure.is_some(),
        last: earlier.last,
        last_complete: earlier.last_complete,
        last_copies: earlier.last_copies,
        failure: settings.failure.or(earlier.failure.filter(|_| is_same)),
        ..settings
    }
}

/// Updates [`Scheduled::last_copies`] after a backup that has the claims `saved`, and lacks those of `missing`.
fn last_copies(
    before: &[(String, Timestamp)],
    saved: &[String],
    missing: &[String],
    time: Timestamp,
) -> Vec<(String, Timestamp)> {
    // A retained volume of an earlier claim has the same name, and may be saved while the claim's own is missing.
    let is_missing = |claim: &String| missing.iter().any(|pattern| save::selects(pattern, claim));
    let older = before.iter().filter(|(claim, _)| is_missing(claim)).cloned();
    older.chain(saved.iter().filter(|claim| !is_missing(claim)).map(|claim| (claim.clone(), time))).collect()
}

/// The backups of a series beyond the newest `retention`. Those dated after `newest` go first: the clock was ahead.
fn surplus(listed: Vec<Listed>, series: &Series, newest: Timestamp, retention: usize) -> Vec<Location> {
    let dated = listed.into_iter().filter_map(|it| Some((series.time(it.location.name())?, it.location)));
    let mut dated: Vec<_> = dated.collect();
    dated.order_by_key(|(time, _)| (*time <= newest, *time));
    dated.truncate(dated.len().saturating_sub(retention));
    dated.into_iter().map(|(_, location)| location).collect()
}

/// Runs blocking work. Unlike with `spawn_blocking`, a server that is told to stop does not wait for it.
async fn in_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    let (done, result) = tokio::sync::oneshot::channel();
    let thread = std::thread::Builder::new().name("backup".to_owned()).spawn(move || drop(done.send(work())));
    thread.context("start a thread for a backup")?;
    result.await.context("the backup's thread crashed")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn a_restart_keeps_the_count_and_a_new_destination_is_tried_at_once() {
        let default = Scheduled { schedule: Some("@every 100s".into()), ..Scheduled::default() };
        let first = resume(default.clone(), None, at(1000));
        assert_eq!(first.due(at(1000)), Some(at(1100)));
        assert_eq!(resume(default.clone(), Some(first.clone()), at(1090)).due(at(1090)), Some(at(1100)));
        let moved = Scheduled { destination: Some("/mnt".into()), ..default };
        assert_eq!(resume(moved, Some(first), at(1090)).due(at(1090)), Some(at(1090)));
    }

    #[test]
    fn the_last_copy_of_a_claim_is_remembered_while_the_claim_fails() {
        let before = ["a/lost", "a/fine", "a/deleted"].map(|claim| (claim.to_owned(), at(1)));
        let after = last_copies(&before, &["a/fine".into()], &["a/lost".into()], at(2));
        assert_eq!(after, [("a/lost".into(), at(1)), ("a/fine".into(), at(2))]);
        assert_eq!(last_copies(&after, &[], &["all".into()], at(3)), after);
    }

    #[test]
    fn only_the_oldest_of_the_own_series_are_removed() {
        let (own, other) = (Series::new(Occasion::Scheduled, "a", "c"), Series::new(Occasion::Manual, "a", "c"));
        let file = |series: &Series, second| Location::Path(series.name(at(second), None).into());
        let files = [file(&own, 30), file(&own, 10), file(&own, 99), file(&own, 20), file(&other, 1)];
        let listed = files.map(|location| Listed { location, bytes: 0, modified: None });
        assert_eq!(surplus(listed.into(), &own, at(30), 2), [file(&own, 99), file(&own, 10)]);
    }
}
