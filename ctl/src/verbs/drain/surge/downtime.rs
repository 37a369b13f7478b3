//! Decides what the loss of Pods means for their workloads, before a drain and after it. No IO.

use std::collections::{BTreeMap, HashSet};
use std::fmt;

use json::Value;
use semantics::moves::Obstacle;
use semantics::selectors::map_selects;
use util::terminal::escape_line;
use views::core::v1::{Pod, Service};

use super::plan::{Owners, Workload, is_active, is_serving};

/// Why a Pod ends before a replacement serves.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Cause {
    NotReady,
    Obstacle(Obstacle),
    NodeName,
    /// Admission refuses an extra Pod, with this message.
    Refused(String),
    /// The scheduler finds no node for an extra Pod, for this reason.
    NoRoom(String),
    MoveFailed,
    /// The drain starts no replacement first.
    Evicted,
    /// Its claim moves to this node.
    ClaimMoves(String),
    /// A replacement of higher priority needs its room.
    Preempted,
    /// The Pod does not exist yet. It is the one that a sleeping workload would wake with.
    Asleep,
}

/// A Pod that a drain takes from its workload.
#[derive(Clone, Debug)]
pub(super) struct Loss {
    pub pod: Value,
    pub cause: Cause,
    /// Why no node fits its replacement, even after all evictions.
    pub unschedulable: Option<String>,
}

impl Loss {
    pub(super) fn new(pod: Pod<'_>, cause: Cause) -> Self {
        Self { pod: pod.json().clone(), cause, unschedulable: None }
    }

    pub(super) fn pod(&self) -> Pod<'_> {
        Pod::of(&self.pod)
    }

    /// Whether it is a prediction that the Pod's move fails.
    pub(super) fn is_blocked_move(&self) -> bool {
        matches!(self.cause, Cause::NodeName | Cause::Refused(_) | Cause::NoRoom(_))
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.pod().metadata().name();
        match &self.cause {
            Cause::NotReady => write!(f, "Pod {name} is not ready, so it is evicted"),
            Cause::Obstacle(obstacle) => write!(f, "Pod {name} cannot move because {obstacle}"),
            Cause::NodeName => write!(f, "Pod {name} cannot move because its template has a nodeName"),
            Cause::Refused(message) => write!(f, "Pod {name} cannot move because an extra Pod is refused: {message}"),
            Cause::NoRoom(reason) => return write!(f, "no other node fits Pod {name}: {reason}"),
            Cause::MoveFailed => write!(f, "the move of Pod {name} has failed"),
            Cause::Evicted => write!(f, "Pod {name} is evicted"),
            Cause::ClaimMoves(node) => write!(f, "Pod {name} restarts on {node}, where its claim moves"),
            Cause::Preempted => write!(f, "a replacement of higher priority preempts Pod {name}"),
            Cause::Asleep => f.write_str("it sleeps and cannot wake"),
        }?;
        self.unschedulable.iter().try_for_each(|reason| write!(f, ". No other node fits it: {reason}"))
    }
}

/// How much a workload loses, from little to much.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Impact {
    /// Some of its Pods stay pending.
    FewerReplicas,
    /// None of its Pods is ready, but all its Services have ready Pods of other workloads.
    Covered,
    /// Until a replacement is ready.
    Down,
    /// No replacement fits on a node.
    StaysDown,
}

/// What a drain does to one workload.
#[derive(Clone, Debug)]
pub(super) struct Downtime {
    pub impact: Impact,
    /// The loss that explains it best.
    pub loss: Loss,
    /// Whether one of the lost Pods gets requests now, or would wake for one.
    serves: bool,
}

impl Downtime {
    /// Whether the drain needs the user's consent: it takes down an app that serves, and that cannot come back.
    pub(super) fn blocks(&self) -> bool {
        self.impact == Impact::StaysDown && self.serves
    }

    pub(super) fn warning(&self, workload: &Workload) -> String {
        let impact = match self.impact {
            Impact::FewerReplicas => "will have fewer replicas:",
            Impact::Covered => "will have no ready replica, but other Pods serve its Services:",
            Impact::Down => "will be down: no ready replica remains, and",
            Impact::StaysDown => "will be down while the node is cordoned:",
        };
        format!("{workload} {impact} {}", escape_line(&self.loss.to_string()))
    }
}

/// The workloads that suffer from `losses`. `pods` and `services` are all those of the losses' namespace.
pub(super) fn of(
    owners: &Owners,
    pods: &[Pod<'_>],
    services: &[Service<'_>],
    losses: &[&Loss],
) -> BTreeMap<Workload, Downtime> {
    let lost: HashSet<&str> = losses.iter().map(|loss| loss.pod().metadata().uid()).collect();
    let survives = |pod: &Pod<'_>| is_serving(*pod) && !lost.contains(pod.metadata().uid());
    let survivors: Vec<Pod<'_>> = pods.iter().copied().filter(survives).collect();
    let surviving: HashSet<Workload> = survivors.iter().filter_map(|pod| owners.workload(*pod)).collect();
    let mut by_workload: BTreeMap<Workload, Vec<&Loss>> = BTreeMap::new();
    for &loss in losses {
        if let Some(workload) = owners.workload(loss.pod()) {
            by_workload.entry(workload).or_default().push(loss);
        }
    }
    let downtime = |workload: &Workload, losses: &[&Loss]| {
        let mut pending = losses.iter().filter(|loss| loss.unschedulable.is_some());
        let (impact, loss) = if surviving.contains(workload) {
            (Impact::FewerReplicas, pending.next()?)
        } else if pending.count() == losses.len() {
            (Impact::StaysDown, losses.first()?)
        } else {
            // A workload without a ready Pod is down already.
            (Impact::Down, losses.iter().find(|loss| loss.cause != Cause::NotReady)?)
        };
        let is_covered = impact >= Impact::Down && is_covered(loss.pod(), services, &survivors);
        let serves = losses.iter().any(|loss| is_serving(loss.pod()) || loss.cause == Cause::Asleep);
        Some(Downtime { impact: if is_covered { Impact::Covered } else { impact }, loss: Loss::clone(loss), serves })
    };
    by_workload.iter().filter_map(|(workload, all)| Some((workload.clone(), downtime(workload, all)?))).collect()
}

/// Whether the Pod has Services, and each of them selects a survivor too.
fn is_covered(pod: Pod<'_>, services: &[Service<'_>], survivors: &[Pod<'_>]) -> bool {
    let selects = |service: &Service<'_>, pod: Pod<'_>| {
        map_selects(service.spec().selector().iter(), &pod.metadata().labels().json().as_object())
    };
    let mut own = services.iter().filter(|service| selects(service, pod)).peekable();
    own.peek().is_some() && own.all(|service| survivors.iter().any(|other| selects(service, *other)))
}

/// The state of a workload after the evictions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Recovery {
    /// One of its Pods has a node, or is about to get one by preemption.
    Scheduled,
    /// With the scheduler's message.
    Unschedulable(String),
    /// It has no Pod that the scheduler has tried.
    NoPod,
}

/// `pods` are all those of the workload's namespace.
pub(super) fn recovery(owners: &Owners, workload: &Workload, pods: &[Pod<'_>]) -> Recovery {
    let mut recovery = Recovery::NoPod;
    for pod in pods.iter().filter(|pod| is_active(**pod) && owners.workload(**pod).as_ref() == Some(workload)) {
        if !pod.spec().node_name().is_empty() || !pod.status().nominated_node_name().is_empty() {
            return Recovery::Scheduled;
        }
        if let Some(condition) = pod.status().conditions().find("PodScheduled").filter(|it| it.is_false()) {
            recovery = Recovery::Unschedulable(condition.message().to_owned());
        }
    }
    recovery
}
