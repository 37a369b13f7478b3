//! One reconcile of an autoscaler: observations in; the new replica count, status and events out. Pure.

use std::cmp::Ordering;

use api::labels::Selector;
use client::EventType;
use client::sparse::Pod;
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec as Spec, HorizontalPodAutoscalerStatus, MetricStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use semantics::autoscaling::SCALED_TO_ZERO;

use super::behavior::{self, Change, History, Limit};
use super::calculator::Calculator;
use super::metric::{self, Metric};
use super::pod::Sample;
use crate::conditions::{self, Status, Update};
use crate::sleep::Template;

const ABLE_TO_SCALE: &str = "AbleToScale";
const SCALING_ACTIVE: &str = "ScalingActive";
const SCALING_LIMITED: &str = "ScalingLimited";
/// Reasons of `AbleToScale` that a later reconcile reads.
const RESCALING: &str = "Rescaling";
const FAILED_UPDATE_SCALE: &str = "FailedUpdateScale";

/// The target's scale subresource and what was measured for it.
#[derive(Debug, Default)]
pub struct Observed {
    /// `spec.replicas` of the scale.
    pub replicas: i32,
    /// `status.replicas` of the scale.
    pub running: i32,
    /// `status.selector` of the scale.
    pub selector: String,
    /// The Pods that the selector matches. This and the following fields matter only if [`needs_metrics`].
    pub pods: Vec<Pod>,
    /// The autoscalers of the namespace whose selectors are known, this one included, as `namespace/name`.
    pub autoscalers: Vec<(String, Selector)>,
    /// For each entry of `spec.metrics`, its samples or the reason why there are none.
    pub samples: Vec<Result<Vec<Sample>, String>>,
    /// Set if the samples of the built-in metrics may be too low.
    pub gap: Option<Gap>,
    /// Only a template that works lets the target sleep.
    pub template: Template,
}

/// Why some of a Service's traffic is unknown.
#[derive(Debug)]
pub enum Gap {
    /// The nodes have only just begun to measure it.
    WarmingUp,
    SilentNode(String),
}

/// An event to record on the autoscaler.
#[derive(Debug)]
pub struct Event {
    pub type_: EventType,
    pub reason: &'static str,
    pub message: String,
}

/// A change of the target's replica count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rescale {
    pub from: i32,
    pub to: i32,
    pub reason: String,
}

/// What to write. If `rescale` is set, the status is complete only after [`Plan::rescaled`].
#[derive(Debug)]
pub struct Plan {
    pub rescale: Option<Rescale>,
    /// What the metrics ask for, before stabilization and limits.
    pub recommended: Option<i32>,
    pub status: HorizontalPodAutoscalerStatus,
    pub events: Vec<Event>,
    now: Timestamp,
    /// The autoscaler's `metadata.generation`. One that an earlier release has stored may have none.
    generation: Option<i64>,
    has_behavior: bool,
}

/// The highest replica count that a metric asks for.
struct Recommendation {
    replicas: i32,
    metric: String,
}

/// Whether metrics decide the replica count. Otherwise scaling is disabled, or the count is out of range.
pub fn needs_metrics(autoscaler: &HorizontalPodAutoscaler, replicas: i32) -> bool {
    let spec = &autoscaler.spec;
    !is_disabled(autoscaler, replicas) && (behavior::min_replicas(spec)..=spec.max_replicas).contains(&replicas)
}

/// Whether the status is the result of a reconcile of the current spec.
pub fn is_observed(autoscaler: &HorizontalPodAutoscaler) -> bool {
    let able = autoscaler.status.as_ref().and_then(|status| conditions::find(&status.conditions, ABLE_TO_SCALE));
    able.is_some_and(|condition| condition.observed_generation == autoscaler.metadata.generation)
}

/// Whether the target has no replicas because someone else scaled it to 0.
pub fn is_disabled(autoscaler: &HorizontalPodAutoscaler, replicas: i32) -> bool {
    replicas == 0 && !autoscaler.status.as_ref().is_some_and(has_scaled_to_zero)
}

/// Whether the status says that the autoscaler has put its target to sleep.
pub fn has_scaled_to_zero(status: &HorizontalPodAutoscalerStatus) -> bool {
    status.conditions.iter().flatten().any(|it| it.type_ == SCALED_TO_ZERO && it.status == Status::True.as_str())
}

fn able_to_scale_reason(status: &HorizontalPodAutoscalerStatus) -> Option<&str> {
    conditions::find(&status.conditions, ABLE_TO_SCALE)?.reason.as_deref()
}

/// Whether a rescale is preceded by [`Plan::announcement`]. Requests are waiting for a target that wakes, and the
/// retries of a refused rescale would make the condition flap.
pub fn needs_announcement(autoscaler: &HorizontalPodAutoscaler, rescale: &Rescale) -> bool {
    rescale.from > 0 && autoscaler.status.as_ref().and_then(able_to_scale_reason) != Some(FAILED_UPDATE_SCALE)
}

/// Decides one reconcile. `observed` is an error if the target's scale could not be read.
pub fn plan(
    autoscaler: &HorizontalPodAutoscaler,
    observed: Result<&Observed, &str>,
    history: &mut History,
    now: Timestamp,
) -> Plan {
    let status = autoscaler.status.clone().unwrap_or_default();
    let (generation, has_behavior) = (autoscaler.metadata.generation, autoscaler.spec.behavior.is_some());
    let mut plan = Plan { rescale: None, recommended: None, status, events: Vec::new(), now, generation, has_behavior };
    match observed {
        Ok(observed) => plan.decide(&autoscaler.spec, observed, history),
        Err(error) => {
            plan.warn("FailedGetScale", error);
            let message = format!("the HPA controller was unable to get the target's current scale: {error}");
            plan.set(ABLE_TO_SCALE, Status::False, "FailedGetScale", &message);
        }
    }
    plan
}

impl Plan {
    /// Whether the scale or a metric could not be read or used.
    pub fn has_warnings(&self) -> bool {
        self.events.iter().any(|event| matches!(event.type_, EventType::Warning))
    }

    /// Records that the target is scaled to zero. The status must be stored before that happens: a target at zero
    /// without this condition would never wake.
    pub fn announce_sleep(&mut self) {
        self.set(SCALED_TO_ZERO, Status::True, "ScaledToZero", "the HPA controller scaled the workload to zero");
    }

    /// The status to store before a rescale. If the leader dies before it stores the result, the next one can tell from
    /// it that the autoscaler has changed the replica count, and not a user.
    pub fn announcement(&self) -> HorizontalPodAutoscalerStatus {
        let mut announced = Self { rescale: None, status: self.status.clone(), events: Vec::new(), ..*self };
        announced.set(ABLE_TO_SCALE, Status::True, RESCALING, "the HPA controller is updating the target scale");
        announced.status.desired_replicas = self.status.current_replicas.unwrap_or(0);
        announced.status
    }

    /// Keeps one replica instead of none, for another stabilization window.
    pub fn stay_awake(&mut self, spec: &Spec, history: &mut History) {
        let Some(Rescale { from, reason, .. }) = self.rescale.take() else { return };
        history.stabilize(spec, from, 1, self.now);
        self.scale(from, 1, &reason);
    }

    /// Reduces a scale-down so that this many replicas stay, because their Pods are working on requests.
    pub fn keep_busy_replicas(&mut self, needed: i32) {
        let Some(Rescale { from, reason, .. }) = self.rescale.take() else { return };
        let message = "the scale-down waits for requests in progress, for up to 5 minutes";
        self.set(ABLE_TO_SCALE, Status::True, "RequestsInProgress", message);
        self.scale(from, needed.min(from), &reason);
    }

    fn note_awake(&mut self) {
        let message = "the HPA controller did not scale the workload to zero";
        self.set(SCALED_TO_ZERO, Status::False, "NotScaledToZero", message);
    }

    /// Completes the plan with the result of its rescale.
    pub fn rescaled(&mut self, result: Result<(), String>, history: &mut History) {
        let Some(Rescale { from, to, reason }) = self.rescale.take() else { return };
        let summary = format!("New size: {to}; reason: {reason}");
        if let Err(error) = result {
            self.warn("FailedRescale", &format!("{summary}; error: {error}"));
            let message = format!("the HPA controller was unable to update the target scale: {error}");
            return self.set(ABLE_TO_SCALE, Status::False, FAILED_UPDATE_SCALE, &message);
        }
        if to > 0 {
            self.note_awake();
        }
        history.record_change(Change { at: self.now, replicas: to - from, had_behavior: self.has_behavior });
        self.events.push(Event { type_: EventType::Normal, reason: "SuccessfulRescale", message: summary });
        let message = format!("the HPA controller was able to update the target scale to {to}");
        self.set(ABLE_TO_SCALE, Status::True, "SucceededRescale", &message);
        self.status.desired_replicas = to;
        self.status.last_scale_time = Some(Time(self.now));
    }

    fn decide(&mut self, spec: &Spec, observed: &Observed, history: &mut History) {
        let current = observed.replicas;
        history.seed(current, self.now);
        if able_to_scale_reason(&self.status) == Some(RESCALING) && self.status.current_replicas != Some(current) {
            self.status.last_scale_time = Some(Time(self.now));
        }
        let message = "the HPA controller was able to get the target's current scale";
        self.set(ABLE_TO_SCALE, Status::True, "SucceededGetScale", message);
        self.status.observed_generation = self.generation;
        // It changes only with a rescale, and `kubectl wait` would ignore it after the next edit of the spec.
        self.confirm(SCALED_TO_ZERO);
        // The API omits a zero, and an unchanged status must compare equal to the stored one.
        self.status.current_replicas = Some(current).filter(|replicas| *replicas != 0);
        self.status.current_metrics = None;
        let was_asleep = has_scaled_to_zero(&self.status);
        if current > 0 && was_asleep {
            // Someone else woke it, so it gets a whole window before it sleeps again.
            history.stabilize(spec, current, current, self.now);
            self.note_awake();
        }
        if current == 0 && !was_asleep {
            if behavior::min_replicas(spec) == 0 {
                *history = History::default();
            }
            let message = "scaling is disabled since the replica count of the target is zero";
            self.set(SCALING_ACTIVE, Status::False, "ScalingDisabled", message);
            self.status.desired_replicas = 0;
        } else if current == 0 && observed.template == Template::Untried {
            history.stabilize(spec, 0, 1, self.now);
            self.scale(0, 1, "The Pod template has changed, and only a running Pod shows whether it works");
        } else if current > spec.max_replicas {
            self.scale(current, spec.max_replicas, "Current number of replicas above Spec.MaxReplicas");
        } else if current < behavior::min_replicas(spec) {
            self.scale(current, behavior::min_replicas(spec), "Current number of replicas below Spec.MinReplicas");
        } else {
            match self.check_selector(observed).and_then(|()| self.recommend(spec, observed)) {
                Ok(recommendation)
                    if recommendation.replicas == 0 && current > 0 && observed.template != Template::Works =>
                {
                    self.follow(spec, current, &Recommendation { replicas: 1, ..recommendation }, history);
                    let message = "the workload stays awake until it has started, and no rollout is under way";
                    self.set(ABLE_TO_SCALE, Status::True, "WorkloadNotSettled", message);
                }
                Ok(recommendation) => self.follow(spec, current, &recommendation, history),
                Err(error) => {
                    // The time in which traffic was unknown does not count towards a stabilization window.
                    if observed.gap.is_some() {
                        history.stabilize(spec, current, current, self.now);
                    }
                    self.warn("FailedComputeMetricsReplicas", &error);
                }
            }
        }
    }

    /// Fails unless the selector is valid and no other autoscaler selects one of its Pods.
    fn check_selector(&mut self, observed: &Observed) -> Result<(), String> {
        let selector = &observed.selector;
        if selector.is_empty() {
            self.warn("SelectorRequired", "selector is required");
            self.set(SCALING_ACTIVE, Status::False, "InvalidSelector", "the HPA target's scale is missing a selector");
            return Err("selector is required".to_owned());
        }
        let selects_a_pod =
            |other: &Selector| observed.pods.iter().any(|pod| other.matches(&pod.metadata.labels.as_ref()));
        let selecting = observed.autoscalers.iter().filter(|(_, other)| selects_a_pod(other));
        let names: Vec<&str> = selecting.map(|(name, _)| name.as_str()).collect();
        let (reason, message) = match Selector::parse(selector) {
            Err(error) => ("InvalidSelector", format!("the selector of the HPA target's scale is invalid: {error}")),
            Ok(_) if names.len() > 1 => (
                "AmbiguousSelector",
                format!("pods by selector {selector} are controlled by multiple HPAs: [{}]", names.join(" ")),
            ),
            Ok(_) => return Ok(()),
        };
        self.warn(reason, &message);
        self.set(SCALING_ACTIVE, Status::False, reason, &message);
        Err(message)
    }

    /// Evaluates every metric. While one fails, the others may scale up but not down.
    fn recommend(&mut self, spec: &Spec, observed: &Observed) -> Result<Recommendation, String> {
        let calculator = Calculator {
            replicas: observed.replicas,
            running: observed.running,
            pods: &observed.pods,
            tolerance: behavior::tolerance(spec),
            now: self.now,
        };
        let sleeps_when_idle = super::wakes_on_requests(spec);
        let (mut highest, mut statuses, mut failures) = (None::<Recommendation>, Vec::new(), Vec::new());
        for (entry, samples) in spec.metrics.iter().flatten().zip(&observed.samples) {
            if observed.replicas == 0 && Metric::parse(entry).is_ok_and(|metric| metric.source.is_per_pod()) {
                statuses.push(MetricStatus::default());
                continue;
            }
            let evaluated = Metric::parse(entry).and_then(|metric| {
                let samples = samples.as_ref().map_err(|error| metric.failure(error))?;
                let mut proposal = calculator.propose(&metric, samples).map_err(|error| metric.failure(&error))?;
                if metric.source.traffic().is_some() {
                    proposal.replicas = observed.bound(proposal.replicas, samples).map_err(|it| metric.failure(&it))?;
                }
                Ok((metric, proposal))
            });
            match evaluated {
                Ok((metric, mut proposal)) => {
                    statuses.push(metric.status(proposal.level));
                    // A running Pod always uses some CPU and memory, which must not keep it awake.
                    if sleeps_when_idle && metric.source.is_per_pod() && proposal.replicas == 1 {
                        proposal.replicas = 0;
                    }
                    if highest
                        .as_ref()
                        .is_none_or(|highest| highest.replicas == 0 || proposal.replicas > highest.replicas)
                    {
                        highest = Some(Recommendation { replicas: proposal.replicas, metric: metric.title() });
                    }
                }
                Err(error) => {
                    // Clients match statuses to metrics by position, so a failed metric keeps an empty entry.
                    statuses.push(MetricStatus::default());
                    self.warn(metric::failure_reason(entry), &error);
                    failures.push((metric::failure_reason(entry), error));
                }
            }
        }
        let total = statuses.len();
        self.status.current_metrics = Some(statuses).filter(|statuses| !statuses.is_empty());
        if let Some(highest) = highest.filter(|highest| failures.is_empty() || highest.replicas >= observed.replicas) {
            let message = format!("the HPA was able to successfully calculate a replica count from {}", highest.metric);
            self.set(SCALING_ACTIVE, Status::True, "ValidMetricFound", &message);
            return Ok(highest);
        }
        let (reason, error) =
            failures.first().map_or(("InvalidMetricSourceType", "no metrics"), |(reason, error)| (*reason, error));
        self.set(
            SCALING_ACTIVE,
            Status::False,
            reason,
            &format!("the HPA was unable to compute the replica count: {error}"),
        );
        Err(format!("invalid metrics ({} invalid out of {total}), first error is: {error}", failures.len()))
    }

    /// Moves toward a recommendation as far as stabilization, rate limits and the replica range allow.
    fn follow(&mut self, spec: &Spec, current: i32, recommendation: &Recommendation, history: &mut History) {
        let recommended = recommendation.replicas;
        self.recommended = Some(recommended);
        let stabilized = history.stabilize(spec, current, recommended, self.now);
        let (reason, message) = match stabilized.cmp(&recommended) {
            Ordering::Equal => ("ReadyForNewScale", "recommended size matches current size"),
            Ordering::Greater => (
                "ScaleDownStabilized",
                "recent recommendations were higher than current one, applying the highest recent recommendation",
            ),
            Ordering::Less => (
                "ScaleUpStabilized",
                "recent recommendations were lower than current one, applying the lowest recent recommendation",
            ),
        };
        self.set(ABLE_TO_SCALE, Status::True, reason, message);

        let (desired, limit) = history.limit(spec, current, stabilized, self.now);
        let (reason, message) = describe(limit);
        self.set(SCALING_LIMITED, limit.is_some().into(), reason, message);
        if desired < current {
            self.scale(current, desired, "All metrics below target");
        } else if recommended > current {
            self.scale(current, desired, &format!("{} above target", recommendation.metric));
        } else {
            self.scale(current, desired, "A recent recommendation was higher");
        }
    }

    fn scale(&mut self, from: i32, to: i32, reason: &str) {
        if from == to {
            self.status.desired_replicas = to;
        } else {
            self.rescale = Some(Rescale { from, to, reason: reason.to_owned() });
        }
    }

    fn warn(&mut self, reason: &'static str, message: &str) {
        self.events.push(Event { type_: EventType::Warning, reason, message: message.to_owned() });
    }

    fn set(&mut self, type_: &str, status: Status, reason: &str, message: &str) {
        conditions::set(&mut self.status.conditions, Update { type_, status, reason, message }, self.now);
        self.confirm(type_);
    }

    /// Records that the condition of this type, if there is one, holds for the current spec.
    fn confirm(&mut self, type_: &str) {
        if let Some(condition) = self.status.conditions.iter_mut().flatten().find(|it| it.type_ == type_) {
            condition.observed_generation = self.generation;
        }
    }
}

impl Observed {
    /// The replicas for a built-in metric: at least one while there is traffic, and no fewer while some is unknown.
    fn bound(&self, proposed: i32, samples: &[Sample]) -> Result<i32, String> {
        let proposed = proposed.max(samples.iter().any(|sample| sample.value > 0).into());
        match self.gap.as_ref().filter(|_| proposed < self.replicas) {
            None => Ok(proposed),
            Some(Gap::WarmingUp) => Ok(self.replicas),
            Some(Gap::SilentNode(node)) => {
                Err(format!("node {node} does not report its requests; it may be unreachable, or need an upgrade"))
            }
        }
    }
}

/// The reason and message of the `ScalingLimited` condition.
fn describe(limit: Option<Limit>) -> (&'static str, &'static str) {
    match limit {
        None => ("DesiredWithinRange", "the desired count is within the acceptable range"),
        Some(Limit::ScaleUpRate) => {
            ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate")
        }
        Some(Limit::ScaleDownRate) => {
            ("ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate")
        }
        Some(Limit::MaxReplicas) => {
            ("TooManyReplicas", "the desired replica count is more than the maximum replica count")
        }
        Some(Limit::MinReplicas) => {
            ("TooFewReplicas", "the desired replica count is less than the minimum replica count")
        }
    }
}
