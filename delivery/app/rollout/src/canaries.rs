//! Pure: which Deployments start with one new replica, the state of that replica, and when it has passed.

use std::time::Duration;

use canary::{Comparison, Counts, Fault, Trial, Verdict};
use diagnose::{Object as Live, World};
use tokio::time::Instant;
use util::duration::display;
use views::ConditionType;
use views::core::v1::Pod;

use crate::plan::{Object, Plan};
use crate::workload::{StrategyType, Workload, metadata};
use crate::{progress, safeguards, sleep};

/// An outage may reach the new replica this much earlier than the old ones, or leave it this much earlier.
pub const OUTAGE_LAG: Duration = Duration::from_secs(2);
/// A Pod that has been ready again for fewer seconds than this may still be in a crash loop.
const RECOVERY_SECONDS: i64 = 15;
/// How long a pass waits for the counts of all nodes. A node that is down is no longer asked after about that time.
const MAX_INCOMPLETE: Duration = Duration::from_secs(10);

/// Whether the object is a Deployment whose Pods the release may replace. `applied` is what the cluster has, if that
/// is known. The Deployment controller decides whether an old Pod can run beside a new one.
pub fn is_candidate(object: &Object, applied: Option<&Plan>) -> bool {
    let workload = object.workload();
    object.is("apps", "Deployment")
        && !safeguards::are_off(workload)
        && workload.spec().strategy().type_() != Some(StrategyType::Recreate)
        && applied.is_none_or(|plan| plan.objects.iter().any(|old| old.key == object.key))
        && !sleep::has_same_template(object, applied)
}

/// The Pods of a Deployment whose rollout is held.
#[derive(Clone, Debug, Default)]
pub struct Replicas {
    /// By which the proxies count.
    pub id: String,
    pub is_ready: bool,
    /// Whether the new Pod has been ready for `minReadySeconds`.
    pub is_available: bool,
    /// Whether no node or quota has room for the new Pod.
    pub lacks_room: bool,
    pub has_ready_old: bool,
    /// Whether at least half of the old Pods are not ready, or have just crashed.
    pub has_outage: bool,
}

impl Replicas {
    /// `None` if the rollout is not held. `now` is in seconds since the epoch.
    pub fn of(world: &World, deployment: &Live, now: i64) -> Option<Self> {
        Workload::of(deployment).status().conditions().iter().find(|it| it.type_() == canary::CONDITION)?;
        let id = metadata(deployment).annotations().get(canary::ANNOTATION)?.to_owned();
        let mut sets = progress::owned(world, deployment, "ReplicaSet");
        let current = progress::current_set(world, deployment);
        sets.retain(|set| {
            metadata(set).annotations().get(canary::ANNOTATION).is_none() && current.is_none_or(|it| it.key != set.key)
        });
        let mut old: Vec<&Live> = sets.into_iter().flat_map(|set| progress::owned(world, set, "Pod")).collect();
        old.retain(|pod| !metadata(pod).is_terminating() && !Pod::of(pod).is_finished());
        let down = old.iter().filter(|pod| is_down(pod, now)).count();
        let new = progress::current_pods(world, deployment);
        let is_ready = new.iter().any(|pod| Pod::of(pod).is_ready());
        let mut conditions = new.iter().copied().chain(current).flat_map(|it| Workload::of(it).status().conditions());
        Some(Self {
            id,
            is_ready,
            is_available: is_ready
                && current.is_some_and(|it| Workload::of(it).status().available_replicas() > Some(0)),
            lacks_room: conditions.any(|it| it.reason() == "Unschedulable" || it.type_() == "ReplicaFailure"),
            has_ready_old: old.iter().any(|pod| Pod::of(pod).is_ready()),
            has_outage: down > 0 && 2 * down >= old.len(),
        })
    }
}

fn is_down(pod: &Live, now: i64) -> bool {
    let ready = Pod::of(pod).status().conditions().find(ConditionType::Ready);
    let since = ready.and_then(|it| it.last_transition_time().parse::<jiff::Timestamp>().ok());
    !Pod::of(pod).is_ready()
        || (since.is_some_and(|since| now - since.as_second() < RECOVERY_SECONDS)
            && progress::containers(pod).iter().any(|container| container.crashes > 0))
}

/// What a run has seen of one new replica.
pub struct Canary {
    pub replicas: Replicas,
    pub counts: Comparison,
    pub verdict: Verdict,
    /// When a crash was seen that the old Pods may still share.
    pub crashed: Option<Instant>,
    /// For how long the replica has been ready in all.
    pub ready_time: Duration,
    /// For how long it has been available without a break.
    available_time: Duration,
    /// The `ready_time` of the last poll to which every node responded.
    complete_at: Option<Duration>,
    /// Whether an old Pod has been ready while the new one was.
    had_ready_old: bool,
    trial: Trial,
}

impl Canary {
    pub fn new(replicas: Replicas) -> Self {
        Self {
            replicas,
            counts: Comparison::default(),
            verdict: Verdict::Undecided,
            complete_at: None,
            had_ready_old: false,
            crashed: None,
            ready_time: Duration::ZERO,
            available_time: Duration::ZERO,
            trial: Trial::default(),
        }
    }

    /// Records the state of the Pods, `elapsed` after the last one.
    pub fn observe(&mut self, replicas: Replicas, elapsed: Duration) {
        if replicas.id != self.replicas.id {
            *self = Self::new(replicas);
            return;
        }
        if replicas.is_ready && self.replicas.is_ready {
            self.ready_time += elapsed;
        }
        let stays_available = replicas.is_available && self.replicas.is_available;
        self.available_time = if stays_available { self.available_time + elapsed } else { Duration::ZERO };
        self.had_ready_old |= replicas.is_ready && replicas.has_ready_old;
        self.replicas = replicas;
    }

    /// Records the proxies' counts, which are absent until one has had a request.
    pub fn judge(&mut self, counts: Option<&Comparison>, is_complete: bool) {
        // The sum shrinks if a node with traffic has not responded, or has restarted.
        let requests = |counts: &Comparison| counts.new.requests().saturating_add(counts.old.requests());
        if let Some(counts) = counts.filter(|counts| is_complete || requests(counts) >= requests(&self.counts)) {
            self.counts = counts.clone();
        }
        self.complete_at = is_complete.then_some(self.ready_time).or(self.complete_at);
        self.verdict = self.trial.judge(self.ready_time, &self.counts);
    }

    /// Whether it works and the old replicas do not, so that the rollout should not wait.
    pub fn is_a_fix(&self) -> bool {
        let serves_alone = !self.had_ready_old && self.available_time >= OUTAGE_LAG;
        self.replicas.is_available && (serves_alone || self.verdict == Verdict::Better)
    }

    /// Whether nothing speaks against it, and it has been available for `quiet`.
    pub fn has_passed(&self, quiet: Duration) -> bool {
        let incomplete = self.ready_time.saturating_sub(self.complete_at.unwrap_or_default());
        let is_judged = matches!(self.verdict, Verdict::Idle | Verdict::NoWorse | Verdict::Better)
            && ((self.complete_at.is_some() && incomplete.is_zero()) || incomplete >= MAX_INCOMPLETE);
        self.crashed.is_none()
            && (self.is_a_fix() || (is_judged && self.replicas.is_available && self.available_time >= quiet))
    }

    /// The counts in words.
    pub fn summary(&self) -> String {
        let Comparison { new, old } = &self.counts;
        if new.requests() + old.requests() == 0 {
            return "the new replica has had no requests through an Ingress".to_owned();
        }
        let failed = |counts: &Counts| format!("{} of {}", counts.failures, counts.requests());
        format!("the new replica failed {} requests, and the old version {}", failed(new), failed(old))
    }

    /// How it is worse than the old replicas, in words.
    pub fn fault(&self) -> Option<String> {
        let Verdict::Worse(fault) = self.verdict else { return None };
        let Comparison { new, old } = self.trial.recent();
        let time = |time: Duration| display(Duration::from_millis(time.as_millis() as u64));
        Some(match fault {
            Fault::Fails => self.summary(),
            Fault::Hangs => {
                format!("the new replica gives most requests no response within {}", time(old.delay()))
            }
            Fault::IsSlow => {
                let [new, old] = [new, old].map(|it| [0.5, 0.95].map(|share| time(it.quantile(share))));
                format!(
                    "the new replica is slower: its median response takes about {} and its 95th percentile {}, against \
                     {} and {} for the old version",
                    new[0], new[1], old[0], old[1]
                )
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUIET: Duration = Duration::from_secs(8);

    /// The second at which a canary without traffic passes. `state` gives its Pods at each second.
    fn passes_at(is_complete: bool, state: fn(u64, Replicas) -> Replicas) -> Option<u64> {
        let healthy = Replicas { is_ready: true, is_available: true, has_ready_old: true, ..Replicas::default() };
        let mut canary = Canary::new(state(0, healthy.clone()));
        (1..100).find(|second| {
            canary.observe(state(*second, healthy.clone()), Duration::from_secs(1));
            canary.judge(None, is_complete);
            canary.has_passed(QUIET)
        })
    }

    #[test]
    fn a_replica_passes_once_it_has_been_available_without_a_break() {
        assert_eq!(passes_at(true, |_, healthy| healthy), Some(8));
        assert_eq!(passes_at(true, |second, it| Replicas { is_available: second != 5, ..it }), Some(14));
        assert_eq!(passes_at(true, |second, it| Replicas { is_available: second % 5 > 0, ..it }), None);
        assert_eq!(passes_at(true, |second, it| Replicas { id: (second > 5).to_string(), ..it }), Some(14));
    }

    #[test]
    fn missing_counts_delay_a_pass_and_an_outage_of_the_old_version_hastens_it() {
        assert_eq!(passes_at(false, |_, healthy| healthy), Some(10));
        assert_eq!(passes_at(true, |second, it| Replicas { has_ready_old: second < 3, ..it }), Some(8));
        assert_eq!(passes_at(false, |_, it| Replicas { has_ready_old: false, ..it }), Some(2));
    }
}
