//! The Jobs of a CronJob: how they are built and named, and what the controller reads from them.

use std::fmt;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::ObjectReference;
use kube::ResourceExt as _;
use kube::api::ObjectMeta;

use crate::conditions;
use crate::owner::{controller_of, controller_ref};

const SCHEDULED_TIME_ANNOTATION: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

/// How a Job finished. Displays as the type of its condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Complete,
    Failed,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Complete => "Complete",
            Self::Failed => "Failed",
        })
    }
}

/// `None` while the Job is unfinished.
pub fn outcome(job: &Job) -> Option<Outcome> {
    let list = &job.status.as_ref()?.conditions;
    if conditions::is_true(list, "Complete") {
        return Some(Outcome::Complete);
    }
    conditions::is_true(list, "Failed").then_some(Outcome::Failed)
}

/// Whether an update of a Job can change its CronJob's plan. Progress of its Pods cannot.
pub fn affects_owner(old: &Job, new: &Job) -> bool {
    old.metadata.uid != new.metadata.uid || controller_of(old) != controller_of(new) || outcome(old) != outcome(new)
}

/// The name of the Job for a scheduled time: the CronJob's name and the minutes since the Unix epoch.
pub fn name(cron_job: &CronJob, time: Timestamp) -> String {
    format!("{}-{}", cron_job.name_any(), time.as_second() / 60)
}

/// The Job for a scheduled time. `zone` is the time zone in which its annotation states that time.
pub fn from_template(cron_job: &CronJob, time: Timestamp, zone: &TimeZone) -> Job {
    let template = cron_job.spec.job_template.clone();
    let ObjectMeta { labels, annotations, .. } = template.metadata.unwrap_or_default();
    let offset = zone.to_offset(time);
    let scheduled = if offset.is_zero() { time.to_string() } else { time.display_with_offset(offset).to_string() };
    let mut annotations = annotations.unwrap_or_default();
    annotations.insert(SCHEDULED_TIME_ANNOTATION.to_owned(), scheduled);
    let metadata = ObjectMeta {
        name: Some(name(cron_job, time)),
        namespace: cron_job.namespace(),
        labels,
        annotations: Some(annotations),
        owner_references: Some(vec![controller_ref(cron_job)]),
        ..ObjectMeta::default()
    };
    Job { metadata, spec: template.spec, status: None }
}

/// The time for which the controller created this Job. `None` for others, such as from `kubectl create job --from`.
pub fn scheduled_time(cron_job: &CronJob, job: &Job) -> Option<Timestamp> {
    let time = job.annotations().get(SCHEDULED_TIME_ANNOTATION)?.parse().ok()?;
    (job.name_any() == name(cron_job, time)).then_some(time)
}

/// The Job's entry in `status.active`.
pub fn reference(job: &Job) -> ObjectReference {
    ObjectReference { resource_version: job.resource_version(), ..client::events::reference(job) }
}
