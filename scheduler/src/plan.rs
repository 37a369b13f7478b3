//! The scheduler's state and rules, without IO: which events retry which Pods, and what follows from each attempt.

use std::collections::HashMap;
use std::sync::Arc;

use api::NamespacedName;
use client::selectors::Labels;
use tokio::time::Instant;
use util::shrink;

use crate::cache::{Cache, Place};
use crate::decide::{Outcome, Snapshot, Unfit, decide};
use crate::findings::Findings;
use crate::metrics;
use crate::model::{NodeInfo, PodInfo};
use crate::placed::count_visit;
use crate::plugins::volumes::PodVolumes;
use crate::preempt::{Budgets, Candidate, Refusal, preempt};
use crate::queue::Queue;
use crate::report::{Failure, Report};

/// What upstream's plugin for devices says, before preemption does, about a Pod that claims none.
const NO_CLAIMS: &str = "no new claims to deallocate";
const NO_DYNAMIC_RESOURCES: &str = "spec.resourceClaims needs dynamic resource allocation, which is not supported; \
    request the device from a device plugin in resources.limits instead";

/// One Pod to schedule.
pub struct Request {
    pub pod: Arc<PodInfo>,
    /// The same Pod, restricted to the nodes that it should go to if one of them fits.
    pub preferred: Option<PodInfo>,
    /// What its claims ask of nodes, or why they keep it from every node.
    pub volumes: Result<PodVolumes, String>,
}

/// The result of an attempt.
#[derive(Debug)]
pub enum Decision {
    /// The Pod is assumed to be on this node. If the binding fails, call [`Planner::binding_failed`].
    Bind(String),
    Wait(Wait),
}

/// What to do for a Pod that stays pending.
#[derive(Debug)]
pub struct Wait {
    pub pod: Arc<PodInfo>,
    pub report: Report,
    /// Whether the report must be written to the Pod's status.
    pub is_new: bool,
    /// The Pods to evict from the nominated node.
    pub victims: Vec<Arc<PodInfo>>,
}

impl Wait {
    /// If so, the Pod is not tried again until [`Planner::writes_ended`] is called.
    pub fn has_writes(&self) -> bool {
        self.is_new || !self.victims.is_empty()
    }
}

/// The cluster as the scheduler knows it, and the Pods that wait for a node.
#[derive(Default)]
pub struct Planner {
    pub cache: Cache,
    pub queue: Queue,
    findings: Findings,
    /// How many nodes all searches have checked. The next one starts after them.
    turn: usize,
}

/// Whether `other` can make `pod` fit by arriving on any node, or by starting to terminate.
fn helps(pod: &PodInfo, other: &PodInfo, namespaces: &HashMap<String, Labels>) -> bool {
    count_visit();
    let is_spread = pod.spread().iter().any(|it| it.hard && it.selector.matches(&other.labels));
    (is_spread && pod.namespace == other.namespace) || pod.affinity.iter().any(|term| term.matches(other, namespaces))
}

/// Whether `other` can keep `pod` from other nodes than its own.
fn hinders(pod: &PodInfo, other: &PodInfo, namespaces: &HashMap<String, Labels>) -> bool {
    // With affinity too: only the first Pod of a group may start alone.
    helps(pod, other, namespaces)
        || pod.anti_affinity.iter().any(|term| term.matches(other, namespaces))
        || other.anti_affinity.iter().any(|term| term.matches(pod, namespaces))
        || (!pod.claims.is_empty() && !other.claims.is_empty() && pod.namespace == other.namespace)
}

impl Planner {
    /// A node was added, updated or (`None`) deleted.
    pub fn node_changed(&mut self, name: &str, node: Option<&NodeInfo>, now: Instant) {
        let old = self.cache.position(name).map(|index| Arc::clone(&self.cache.snapshot().nodes[index]));
        let has_changed = match node {
            Some(node) => self.cache.put_node(node),
            None => self.cache.remove_node(name),
        };
        if has_changed {
            self.queue.changed(now, |pod| old.as_deref().into_iter().chain(node).any(|node| pod.wants_node(node)));
            // Each message counts the nodes, and the node's Pods may have left a topology domain.
            self.queue.refresh(now);
        }
    }

    /// A namespace was added, updated or (`None`) deleted. Affinity terms can select namespaces by their labels.
    pub fn namespace_changed(&mut self, name: &str, labels: Option<&Labels>, now: Instant) {
        let old = match labels {
            Some(labels) => self.cache.namespaces.insert(name.to_owned(), labels.clone()),
            None => shrink::remove(&mut self.cache.namespaces, name),
        };
        if old.as_ref() != labels {
            self.queue.changed(now, |pod| pod.namespace == name || pod.has_terms());
        }
    }

    /// `pod` is the one that has this name now. It may have replaced another.
    pub fn pod_changed(&mut self, key: &NamespacedName, pod: Option<Arc<PodInfo>>, now: Instant) {
        match pod {
            Some(pod) if !pod.node.is_empty() => self.put_bound(key, pod, now),
            Some(pod) if pod.ours && !pod.gated && !pod.deleting => self.put_pending(key, pod, now),
            other => {
                self.queue.remove(key);
                self.end_nomination(key, None, now);
                self.vacate(key, now);
                // Whoever gates a Pod may nominate a node for it, and that room is reserved meanwhile.
                if let Some(pod) = other.filter(|pod| pod.ours && !pod.deleting)
                    && let Some(node) = pod.nominated_node()
                {
                    self.cache.nominated.insert(Arc::clone(&pod), node);
                }
            }
        }
    }

    fn put_bound(&mut self, key: &NamespacedName, pod: Arc<PodInfo>, now: Instant) {
        self.queue.remove(key);
        self.end_nomination(key, None, now);
        let was_assumed = self.cache.is_assumed(key, &pod.uid);
        let before = self.cache.find(key).cloned();
        let has_changed = self.cache.put_pod(Arc::clone(&pod), &pod.node, false);
        if let Some(Place { pod: old, node, .. }) = &before {
            if old.uid != pod.uid || *node != pod.node || old.requests.exceeds(&pod.requests) {
                self.release(old, node, i32::MAX, now);
            }
            if old.labels != pod.labels {
                self.queue.changed(now, |waiting| hinders(waiting, old, &self.cache.namespaces));
            }
        }
        if has_changed || was_assumed {
            self.queue.changed_by(now, &pod, None, |waiting| helps(waiting, &pod, &self.cache.namespaces));
        }
    }

    fn put_pending(&mut self, key: &NamespacedName, pod: Arc<PodInfo>, now: Instant) {
        if self.queue.put(Arc::clone(&pod), now) {
            self.end_nomination(key, None, now);
            self.vacate(key, now);
            // An earlier scheduler made this nomination. From here on, the status only follows our own.
            if let Some(node) = pod.nominated_node() {
                self.cache.nominated.insert(Arc::clone(&pod), node).is_unconfirmed = true;
            }
        } else if self.cache.nominated.of(&pod).is_some_and(|nomination| !nomination.pod.demands_as(&pod))
            && let Some(old) = self.cache.nominated.remove(key)
        {
            self.release(&old.pod, &old.node, old.pod.priority, now);
            let new = self.cache.nominated.insert(pod, &old.node);
            (new.victims, new.is_unconfirmed) = (old.victims, old.is_unconfirmed);
        }
    }

    /// Takes the Pod with this name off its node.
    fn vacate(&mut self, key: &NamespacedName, now: Instant) {
        if let Some(place) = self.cache.find(key).cloned() {
            self.cache.remove_pod(key);
            self.release(&place.pod, &place.node, i32::MAX, now);
        }
    }

    /// Ends a nomination. Its room becomes free, unless that is on the node `kept`, where the Pod still needs it.
    fn end_nomination(&mut self, key: &NamespacedName, kept: Option<&str>, now: Instant) {
        if let Some(old) = self.cache.nominated.remove(key).filter(|old| Some(old.node.as_str()) != kept) {
            self.release(&old.pod, &old.node, old.pod.priority, now);
        }
    }

    /// Retries the Pods, up to a priority, that `gone` may have kept from a node by being on `node`.
    fn release(&mut self, gone: &PodInfo, node: &str, priority: i32, now: Instant) {
        let node = self.cache.node(node);
        let namespaces = &self.cache.namespaces;
        let is_concerned =
            |pod: &PodInfo| node.is_some_and(|node| pod.wants_node(node)) || hinders(pod, gone, namespaces);
        let is_retried = |pod: &PodInfo| pod.priority <= priority && is_concerned(pod);
        // Its own anti-affinity and claims can hinder Pods that do not select it.
        if gone.anti_affinity.is_empty() && gone.claims.is_empty() {
            self.queue.changed_by(now, gone, node, is_retried);
        } else {
            self.queue.changed(now, is_retried);
        }
    }

    /// Finds a node for the Pod that was just taken from the queue, or victims to make room on one.
    pub fn attempt(&mut self, request: &Request, budgets: Budgets<'_>, now: Instant) -> Decision {
        let pod = &request.pod;
        let volumes = match &request.volumes {
            _ if pod.claims_devices => return self.refuse(pod, NO_DYNAMIC_RESOURCES, "", now),
            // Upstream's plugin for devices misses its state when another has refused the Pod before it.
            Err(why) => return self.refuse(pod, why, " not found", now),
            Ok(volumes) => volumes,
        };
        let (outcome, looked) = self.place(request, volumes);
        let snapshot = Snapshot { volumes, ..self.cache.snapshot() };
        self.turn = self.turn.wrapping_add(looked);
        let unfit = match outcome {
            Outcome::Fits { node } => {
                self.end_nomination(&pod.key(), Some(&node), now);
                self.cache.put_pod(Arc::clone(pod), &node, true);
                return Decision::Bind(node);
            }
            Outcome::Unfit(unfit) if unfit.nodes == 0 => return self.refuse(pod, "", "", now),
            Outcome::Unfit(unfit) => unfit,
        };
        let budgets = |victim: &PodInfo| {
            let found = budgets(victim);
            found.iter().for_each(|budget| budget.expire(now));
            found
        };
        let preemption = preempt(&snapshot, pod, &unfit, &budgets, &mut self.findings);
        metrics::record_preemption(preemption.as_ref().ok().map(|candidate| candidate.victims.len()));
        let (message, victims) = match preemption {
            Ok(candidate) => {
                let placement = format!("found a potential placement for pod on node {}", candidate.node);
                let count = candidate.victims.len();
                let message = format!("{} preemption: {placement}, preempting {count} victims", unfit.message());
                (message, self.nominate(pod, candidate, now))
            }
            Err(refusal) => {
                if matches!(refusal, Refusal::VictimsTerminating) {
                    self.cache.nominated.confirm(&pod.key());
                } else {
                    self.end_nomination(&pod.key(), None, now);
                }
                (format!("{} {NO_CLAIMS}, preemption: {refusal}", unfit.message()), Vec::new())
            }
        };
        for victim in &victims {
            budgets(victim).iter().for_each(|budget| budget.charge(std::slice::from_ref(victim), now));
        }
        Decision::Wait(self.wait(pod, Failure::Unschedulable, message, victims, now))
    }

    /// Where the Pod would run now, without preempting another. It reserves nothing.
    pub fn destination(&mut self, request: &Request) -> Option<String> {
        match self.place(request, request.volumes.as_ref().ok()?).0 {
            Outcome::Fits { node } => Some(node),
            Outcome::Unfit(_) => None,
        }
    }

    /// Why no node fits the Pod now, without what preemption adds to the message. `None` if one does.
    pub fn refusal(&mut self, request: &Request) -> Option<String> {
        match request.volumes.as_ref().map(|volumes| self.place(request, volumes).0) {
            Ok(Outcome::Fits { .. }) => None,
            Ok(Outcome::Unfit(unfit)) => Some(unfit.message()),
            Err(why) => Some(why.clone()),
        }
    }

    fn place(&mut self, request: &Request, volumes: &PodVolumes) -> (Outcome, usize) {
        let snapshot = Snapshot { volumes, ..self.cache.snapshot() };
        let start = request.pod.pinned_node().and_then(|name| self.cache.position(name)).unwrap_or(self.turn);
        let first = request.preferred.as_ref().map(|pod| decide(&snapshot, pod, start, &mut self.findings));
        let first = first.filter(|(outcome, _)| matches!(outcome, Outcome::Fits { .. }));
        first.unwrap_or_else(|| decide(&snapshot, &request.pod, start, &mut self.findings))
    }

    /// The Pod can go to no node, whatever is preempted.
    fn refuse(&mut self, pod: &Arc<PodInfo>, why: &str, suffix: &str, now: Instant) -> Decision {
        let unfit = Unfit { nodes: self.cache.nodes(), overall: Some(why.to_owned()), ..Unfit::default() };
        let message = unfit.message() + if unfit.nodes > 0 { suffix } else { "" };
        self.end_nomination(&pod.key(), None, now);
        Decision::Wait(self.wait(pod, Failure::Unschedulable, message, Vec::new(), now))
    }

    /// Reserves the candidate's node, and returns the victims that do not terminate yet.
    fn nominate(&mut self, pod: &Arc<PodInfo>, candidate: Candidate, now: Instant) -> Vec<Arc<PodInfo>> {
        let Candidate { node, mut victims, .. } = candidate;
        victims.retain(|victim| !victim.deleting);
        self.end_nomination(&pod.key(), Some(&node), now);
        if !victims.is_empty() {
            // These Pods decide again, since the node may have no room left for them.
            let outranked = self.cache.nominated.on(&node).iter().filter(|other| other.priority < pod.priority);
            for key in outranked.map(|other| other.key()).collect::<Vec<_>>() {
                self.end_nomination(&key, None, now);
                self.queue.retry(&key, now);
            }
        }
        // A victim that is only assumed may have its binding cancelled, and come back.
        let bound = victims.iter().filter(|victim| !victim.node.is_empty());
        self.cache.nominated.insert(Arc::clone(pod), &node).victims = bound.map(|victim| victim.uid.clone()).collect();
        victims
    }

    /// An operation failed before the Pod could be tried.
    pub fn attempt_failed(&mut self, pod: &Arc<PodInfo>, message: String, now: Instant) -> Wait {
        self.wait(pod, Failure::SchedulerError, message, Vec::new(), now)
    }

    /// Frees the room of an assumed Pod. `None` if the Pod has been bound or deleted meanwhile.
    pub fn binding_failed(&mut self, key: &NamespacedName, uid: &str, message: String, now: Instant) -> Option<Wait> {
        let pod = Arc::clone(self.queue.get(key).filter(|_| self.cache.is_assumed(key, uid))?);
        self.vacate(key, now);
        Some(self.attempt_failed(&pod, message, now))
    }

    fn wait(
        &mut self,
        pod: &Arc<PodInfo>,
        reason: Failure,
        message: String,
        victims: Vec<Arc<PodInfo>>,
        now: Instant,
    ) -> Wait {
        let key = pod.key();
        let nominated_node = self.cache.nominated.of(pod).map(|nomination| nomination.node.clone());
        let report = Report { reason, message, nominated_node };
        // A failed binding may have written a nominated node that the cached Pod does not show yet.
        let is_new =
            self.queue.replace_report(&key, &report) || !report.is_shown_by(pod) || reason == Failure::SchedulerError;
        let wait = Wait { pod: Arc::clone(pod), report, is_new, victims };
        if wait.has_writes() {
            self.queue.writing(&key, now);
        } else {
            self.queue.unschedulable(&key, now);
        }
        wait
    }

    /// The writes for a [`Wait`] have ended. With `must_retry`, because one of them or the attempt failed, the Pod is
    /// tried again after a backoff.
    pub fn writes_ended(&mut self, key: &NamespacedName, uid: &str, must_retry: bool, now: Instant) {
        if self.queue.get(key).is_none_or(|pod| *pod.uid != *uid) || self.cache.is_assumed(key, uid) {
            return;
        }
        if must_retry {
            self.cache.nominated.forget_victims(key);
            self.queue.failed(key, now);
        } else {
            self.queue.written(key, now);
        }
    }
}
