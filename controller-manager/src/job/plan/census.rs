//! Sorts a Job's Pods by state, and adds them to what its status has recorded.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use k8s_openapi::api::batch::v1::{JobSpec, JobStatus};

use crate::job::indexes::Indexes;
use crate::job::pod::{earlier_failures, finished_at, is_tracked};
use crate::job::policy::{self, Action};
use crate::pods::{Phase, Pod};

/// A Job's progress, including the Pods that its status does not show yet.
pub struct Census<'a> {
    pub spec: &'a JobSpec,
    pub active: Vec<&'a Arc<Pod>>,
    pub terminating: Vec<&'a Arc<Pod>>,
    /// Pods with the tracking finalizer.
    pub tracked: Vec<&'a Arc<Pod>>,
    /// The UIDs in `status.uncountedTerminatedPods`.
    pub uncounted: HashSet<&'a str>,
    pub succeeded: i32,
    pub failed: i32,
    pub succeeded_indexes: Indexes,
    pub failed_indexes: Indexes,
    /// The message of a `FailJob` rule that a Pod matches.
    pub fatal_failure: Option<String>,
    /// With `backoffLimitPerIndex`: the last failed Pod of each index that has no replacement yet. It keeps its
    /// finalizer, because its annotations are the only record of the index's failures.
    pub awaiting_replacement: HashMap<i32, &'a Arc<Pod>>,
}

impl<'a> Census<'a> {
    pub fn new(spec: &'a JobSpec, status: &'a JobStatus, pods: &'a [Arc<Pod>]) -> Self {
        let lists = status.uncounted_terminated_pods.as_ref();
        let succeeded = lists.and_then(|lists| lists.succeeded.as_deref()).unwrap_or_default();
        let failed = lists.and_then(|lists| lists.failed.as_deref()).unwrap_or_default();
        let completions = spec.completions.unwrap_or(0);
        let mut census = Self {
            spec,
            active: pods.iter().filter(|pod| pod.is_active()).collect(),
            terminating: pods.iter().filter(|pod| pod.deletion.is_some() && !pod.is_terminal()).collect(),
            tracked: pods.iter().filter(|pod| is_tracked(pod)).collect(),
            uncounted: succeeded.iter().chain(failed).map(String::as_str).collect(),
            succeeded: status.succeeded.unwrap_or(0).saturating_add(count(succeeded.len())),
            failed: status.failed.unwrap_or(0).saturating_add(count(failed.len())),
            succeeded_indexes: Indexes::parse(status.completed_indexes.as_deref(), completions),
            failed_indexes: Indexes::parse(status.failed_indexes.as_deref(), completions),
            fatal_failure: None,
            awaiting_replacement: HashMap::new(),
        };
        let new: Vec<_> = census.tracked.iter().copied().filter(|pod| census.is_unrecorded(pod)).collect();
        let failures: Vec<_> = new.iter().copied().filter(|pod| census.has_failed(pod)).collect();
        census.add_successes(new.into_iter().filter(|pod| pod.phase == Phase::Succeeded).collect());
        census.add_failures(&failures);
        census.find_awaiting_replacement(&failures);
        census
    }

    fn add_successes(&mut self, pods: Vec<&Arc<Pod>>) {
        if self.is_indexed() {
            let indexes = pods.iter().filter_map(|pod| self.index(pod));
            let indexes = indexes.filter(|index| !self.failed_indexes.contains(*index));
            self.succeeded_indexes = self.succeeded_indexes.with(indexes);
            self.succeeded = self.succeeded_indexes.count();
        } else {
            self.succeeded = self.succeeded.saturating_add(count(pods.len()));
        }
    }

    fn add_failures(&mut self, pods: &[&Arc<Pod>]) {
        let mut exhausted = Vec::new();
        for pod in pods {
            let action = self.action(pod);
            if action == Action::Ignore {
                continue;
            }
            self.failed = self.failed.saturating_add(1);
            if let Some(limit) = self.spec.backoff_limit_per_index
                && (action == Action::FailIndex || earlier_failures(pod).counted >= limit)
            {
                exhausted.extend(self.index(pod).filter(|index| !self.succeeded_indexes.contains(*index)));
            }
            if let Action::FailJob(message) = action {
                self.fatal_failure.get_or_insert(message);
            }
        }
        self.failed_indexes = self.failed_indexes.with(exhausted.into_iter());
    }

    fn find_awaiting_replacement(&mut self, failures: &[&'a Arc<Pod>]) {
        if self.spec.backoff_limit_per_index.is_none() {
            return;
        }
        let settled = self.finished_indexes().with(self.active.iter().filter_map(|pod| self.index(pod)));
        let order = |pod: &Pod| (earlier_failures(pod).total(), finished_at(pod));
        for &pod in failures {
            let Some(index) = self.index(pod).filter(|index| !settled.contains(*index)) else { continue };
            let last = self.awaiting_replacement.entry(index).or_insert(pod);
            if order(pod) > order(last) {
                *last = pod;
            }
        }
    }

    pub fn is_indexed(&self) -> bool {
        self.spec.completion_mode.as_deref() == Some("Indexed")
    }

    /// The Pod's completion index, if it is within the Job's range.
    pub fn index(&self, pod: &Pod) -> Option<i32> {
        pod.job.as_ref()?.index.filter(|index| *index < self.spec.completions.unwrap_or(0))
    }

    /// The indexes that need no further Pod.
    pub fn finished_indexes(&self) -> Indexes {
        self.succeeded_indexes.union(&self.failed_indexes)
    }

    /// Whether a tracked Pod's result has yet to enter the status. Pods without a valid index never count.
    pub fn is_unrecorded(&self, pod: &Pod) -> bool {
        !self.uncounted.contains(&*pod.uid) && (!self.is_indexed() || self.index(pod).is_some())
    }

    /// Whether a terminating Pod keeps its slot until it reaches a terminal phase.
    pub fn waits_for_termination(&self) -> bool {
        self.spec.pod_replacement_policy.as_deref() == Some("Failed") || self.spec.pod_failure_policy.is_some()
    }

    pub fn has_failed(&self, pod: &Pod) -> bool {
        match pod.phase {
            Phase::Failed => true,
            Phase::Succeeded => false,
            _ => pod.deletion.is_some() && !self.waits_for_termination(),
        }
    }

    pub fn is_awaiting_replacement(&self, pod: &Pod) -> bool {
        self.index(pod).and_then(|index| self.awaiting_replacement.get(&index)).is_some_and(|last| last.uid == pod.uid)
    }

    pub fn action(&self, pod: &Pod) -> Action {
        policy::on_failure(self.spec.pod_failure_policy.as_ref(), pod)
    }
}

/// A length as the API's counter type.
pub fn count(length: usize) -> i32 {
    i32::try_from(length).unwrap_or(i32::MAX)
}
