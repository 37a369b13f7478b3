//! What a pending Pod's status says about its last scheduling attempt.

use crate::model::PodInfo;

/// The reason of a false `PodScheduled` condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// No node fits. The Pod waits for the cluster to change.
    Unschedulable,
    /// An operation failed. The Pod is retried after a backoff.
    SchedulerError,
}

impl Failure {
    /// As it is written in the condition.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unschedulable => "Unschedulable",
            Self::SchedulerError => "SchedulerError",
        }
    }
}

/// The `PodScheduled` condition and `nominatedNodeName`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub reason: Failure,
    pub message: String,
    pub nominated_node: Option<String>,
}

impl Report {
    /// Whether the Pod's status already says this, for its current generation.
    pub fn is_shown_by(&self, pod: &PodInfo) -> bool {
        let Some(condition) = pod.unscheduled.as_deref() else { return false };
        condition.reason.as_deref() == Some(self.reason.as_str())
            && condition.message.as_ref() == Some(&self.message)
            && condition.observed_generation == pod.generation()
            && pod.nominated_node() == self.nominated_node.as_deref()
    }
}
