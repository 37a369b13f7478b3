//! An App's `status`. Times are in RFC 3339.

use serde::{Deserialize, Serialize};

use crate::{Failure, Step};

/// How many runs an App keeps, with their logs.
pub const MAX_RUNS: usize = 10;
/// How many warnings a run keeps.
pub const MAX_WARNINGS: usize = 10;

/// True if the newest revision is live, or the one that a user rolled back to. Unknown during a run's first attempt.
/// If false, its reason and message name the cause.
pub const READY: &str = "Ready";
/// True while a run is under way.
pub const RECONCILING: &str = "Reconciling";

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    pub observed_generation: i64,
    pub conditions: Vec<Condition>,
    /// The last good revision.
    pub last_applied_revision: Option<String>,
    pub last_attempted_revision: Option<String>,
    /// The value of [`crate::POLL_ANNOTATION`] that the last poll handled.
    pub last_handled_reconcile_at: Option<String>,
    /// The values of [`crate::RETRY_ANNOTATION`] and [`crate::ROLLBACK_ANNOTATION`] that started a run.
    pub last_handled_retry: Option<String>,
    pub last_handled_rollback: Option<String>,
    /// The hash of the spec that went with `last_attempted_revision`.
    pub last_attempted_spec: Option<String>,
    /// A user has rolled back, so `last_attempted_revision` is not deployed again.
    pub held: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub promotion: Option<crate::promotion::State>,
    /// The newest first.
    pub runs: Vec<Run>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Condition {
    #[serde(rename = "type")]
    pub kind: String,
    pub status: ConditionStatus,
    pub reason: String,
    pub message: String,
    pub last_transition_time: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum ConditionStatus {
    True,
    False,
    Unknown,
}

/// One attempt to deploy one revision.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Run {
    /// Counts the App's runs from 1.
    pub number: u64,
    pub trigger: Trigger,
    pub revision: String,
    /// Such as `refs/heads/main`.
    pub reference: String,
    /// The hash of the spec's fields that affect what is deployed.
    pub spec_hash: String,
    /// How often it was started again, after a fault of the environment.
    pub retries: u32,
    /// The first line of the commit message.
    pub subject: String,
    pub outcome: Outcome,
    pub started_at: String,
    /// The steps that have started, in order.
    pub steps: Vec<StepTime>,
    pub failure: Option<Failure>,
    /// What did not fail the run, but the user should act on. At most [`MAX_WARNINGS`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The state of the new replicas that are tried first, with their counts. It stays when the run has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub canary: Option<String>,
    /// It rendered the same objects as an earlier good run, so it applied nothing and ran no hook.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unchanged: bool,
    /// The App from which its release was promoted, as `NAMESPACE/NAME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub promoted_from: Option<String>,
}

/// Why a run started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub enum Trigger {
    /// The source has another revision.
    #[default]
    Revision,
    /// The App's spec changed.
    Spec,
    /// A user asked to try the newest revision again.
    Retry,
    /// A user asked for an earlier good revision.
    Rollback,
    /// An image of the live revision was lost.
    Rebuild,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub enum Outcome {
    #[default]
    Running,
    /// It passed, and is the last good version.
    Live,
    /// It was live until a later run passed.
    Replaced,
    /// It failed, and nothing was undone: it had applied nothing, no good version exists, or rollbacks are off.
    Failed,
    /// It failed, and the last good version was applied again.
    RolledBack,
    /// A newer revision or a request of the user ended it.
    Canceled,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct StepTime {
    pub step: Step,
    /// Absent while it runs.
    pub milliseconds: Option<u64>,
}
