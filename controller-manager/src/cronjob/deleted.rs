//! Remembers finished Jobs that were deleted, until their CronJob's status has recorded them.
//!
//! With `ttlSecondsAfterFinished: 0`, a Job is gone within milliseconds. Without this, a reconcile that is a little
//! late would report the Job as missing and leave `lastSuccessfulTime` unchanged.

use std::collections::HashMap;
use std::sync::Arc;

use api::NamespacedName;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use parking_lot::Mutex;

use super::job;

/// Bounds the memory of a CronJob whose reconciles keep failing. The oldest Job is dropped first.
const MAX_JOBS_PER_CRON_JOB: usize = 16;

/// The deleted Jobs of each CronJob, without their specs.
#[derive(Default)]
pub struct DeletedJobs(Mutex<HashMap<NamespacedName, Vec<Arc<Job>>>>);

impl DeletedJobs {
    /// Remembers a deleted Job if it had finished. It gets a deletion timestamp, so that it does not count as history.
    pub fn insert(&self, owner: NamespacedName, deleted: &Job, now: Timestamp) {
        if job::outcome(deleted).is_none() {
            return;
        }
        let mut job = Job { metadata: deleted.metadata.clone(), spec: None, status: deleted.status.clone() };
        job.metadata.deletion_timestamp.get_or_insert(Time(now));
        let mut all = self.0.lock();
        let jobs = all.entry(owner).or_default();
        if jobs.len() == MAX_JOBS_PER_CRON_JOB {
            jobs.remove(0);
        }
        jobs.push(Arc::new(job));
    }

    /// The remembered Jobs of the CronJobs that have had this name.
    pub fn of(&self, owner: &NamespacedName) -> Vec<Arc<Job>> {
        self.0.lock().get(owner).cloned().unwrap_or_default()
    }

    /// Forgets Jobs from [`Self::of`], after a reconcile that began later has succeeded.
    pub fn forget(&self, owner: &NamespacedName, recorded: &[Arc<Job>]) {
        let mut all = self.0.lock();
        let Some(jobs) = all.get_mut(owner) else { return };
        jobs.retain(|job| recorded.iter().all(|other| !Arc::ptr_eq(job, other)));
        if jobs.is_empty() {
            all.remove(owner);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn finished_jobs_are_kept_up_to_a_limit_until_they_are_recorded() {
        let (deleted, owner, now) = (DeletedJobs::default(), NamespacedName::new("ns", "c"), Timestamp::UNIX_EPOCH);
        let status = json!({"conditions": [{"type": "Complete", "status": "True"}]});
        let finished: Job = serde_json::from_value(json!({"status": status})).unwrap();
        deleted.insert(owner.clone(), &Job::default(), now);
        assert!(deleted.of(&owner).is_empty());

        (0..=MAX_JOBS_PER_CRON_JOB).for_each(|_| deleted.insert(owner.clone(), &finished, now));
        let recorded = deleted.of(&owner);
        assert_eq!(recorded.len(), MAX_JOBS_PER_CRON_JOB);
        deleted.insert(owner.clone(), &finished, now);
        deleted.forget(&owner, &recorded);
        assert_eq!(deleted.of(&owner).len(), 1);
        deleted.forget(&owner, &deleted.of(&owner));
        assert!(deleted.0.lock().is_empty());
    }
}
