//! Decides whether a Job has succeeded or failed.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{JobSpec, JobStatus};

use super::census::Census;
use crate::conditions;
use crate::job::{FAILURE_TARGET, SUCCESS_CRITERIA_MET, policy};

/// How a Job ends. It never changes once the status has its interim condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    pub is_success: bool,
    pub reason: String,
    pub message: String,
}

impl Outcome {
    fn success(reason: &str, message: &str) -> Self {
        Self { is_success: true, reason: reason.to_owned(), message: message.to_owned() }
    }

    fn failure(reason: &str, message: &str) -> Self {
        Self { is_success: false, ..Self::success(reason, message) }
    }

    /// The outcome that an interim condition has fixed.
    pub fn recorded(status: &JobStatus) -> Option<Self> {
        let types = [SUCCESS_CRITERIA_MET, FAILURE_TARGET];
        let type_ = types.into_iter().find(|type_| conditions::is_true(&status.conditions, type_))?;
        let condition = conditions::find(&status.conditions, type_)?;
        Some(Self {
            is_success: type_ == SUCCESS_CRITERIA_MET,
            reason: condition.reason.clone().unwrap_or_default(),
            message: condition.message.clone().unwrap_or_default(),
        })
    }

    /// `None` while the Job should continue. Failure takes precedence over success.
    pub fn decide(census: &Census<'_>, until_deadline: Option<SignedDuration>) -> Option<Self> {
        let spec = census.spec;
        if let Some(message) = &census.fatal_failure {
            return Some(Self::failure("PodFailurePolicy", message));
        }
        if exceeds_backoff_limit(census) {
            return Some(Self::failure("BackoffLimitExceeded", "Job has reached the specified backoff limit"));
        }
        if until_deadline.is_some_and(|left| !left.is_positive()) {
            return Some(Self::failure("DeadlineExceeded", "Job was active longer than specified deadline"));
        }
        let (failed_indexes, completions) = (census.failed_indexes.count(), spec.completions.unwrap_or(1));
        if spec.max_failed_indexes.is_some_and(|max| failed_indexes > max) {
            let message = "Job has exceeded the specified maximal number of failed indexes";
            return Some(Self::failure("MaxFailedIndexesExceeded", message));
        }
        if failed_indexes > 0 && census.finished_indexes().count() >= completions {
            return Some(Self::failure("FailedIndexes", "Job has failed indexes"));
        }
        if let Some(success_policy) = &spec.success_policy
            && let Some(position) = policy::success_rule(success_policy, completions, &census.succeeded_indexes)
        {
            return Some(Self::success("SuccessPolicy", &format!("Matched rules at index {position}")));
        }
        (census.succeeded >= completions && census.active.is_empty())
            .then(|| Self::success("CompletionsReached", "Reached expected number of succeeded pods"))
    }
}

fn exceeds_backoff_limit(census: &Census<'_>) -> bool {
    let limit = census.spec.backoff_limit.unwrap_or(i32::MAX);
    let restart_policy = census.spec.template.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref());
    let running = census.active.iter().chain(&census.terminating).filter_map(|pod| pod.job.as_ref());
    let restarts = running.fold(0, |sum: i32, details| sum.saturating_add(details.restarts));
    census.failed > limit || (restart_policy == Some("OnFailure") && restarts >= limit.max(1))
}

/// The time left of `activeDeadlineSeconds`: negative once it has passed, `None` if no deadline is running.
pub fn until_deadline(spec: &JobSpec, status: &JobStatus, now: Timestamp) -> Option<SignedDuration> {
    let allowed = SignedDuration::from_secs(spec.active_deadline_seconds.filter(|_| spec.suspend != Some(true))?);
    Some(allowed.saturating_sub(now.duration_since(status.start_time.as_ref()?.0)))
}
