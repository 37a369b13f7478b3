//! What the autoscaler needs to know about one Pod: its requests, and whether its samples can be trusted.

use std::time::Duration;

use client::sparse::Pod;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{PodCondition, ResourceRequirements};
use views::{ConditionStatus, ConditionType, PodPhase};

use super::metric::milli;

/// For this long after a Pod starts, its CPU use may still be that of its initialization.
const CPU_INITIALIZATION: SignedDuration = SignedDuration::from_mins(5);
/// A Pod whose readiness last changed this soon after its start, to false, has never been ready.
const INITIAL_READINESS_DELAY: SignedDuration = SignedDuration::from_secs(30);
/// A CPU rate over a shorter time is noise. The built-in metrics API returns one for its first request to a node.
const SHORTEST_CPU_WINDOW: Duration = Duration::from_secs(1);

/// One value of a metric.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sample {
    /// The name of the object that was measured. Empty for external metrics.
    pub name: String,
    /// In thousandths of the metric's unit.
    pub value: i64,
    /// The end of the measurement window.
    pub at: Timestamp,
    pub window: Duration,
}

/// How a Pod enters the average of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Terminating or failed.
    Ignored,
    /// Pending, or possibly still initializing.
    Unready,
    /// Without a usable sample.
    Missing,
    /// Counts with this value.
    Measured(i64),
}

/// Classifies a Pod for one metric. `resource` is `None` for custom metrics.
pub fn classify(pod: &Pod, sample: Option<&Sample>, resource: Option<&str>, now: Timestamp) -> Class {
    let phase = pod.status.phase.as_deref().and_then(PodPhase::parse);
    if pod.metadata.deletion_timestamp.is_some() || phase == Some(PodPhase::Failed) {
        return Class::Ignored;
    }
    if phase == Some(PodPhase::Pending) {
        return Class::Unready;
    }
    match (sample, resource) {
        (None, _) => Class::Missing,
        (Some(sample), Some("cpu")) if is_initializing(pod, sample, now) => Class::Unready,
        (Some(sample), Some("cpu")) if sample.window < SHORTEST_CPU_WINDOW => Class::Missing,
        (Some(sample), _) => Class::Measured(sample.value),
    }
}

fn is_initializing(pod: &Pod, sample: &Sample, now: Timestamp) -> bool {
    let (Some(ready), Some(started)) = (ready_condition(pod), &pod.status.start_time) else { return true };
    let changed = ready.last_transition_time.as_ref().map_or(Timestamp::UNIX_EPOCH, |time| time.0);
    let is_unready = ready.status == ConditionStatus::False.as_str();
    if now.duration_since(started.0) < CPU_INITIALIZATION {
        let since_change = Duration::try_from(sample.at.duration_since(changed));
        is_unready || !since_change.is_ok_and(|elapsed| elapsed >= sample.window)
    } else {
        is_unready && changed.duration_since(started.0) < INITIAL_READINESS_DELAY
    }
}

fn ready_condition(pod: &Pod) -> Option<&PodCondition> {
    pod.status.conditions.iter().flatten().find(|condition| condition.type_ == ConditionType::Ready.as_str())
}

/// Whether a Pod is running and ready.
pub fn is_ready(pod: &Pod) -> bool {
    pod.status.phase.as_deref().and_then(PodPhase::parse) == Some(PodPhase::Running)
        && ready_condition(pod).is_some_and(|ready| ready.status == ConditionStatus::True.as_str())
}

/// The Pod's name.
pub fn name(pod: &Pod) -> &str {
    pod.metadata.name.as_deref().unwrap_or_default()
}

/// What utilization is relative to, in thousandths: the named container's request, else the Pod-level request, else
/// the sum over containers and sidecars.
///
/// # Errors
/// The container does not exist, or a request that would count is not set.
pub fn request(pod: &Pod, resource: &str, container: Option<&str>) -> Result<i64, String> {
    let of = |resources: Option<&ResourceRequirements>| milli(resources?.requests.as_ref()?.get(resource)?);
    let pod_name = name(pod);
    let pod_level = pod.spec.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    if container.is_none() && pod_level.is_some_and(|requests| !requests.is_empty()) {
        let total = pod.spec.requests().get(resource).map(api::quantity::Quantity::milli_value);
        return total.ok_or_else(|| format!("missing pod-level request for {resource} in Pod {pod_name}"));
    }
    let sidecars = pod.spec.init_containers.iter().flatten().filter(|init| init.is_sidecar());
    let all = pod.spec.containers.iter().chain(sidecars);
    let mut counted = all.filter(|each| container.is_none_or(|name| name == each.name)).peekable();
    if let (Some(container), None) = (container, counted.peek()) {
        return Err(format!("container {container} not found in Pod {pod_name}"));
    }
    counted.try_fold(0_i64, |sum, each| match of(each.resources.as_ref()) {
        Some(request) => Ok(sum.saturating_add(request)),
        None => Err(format!("missing request for {resource} in container {} of Pod {pod_name}", each.name)),
    })
}
