//! Resizing a running Pod (KEP-1287). The node allocates what the spec requests once it has room. Then the Pod's cgroup
//! is widened, its containers are updated or restarted, and its cgroup gets the final limits.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use kubelet_runtime::cri::Resources;

use super::containers::{Activity, Containers, Run};
use super::protocol::{Operation, Output};
use crate::events::Type;
use crate::pod::plan::{Stop, StopReason};
use crate::pod::{allocation, resize_events};
use crate::time::{Nanos, SECOND};
use crate::{qos, spec};

const RETRY: Nanos = 10 * SECOND;
const PENDING: &str = "PodResizePending";
const IN_PROGRESS: &str = "PodResizeInProgress";

/// Why the node has not allocated a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The node is too small.
    Infeasible(String),
    /// Other Pods have the room.
    Deferred(String),
}

/// The node's response to a request.
pub enum Allocation {
    Granted,
    Refused(Refusal),
    /// Other Pods are unknown yet, or come first. The worker is woken when that has changed.
    Postponed,
}

/// A change of cgroups.
#[derive(Clone, Debug)]
pub enum Update {
    /// Gives the Pod limits that fit its containers before and after their change.
    Widen(Resources),
    /// Updates running containers. With `pod`, it is the last update, and also sets the Pod's limits.
    Containers { changes: Vec<Change>, pod: Option<Resources>, lowered_memory: Option<i64> },
}

/// A running container whose resources differ from its allocation.
#[derive(Clone, Debug)]
pub struct Change {
    pub id: String,
    pub container: Container,
    /// The new memory limit, if the old one was higher.
    pub lowered_memory: Option<i64>,
}

/// The result of an [`Update`].
pub struct Resized {
    /// How many of the changes were made.
    pub changed: usize,
    pub result: Result<(), String>,
}

/// A condition of the Pod that holds.
pub struct Condition {
    pub kind: &'static str,
    pub reason: &'static str,
    pub message: String,
}

/// Whether the node has allocated what the spec requests.
#[derive(Debug)]
enum Request {
    Granted,
    Open { wanted: Arc<Pod>, refusal: Option<Refusal> },
}

/// Whether the cgroups have what the node has allocated.
#[derive(Debug)]
enum Progress {
    Complete,
    /// For a retry, a sandbox, or containers that restart.
    Waiting {
        transition: Transition,
        until: Nanos,
    },
    Applying {
        transition: Transition,
        update: Update,
    },
}

#[derive(Clone, Debug, Default)]
struct Transition {
    /// The limits of the Pod's cgroup. `None` if only a container's resources are unknown, which gets no event.
    limits: Option<Resources>,
    was_announced: bool,
    /// Of the last update.
    error: Option<String>,
}

/// A new request can be open while an earlier one is still being applied.
#[derive(Debug)]
pub struct Resize {
    request: Request,
    progress: Progress,
}

impl Resize {
    /// Continues where the last kubelet stopped, and records the sizes that it gave the containers.
    pub(super) fn adopt(pod: &Arc<Pod>, allocated: &Arc<Pod>, containers: &mut Containers) -> Self {
        let (status, shown) = (pod.status.clone().unwrap_or_default(), allocation::as_shown(pod));
        let was_resized = pod.metadata.generation.is_some_and(|generation| generation > 1);
        for (name, record) in containers.iter_mut() {
            let mut all = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
            let is_reported =
                all.any(|it| it.name == *name && it.state.as_ref().is_some_and(|state| state.running.is_some()));
            // A status shows the actual size only of a running container. Any other is given its resources again.
            let known = if is_reported { Some(&shown) } else { (!was_resized).then_some(pod) };
            record.size = Some(known.and_then(|pod| size_of(pod, name)).unwrap_or_default());
        }
        let refusal = status.conditions.iter().flatten().find(|it| it.type_ == PENDING).map(|it| {
            let kind = if it.reason.as_deref() == Some("Infeasible") { Refusal::Infeasible } else { Refusal::Deferred };
            kind(it.message.clone().unwrap_or_default())
        });
        let mut resize = Self { request: Request::Granted, progress: Progress::Complete };
        if !Arc::ptr_eq(pod, allocated) {
            resize.request = Request::Open { wanted: Arc::clone(pod), refusal };
        }
        if allocation::has(&status, IN_PROGRESS) {
            resize.begin(&shown);
        }
        resize
    }

    fn begin(&mut self, before: &Pod) {
        let limits = self.transition().and_then(|it| it.limits.clone()).or_else(|| Some(qos::pod_resources(before)));
        self.progress =
            Progress::Waiting { transition: Transition { limits, was_announced: true, error: None }, until: 0 };
    }

    fn transition(&self) -> Option<&Transition> {
        match &self.progress {
            Progress::Complete => None,
            Progress::Waiting { transition, .. } | Progress::Applying { transition, .. } => Some(transition),
        }
    }

    pub(super) fn wanted(&self) -> Option<&Arc<Pod>> {
        if let Request::Open { wanted, .. } = &self.request { Some(wanted) } else { None }
    }

    pub(super) fn is_applying(&self) -> bool {
        matches!(self.progress, Progress::Applying { .. })
    }

    /// Whether the Pod's cgroup lacks its final limits.
    pub(super) fn is_in_progress(&self) -> bool {
        self.transition().is_some_and(|transition| transition.limits.is_some())
    }

    pub(super) fn conditions(&self) -> Vec<Condition> {
        let pending = match &self.request {
            Request::Open { refusal: Some(Refusal::Infeasible(message)), .. } => Some(("Infeasible", message)),
            Request::Open { refusal: Some(Refusal::Deferred(message)), .. } => Some(("Deferred", message)),
            _ => None,
        };
        let pending = pending.map(|(reason, message)| Condition { kind: PENDING, reason, message: message.clone() });
        let in_progress = self.transition().map(|Transition { error, .. }| {
            let reason = if error.is_some() { "Error" } else { "" };
            Condition { kind: IN_PROGRESS, reason, message: error.clone().unwrap_or_default() }
        });
        pending.into_iter().chain(in_progress).collect()
    }

    /// Takes a new version of the Pod, and returns it with the resources of `allocated`.
    pub(super) fn request(&mut self, pod: Arc<Pod>, allocated: &Pod) -> Arc<Pod> {
        let kept = allocation::keep(&pod, allocated);
        let refusal = match &mut self.request {
            Request::Open { wanted, refusal } if wanted.metadata.generation == pod.metadata.generation => {
                refusal.take()
            }
            _ => None,
        };
        self.request = if Arc::ptr_eq(&pod, &kept) { Request::Granted } else { Request::Open { wanted: pod, refusal } };
        kept
    }

    /// Takes the node's response, and returns the Pod with its new resources if they were granted.
    pub(super) fn allocated(
        &mut self,
        allocation: Allocation,
        before: &Pod,
        containers: &mut Containers,
        out: &mut Output,
    ) -> Option<Arc<Pod>> {
        let Request::Open { wanted, refusal } = &mut self.request else { return None };
        match allocation {
            Allocation::Refused(new) if refusal.as_ref() != Some(&new) => {
                let (reason, what, message) = match &new {
                    Refusal::Infeasible(message) => ("ResizeInfeasible", "Pod resize Infeasible", message),
                    Refusal::Deferred(message) => ("ResizeDeferred", "Pod resize Deferred", message),
                };
                out.record(Type::Warning, reason, resize_events::message(wanted, what, message));
                *refusal = Some(new);
                None
            }
            Allocation::Refused(_) | Allocation::Postponed => None,
            Allocation::Granted => {
                let pod = Arc::clone(wanted);
                out.record(Type::Normal, "ResizeStarted", resize_events::message(&pod, "Pod resize started", ""));
                self.request = Request::Granted;
                self.begin(before);
                // Other resources may end a crash loop, so such a container restarts at once.
                let resized = containers.iter_mut().filter(|(name, _)| size_of(before, name) != size_of(&pod, name));
                resized.for_each(|(_, record)| record.backoff = None);
                Some(pod)
            }
        }
    }

    /// Starts the next update if one is due, and stops the containers whose `resizePolicy` asks for a restart.
    pub(super) fn sync(&mut self, pod: &Pod, containers: &mut Containers, is_creating_sandbox: bool, out: &mut Output) {
        let outdated = outdated(pod, containers);
        if outdated.is_empty() && !self.is_in_progress() {
            self.progress = Progress::Complete;
            return;
        }
        // The new sandbox would overwrite the Pod's limits with the old ones.
        if is_creating_sandbox || matches!(self.progress, Progress::Waiting { until, .. } if !out.is_due(until)) {
            return;
        }
        let (transition, last) = (self.transition().cloned().unwrap_or_default(), qos::pod_resources(pod));
        let wide = transition.limits.as_ref().map_or_else(|| last.clone(), |limits| widest(limits, &last));
        if transition.limits.as_ref() != Some(&wide) {
            return self.apply(transition, Update::Widen(wide), containers, out);
        }
        let (count, mut changes) = (outdated.len(), Vec::new());
        for (container, before) in outdated {
            let (after, record) = (qos::effective(pod, container), containers.record(&container.name));
            let is_stopping = matches!(record.activity, Activity::Stopping);
            let Some(run) = record.runs.first().filter(|run| run.is_running() && !is_stopping) else { continue };
            let mut strict =
                container.resize_policy.iter().flatten().filter(|it| it.restart_policy == "RestartContainer");
            if !strict.any(|policy| differs(&before, &after, &policy.resource_name)) {
                let lowered_memory = lowered(qos::bounds(&before, "memory").1, qos::bounds(&after, "memory").1);
                changes.push(Change { id: run.status.id.clone(), container: container.clone(), lowered_memory });
            } else if let Some(slot) = spec::slot_of(pod, &container.name) {
                let message = format!("Container {} resize requires restart", container.name);
                record.stop(pod, container, Stop { slot, message, reason: StopReason::Changed }, out);
            }
        }
        let is_last = changes.len() == count;
        if changes.is_empty() && !is_last {
            self.progress = Progress::Waiting { transition: Transition { error: None, ..transition }, until: 0 };
            return;
        }
        let lowered_memory = lowered(wide.memory_limit_bytes, last.memory_limit_bytes).filter(|_| is_last);
        self.apply(
            transition,
            Update::Containers { changes, pod: is_last.then_some(last), lowered_memory },
            containers,
            out,
        );
    }

    fn apply(&mut self, transition: Transition, update: Update, containers: &Containers, out: &mut Output) {
        let containers = containers.runs().map(|run| run.status.id.clone()).collect();
        out.run(Operation::Resize { update: update.clone(), containers });
        self.progress = Progress::Applying { transition, update };
    }

    pub(super) fn resized(&mut self, resized: Resized, pod: &Pod, containers: &mut Containers, out: &mut Output) {
        let Progress::Applying { mut transition, update } = std::mem::replace(&mut self.progress, Progress::Complete)
        else {
            return;
        };
        if let Update::Containers { changes, .. } = &update {
            for Change { container, .. } in changes.iter().take(resized.changed) {
                containers.record(&container.name).size = Some(qos::effective(pod, container));
            }
        }
        let mut until = 0;
        match (resized.result, update) {
            (Err(error), _) => {
                if transition.error.as_ref() != Some(&error) {
                    out.record(Type::Warning, "ResizeError", resize_events::message(pod, "Pod resize error", &error));
                }
                (transition.error, until) = (Some(error), out.now + RETRY);
            }
            (Ok(()), Update::Widen(limits)) => transition.limits = Some(limits),
            (Ok(()), Update::Containers { pod: None, .. }) => {}
            (Ok(()), Update::Containers { .. }) => {
                if transition.was_announced {
                    out.record(
                        Type::Normal,
                        "ResizeCompleted",
                        resize_events::message(pod, "Pod resize completed", ""),
                    );
                }
                return;
            }
        }
        self.progress = Progress::Waiting { transition, until };
    }
}

fn size_of(pod: &Pod, name: &str) -> Option<ResourceRequirements> {
    Some(qos::effective(pod, &spec::named(pod, name)?))
}

fn differs(before: &ResourceRequirements, after: &ResourceRequirements, resource: &str) -> bool {
    qos::bounds(before, resource) != qos::bounds(after, resource)
}

/// The new limit, if it is below the old one. A limit of 0 is none.
fn lowered(before: i64, after: i64) -> Option<i64> {
    (after > 0 && (before == 0 || after < before)).then_some(after)
}

/// The containers that run or start with other resources than their allocation, each with those resources. Any other
/// container gets its allocation when it starts.
fn outdated<'a>(pod: &'a Pod, containers: &Containers) -> Vec<(&'a Container, ResourceRequirements)> {
    let all = spec::containers(pod).iter().chain(spec::init_containers(pod)).filter_map(|container| {
        let record = containers.get(&container.name)?;
        let is_live = record.is_starting() || record.runs.first().is_some_and(Run::is_running);
        let (before, after) = (record.size.as_ref().filter(|_| is_live)?, qos::effective(pod, container));
        ["cpu", "memory"].iter().any(|resource| differs(before, &after, resource)).then(|| (container, before.clone()))
    });
    all.collect()
}

/// Limits that fit the containers before and after their change. A limit of 0 is left as it is.
fn widest(a: &Resources, b: &Resources) -> Resources {
    let wider = |a: i64, b: i64| if a == 0 || b == 0 { 0 } else { a.max(b) };
    Resources {
        cpu_shares: a.cpu_shares.max(b.cpu_shares),
        cpu_period: b.cpu_period,
        cpu_quota: wider(a.cpu_quota, b.cpu_quota),
        memory_limit_bytes: wider(a.memory_limit_bytes, b.memory_limit_bytes),
        ..Resources::default()
    }
}
