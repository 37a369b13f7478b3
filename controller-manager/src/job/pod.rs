//! What the Pod cache stores for the Job controller, and the Pods that it creates.

use client::sparse;
use compact_str::CompactString;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{EnvVar, EnvVarSource, ObjectFieldSelector, Pod as ApiPod};
use kube::ResourceExt;
use views::{ConditionStatus, ConditionType, PodPhase};

use crate::pod_control;
use crate::pods::Pod;

/// Keeps a Pod in the API until its Job's status has recorded it.
pub const TRACKING_FINALIZER: &str = "batch.kubernetes.io/job-tracking";
/// Both a label and an annotation.
const COMPLETION_INDEX: &str = "batch.kubernetes.io/job-completion-index";
const FAILURE_COUNT: &str = "batch.kubernetes.io/job-index-failure-count";
const IGNORED_FAILURE_COUNT: &str = "batch.kubernetes.io/job-index-ignored-failure-count";
const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";
/// The API server truncates a longer `generateName`, which would cut off the index.
const MAX_GENERATE_NAME: usize = 58;

/// The fields that only Pods of Jobs need. Other Pods pay one null pointer for them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodDetails {
    /// The Pod has the tracking finalizer.
    pub tracked: bool,
    pub index: Option<i32>,
    pub earlier_failures: IndexFailures,
    /// The sum over all containers and init containers.
    pub restarts: i32,
    /// Only for a Pod that is terminal or being deleted.
    pub finished: Option<Timestamp>,
    /// Containers that exited with a code other than 0; init containers last.
    pub exits: Box<[Exit]>,
    /// Only for a Pod that has failed or is being deleted.
    pub conditions: Box<[Condition]>,
}

/// How often the earlier Pods of an index failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IndexFailures {
    pub counted: i32,
    /// Matched by an `Ignore` rule: these lengthen the back-off but do not count towards the limit.
    pub ignored: i32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exit {
    pub container: CompactString,
    pub code: i32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    pub type_: CompactString,
    pub status: CompactString,
}

impl IndexFailures {
    pub fn total(self) -> i32 {
        self.counted.saturating_add(self.ignored)
    }
}

impl PodDetails {
    /// `None` unless a Job owns the Pod or it has the tracking finalizer.
    pub fn of(pod: &sparse::Pod) -> Option<Box<Self>> {
        let (meta, status) = (&pod.metadata, &pod.status);
        let tracked = meta.finalizers.iter().flatten().any(|name| name == TRACKING_FINALIZER);
        if !tracked && !meta.owner_references.iter().flatten().any(|owner| owner.kind == "Job") {
            return None;
        }
        let number = |text: &Option<String>| text.as_deref()?.parse().ok().filter(|number: &i32| *number >= 0);
        let containers = || status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
        let exits = containers().filter_map(|container| {
            let code = container.state.terminated.as_ref()?.exit_code;
            (code != 0).then(|| Exit { container: container.name.as_str().into(), code })
        });
        let phase = status.phase.as_deref().and_then(PodPhase::parse);
        let may_count_as_failed = phase == Some(PodPhase::Failed) || meta.deletion_timestamp.is_some();
        let conditions = status.conditions.iter().flatten().filter(|_| may_count_as_failed);
        let ended = matches!(phase, Some(PodPhase::Succeeded | PodPhase::Failed)) || meta.deletion_timestamp.is_some();
        Some(Box::new(Self {
            tracked,
            index: number(&meta.annotations.job_completion_index),
            earlier_failures: IndexFailures {
                counted: number(&meta.annotations.job_index_failure_count).unwrap_or(0),
                ignored: number(&meta.annotations.job_index_ignored_failure_count).unwrap_or(0),
            },
            restarts: containers().fold(0, |sum, container| sum.saturating_add(container.restart_count)),
            finished: if ended { finish_time(pod) } else { None },
            exits: exits.collect(),
            conditions: conditions
                .map(|one| Condition { type_: one.type_.as_str().into(), status: one.status.as_str().into() })
                .collect(),
        }))
    }
}

/// The best available estimate of when a Pod ended. Back-off delays start there.
fn finish_time(pod: &sparse::Pod) -> Option<Timestamp> {
    let (meta, status) = (&pod.metadata, &pod.status);
    let is_sidecar = |name: &str| pod.spec.init_containers.iter().flatten().any(|c| c.name == name && c.is_sidecar());
    let sidecars = status.init_container_statuses.iter().flatten().filter(|container| is_sidecar(&container.name));
    let containers = status.container_statuses.iter().flatten().chain(sidecars);
    let exited: Option<Vec<Timestamp>> =
        containers.map(|container| Some(container.state.terminated.as_ref()?.finished_at.as_ref()?.0)).collect();
    let unready = || {
        let ready =
            status.conditions.iter().flatten().find(|one| {
                one.type_ == ConditionType::Ready.as_str() && one.status == ConditionStatus::False.as_str()
            })?;
        Some(ready.last_transition_time.as_ref()?.0)
    };
    let deleted = || {
        let grace = SignedDuration::from_secs(meta.deletion_grace_period_seconds.unwrap_or(0));
        meta.deletion_timestamp.as_ref()?.0.checked_sub(grace).ok()
    };
    let created = meta.creation_timestamp.as_ref().map(|time| time.0);
    exited.and_then(|times| times.into_iter().max()).or_else(unready).or_else(deleted).or(created)
}

pub fn is_tracked(pod: &Pod) -> bool {
    pod.job.as_ref().is_some_and(|details| details.tracked)
}

pub fn finished_at(pod: &Pod) -> Timestamp {
    pod.job.as_ref().and_then(|details| details.finished).unwrap_or(Timestamp::UNIX_EPOCH)
}

pub fn earlier_failures(pod: &Pod) -> IndexFailures {
    pod.job.as_ref().map(|details| details.earlier_failures).unwrap_or_default()
}

/// A Pod to create.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NewPod {
    /// Set for an Indexed Job.
    pub index: Option<i32>,
    /// Set for a Job with `backoffLimitPerIndex`.
    pub earlier_failures: Option<IndexFailures>,
}

impl NewPod {
    /// The object to send to the API server.
    pub fn build(self, job: &Job) -> ApiPod {
        let empty = Default::default();
        let mut pod = pod_control::from_template(job.spec.as_ref().map_or(&empty, |spec| &spec.template), job);
        if !pod.finalizers().iter().any(|name| name == TRACKING_FINALIZER) {
            pod.finalizers_mut().push(TRACKING_FINALIZER.to_owned());
        }
        let Some(index) = self.index else { return pod };
        let (name, suffix) = (job.name_any(), format!("-{index}-"));
        let prefix: String = name.chars().take(MAX_GENERATE_NAME - suffix.len()).collect();
        pod.metadata.generate_name = Some(prefix + &suffix);
        pod.labels_mut().insert(COMPLETION_INDEX.to_owned(), index.to_string());
        pod.annotations_mut().insert(COMPLETION_INDEX.to_owned(), index.to_string());
        if let Some(failures) = self.earlier_failures {
            pod.annotations_mut().insert(FAILURE_COUNT.to_owned(), failures.counted.to_string());
            if failures.ignored > 0 {
                pod.annotations_mut().insert(IGNORED_FAILURE_COUNT.to_owned(), failures.ignored.to_string());
            }
        }
        let spec = pod.spec.get_or_insert_default();
        spec.hostname = Some(format!("{name}-{index}"));
        for container in spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()) {
            let env = container.env.get_or_insert_default();
            if !env.iter().any(|variable| variable.name == INDEX_VARIABLE) {
                env.push(index_variable());
            }
        }
        pod
    }
}

fn index_variable() -> EnvVar {
    let field = ObjectFieldSelector { api_version: None, field_path: format!("metadata.labels['{COMPLETION_INDEX}']") };
    let source = EnvVarSource { field_ref: Some(field), ..EnvVarSource::default() };
    EnvVar { name: INDEX_VARIABLE.to_owned(), value: None, value_from: Some(source) }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn an_indexed_pod_carries_its_index() {
        let name = "j".repeat(60);
        let own = json!([{"name": INDEX_VARIABLE, "value": "mine"}]);
        let spec = json!({"initContainers": [{"name": "i"}], "containers": [{"name": "c", "env": own}]});
        let job = json!({"metadata": {"name": name}, "spec": {"template": {"spec": spec}}});
        let new = NewPod { index: Some(12), earlier_failures: Some(IndexFailures { counted: 1, ignored: 2 }) };
        let pod = serde_json::to_value(new.build(&serde_json::from_value(job).unwrap())).unwrap();
        assert_eq!(pod["metadata"]["generateName"], format!("{}-12-", "j".repeat(54)));
        assert_eq!(pod["spec"]["hostname"], format!("{name}-12"));
        assert_eq!(pod["spec"]["initContainers"][0]["env"][0]["name"], INDEX_VARIABLE);
        assert_eq!(pod["spec"]["containers"][0]["env"], own);
        let cached: Pod = serde_json::from_value(pod).unwrap();
        assert!(is_tracked(&cached));
        assert_eq!(Some(earlier_failures(&cached)), new.earlier_failures);
        assert_eq!(cached.job.unwrap().index, Some(12));
    }

    #[test]
    fn other_pods_have_no_details() {
        assert!(serde_json::from_value::<Pod>(json!({"metadata": {"name": "p"}})).unwrap().job.is_none());
    }
}
