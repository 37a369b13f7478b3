//! The CronJob controller: watches CronJobs and their Jobs, and carries out what [`plan`] decides.
//!
//! A scheduled time starts at most one Job. The Job's name derives from that time, so the API server rejects a second
//! one, and a Job is pruned only after `status.lastScheduleTime` has recorded it.

mod alarms;
mod deleted;
mod job;
mod plan;
mod times;

use std::sync::Arc;

use anyhow::Context as _;
use api::NamespacedName;
use client::informer::{Change, key_of};
use client::{Api, EventType, Recorder};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{CronJob, CronJobStatus, Job};
use kube::api::{DeleteParams, PostParams, Preconditions};
use kube::{Client, ResourceExt as _};

use self::alarms::Alarms;
use self::deleted::DeletedJobs;
use self::plan::{Plan, Start};
use crate::context::{Context, is_code, synced};
use crate::owner::{controller_of, is_controlled_by};
use crate::pod_control::is_namespace_terminating;

const NAME: &str = "cronjob-controller";
const WORKERS: usize = 5;

struct Controller {
    context: Arc<Context>,
    client: Client,
    recorder: Recorder,
    alarms: Arc<Alarms>,
    deleted: Arc<DeletedJobs>,
}

/// Runs the controller until the context stops.
pub fn start(context: &Arc<Context>) {
    let queue = context.queue();
    let alarms = Arc::new(Alarms::default());
    client::spawn(Arc::clone(&alarms).run(queue.clone(), context.stop.clone(), Timestamp::now));

    let (changed, rescheduled) = (queue.clone(), Arc::clone(&alarms));
    context.cron_jobs.on_change(move |change| {
        let key = key_of(&**change.object());
        if let Change::Updated { old, new } = change
            && let Some(next) = times::after_edit(old, new, Timestamp::now())
        {
            rescheduled.set(key, next);
        } else {
            changed.add(key);
        }
    });
    let deleted = Arc::new(DeletedJobs::default());
    let (changed, unrecorded) = (queue.clone(), Arc::clone(&deleted));
    context.jobs.on_change(move |change| {
        if let Change::Deleted(job) = change
            && let Some(owner) = owner_key(job)
        {
            unrecorded.insert(owner, job, Timestamp::now());
        }
        let keys = match change {
            Change::Added(job) | Change::Deleted(job) => [owner_key(job), None],
            Change::Updated { old, new } if job::affects_owner(old, new) => [owner_key(old), owner_key(new)],
            Change::Updated { .. } => return,
        };
        keys.into_iter().flatten().for_each(|key| changed.add(key));
    });

    let ready = synced!(context.cron_jobs, context.jobs);
    let (client, recorder) = (context.client(NAME), context.recorder(NAME));
    let controller = Arc::new(Controller { context: Arc::clone(context), client, recorder, alarms, deleted });
    context.spawn(NAME, queue, WORKERS, ready, move |key| {
        let controller = Arc::clone(&controller);
        async move {
            let deleted = controller.deleted.of(&key);
            controller.reconcile(&key).await?;
            controller.deleted.forget(&key, &deleted);
            Ok(())
        }
    });
}

fn owner_key(job: &Job) -> Option<NamespacedName> {
    let owner = controller_of(job).filter(|owner| owner.kind == "CronJob")?;
    Some(NamespacedName { namespace: job.namespace()?, name: owner.name.clone() })
}

impl Controller {
    async fn reconcile(&self, key: &NamespacedName) -> anyhow::Result<()> {
        let Some(cached) = self.context.cron_jobs.get(&key.namespace, &key.name) else {
            self.alarms.clear(key);
            return Ok(());
        };
        if self.plan(key, &cached, &self.cached_jobs(&cached)).is_idle(&cached) {
            return Ok(());
        }
        // The caches may not show this controller's own writes yet, and a stale status could repeat a run.
        let api: Api<CronJob> = Api::namespaced(self.client.clone(), &key.namespace);
        let found = api.get_opt(&key.name).await.with_context(|| format!("read CronJob {key}"))?;
        let Some(cron_job) = found else { return Ok(()) };
        let jobs = self.confirmed_jobs(&cron_job).await?;
        let Plan { mut status, events, start, prune, .. } = self.plan(key, &cron_job, &jobs);

        let started = match start {
            Some(start) => self.start_job(&cron_job, start, &mut status).await,
            None => Ok(()),
        };
        if status != plan::status_of(&cron_job) {
            let updated = CronJob { status: Some(status), ..cron_job.clone() };
            let written = api.replace_status(&key.name, &PostParams::default(), &updated).await;
            written.with_context(|| format!("update the status of CronJob {key}"))?;
        }
        for event in events {
            self.recorder.about(&cron_job, event.type_, event.reason, event.message);
        }
        // One Job that cannot be deleted must not keep the newer ones.
        let mut result = started;
        for job in prune {
            result = result.and(self.delete_job(&cron_job, &job).await);
        }
        result
    }

    /// Plans for the current time. Sets the alarm at once, so that a failing request cannot delay the next run.
    fn plan(&self, key: &NamespacedName, cron_job: &CronJob, jobs: &[Arc<Job>]) -> Plan {
        let plan = plan::plan(cron_job, jobs, Timestamp::now());
        if let Some(next) = plan.next {
            self.alarms.set_no_later(key.clone(), next);
        }
        plan
    }

    fn jobs_api(&self, cron_job: &CronJob) -> Api<Job> {
        Api::namespaced(self.client.clone(), &cron_job.namespace().unwrap_or_default())
    }

    /// The CronJob's Jobs in the cache, and the finished ones that were deleted since its last reconcile.
    fn cached_jobs(&self, cron_job: &CronJob) -> Vec<Arc<Job>> {
        let (key, uid) = (key_of(cron_job), cron_job.uid().unwrap_or_default());
        let mut jobs = self.context.jobs.indexed(&key.namespace, &uid);
        for deleted in self.deleted.of(&key).into_iter().filter(|job| is_controlled_by(&**job, &uid)) {
            jobs.retain(|job| job.metadata.uid != deleted.metadata.uid);
            jobs.push(deleted);
        }
        jobs
    }

    /// The CronJob's Jobs. Those on which the cache and `status.active` disagree are read from the API server.
    async fn confirmed_jobs(&self, cron_job: &CronJob) -> anyhow::Result<Vec<Arc<Job>>> {
        let status = plan::status_of(cron_job);
        let (mut jobs, unlisted): (Vec<_>, Vec<_>) = (self.cached_jobs(cron_job).into_iter())
            .partition(|job| job::outcome(job).is_some() || plan::is_active(&status, job));
        let mut doubtful: Vec<_> = unlisted.iter().map(|job| job::reference(job)).collect();
        let uncached = status.active.into_iter().flatten();
        doubtful.extend(uncached.filter(|active| jobs.iter().all(|job| job.metadata.uid != active.uid)));
        let api = self.jobs_api(cron_job);
        for reference in doubtful {
            let Some(name) = reference.name.filter(|name| !name.is_empty()) else {
                continue;
            };
            let found = api.get_opt(&name).await.with_context(|| format!("read Job {name}"))?;
            jobs.extend(found.filter(|job| job.metadata.uid == reference.uid).map(Arc::new));
        }
        Ok(jobs)
    }

    /// Deletes the Jobs to replace and creates the new one. `status` reflects each step that succeeded.
    async fn start_job(&self, cron_job: &CronJob, start: Start, status: &mut CronJobStatus) -> anyhow::Result<()> {
        for job in &start.replace {
            self.delete_job(cron_job, job).await?;
            plan::remove_active(status, job);
        }
        let (api, name) = (self.jobs_api(cron_job), start.job.name_any());
        let error = match api.create(&PostParams::default(), &start.job).await {
            Ok(job) => {
                self.recorder.about(cron_job, EventType::Normal, "SuccessfulCreate", format!("Created job {name}"));
                plan::record_start(status, &job, start.time);
                return Ok(());
            }
            Err(error) if is_namespace_terminating(&error) => return Ok(()),
            Err(error) => error,
        };
        let name_is_taken = client::error::status(&error).is_some_and(|status| status.reason == "AlreadyExists");
        if name_is_taken {
            let job = api.get(&name).await.with_context(|| format!("read Job {name}"))?;
            if is_controlled_by(&job, &cron_job.uid().unwrap_or_default()) {
                plan::record_start(status, &job, start.time);
                return Ok(());
            }
        }
        self.recorder.about(cron_job, EventType::Warning, "FailedCreate", format!("Error creating job: {error}"));
        // Another actor's Job of that name counts as this run, so there is nothing to retry.
        if name_is_taken { Ok(()) } else { Err(error).with_context(|| format!("create Job {name}")) }
    }

    async fn delete_job(&self, cron_job: &CronJob, job: &Job) -> anyhow::Result<()> {
        let name = job.name_any();
        // By default, deleting a Job orphans its Pods.
        let params = DeleteParams::background().preconditions(Preconditions { uid: job.uid(), resource_version: None });
        match self.jobs_api(cron_job).delete(&name, &params).await {
            Ok(()) => {
                self.recorder.about(cron_job, EventType::Normal, "SuccessfulDelete", format!("Deleted job {name}"));
                Ok(())
            }
            // The Job is already gone. A conflict means that another one has its name now.
            Err(error) if is_code(&error, 404) || is_code(&error, 409) => Ok(()),
            Err(error) => {
                self.recorder.about(cron_job, EventType::Warning, "FailedDelete", format!("Deleted job: {error}"));
                Err(error).with_context(|| format!("delete Job {name}"))
            }
        }
    }
}
