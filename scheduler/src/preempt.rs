//! Pure: which Pods of lower priority to remove so that a Pod fits (upstream's DefaultPreemption).

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use label_index::Required;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::decide::{Snapshot, Unfit};
use crate::filters::{Filters, Trial};
use crate::findings::Findings;
use crate::model::{NodeInfo, PodInfo};
use crate::plugins::Reason;
use client::selectors::Selector;

/// How long a budget's status may take to show a victim. A failed eviction is not retried sooner.
const STATUS_DELAY: Duration = Duration::from_secs(1);

/// A node and who has to go.
#[derive(Debug)]
pub struct Candidate {
    pub node: String,
    pub victims: Vec<Arc<PodInfo>>,
    broken_budgets: usize,
}

/// Returns the budgets that may select a Pod.
pub type Budgets<'a> = &'a dyn Fn(&PodInfo) -> Vec<Arc<Budget>>;

/// A disruption budget, as far as preemption looks at it.
pub struct Budget {
    namespace: String,
    name: String,
    selector: Selector,
    allowed: i32,
    /// When each victim was chosen that the status does not show yet.
    recent: Mutex<Vec<Instant>>,
    /// The names of Pods whose eviction `allowed` already accounts for.
    disrupted: BTreeSet<String>,
}

impl Budget {
    pub fn of(budget: PodDisruptionBudget) -> Self {
        let status = budget.status.unwrap_or_default();
        Self {
            namespace: budget.metadata.namespace.unwrap_or_default(),
            name: budget.metadata.name.unwrap_or_default(),
            selector: Selector::of(budget.spec.and_then(|spec| spec.selector).as_ref()),
            allowed: status.disruptions_allowed.unwrap_or(0),
            recent: Mutex::default(),
            disrupted: status.disrupted_pods.unwrap_or_default().into_keys().collect(),
        }
    }

    /// Its name and its selector, for an index.
    pub fn index_entry(budget: &Self) -> (&str, Required) {
        (budget.name.as_str(), crate::placed::required(Required::in_namespace(&budget.namespace), &budget.selector))
    }

    /// Counts victims at once, since the next preemption can come before the status that shows them.
    pub fn charge(&self, victims: &[Arc<PodInfo>], now: Instant) {
        self.recent.lock().extend(victims.iter().filter(|victim| self.charges(victim)).map(|_| now));
    }

    /// Forgets the victims that have not changed the status: they were not ready, or their eviction failed.
    pub fn expire(&self, now: Instant) {
        self.recent.lock().retain(|chosen| now < *chosen + STATUS_DELAY);
    }

    fn left(&self) -> i32 {
        self.allowed.saturating_sub(i32::try_from(self.recent.lock().len()).unwrap_or(i32::MAX))
    }

    /// Whether evicting the Pod uses up a disruption. As upstream, preemption disregards an empty selector and a Pod
    /// without labels.
    fn charges(&self, pod: &PodInfo) -> bool {
        pod.namespace == self.namespace
            && !pod.labels.is_empty()
            && !self.selector.is_everything()
            && self.selector.matches(&pod.labels)
            && !self.disrupted.contains(pod.name.as_str())
    }
}

/// Why a Pod preempts nothing. It displays as upstream's message.
#[derive(Debug)]
pub enum Refusal {
    /// Its policy is `Never`.
    Policy,
    /// Victims still terminate on its nominated node. Only in this case does the nomination stay.
    VictimsTerminating,
    /// What is wrong with each node.
    NoCandidate(Unfit),
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Policy => f.write_str("not eligible due to preemptionPolicy=Never."),
            Self::VictimsTerminating => f.write_str("not eligible due to a terminating pod on the nominated node."),
            Self::NoCandidate(unfit) => f.write_str(&unfit.message()),
        }
    }
}

/// The best node to clear for a Pod that fits nowhere, for the reasons in `unfit`.
pub fn preempt(
    snapshot: &Snapshot<'_>,
    pod: &PodInfo,
    unfit: &Unfit,
    budgets: Budgets<'_>,
    findings: &mut Findings,
) -> Result<Candidate, Refusal> {
    if !pod.may_preempt {
        return Err(Refusal::Policy);
    }
    let refused: HashMap<&str, &Vec<Reason>> = unfit.reasons.iter().map(|(node, why)| (node.as_str(), why)).collect();
    let helps = |node: &NodeInfo| refused.get(node.name.as_str()).is_some_and(|why| why.iter().all(|r| r.preemptible));
    if let Some(node) = node_with_victims(snapshot, pod).filter(|node| helps(node)) {
        return missing_victims(snapshot, pod, node, budgets, findings).ok_or(Refusal::VictimsTerminating);
    }
    // Upstream's minCandidateNodesPercentage and minCandidateNodesAbsolute.
    let enough = (snapshot.nodes.iter().filter(|node| helps(node)).count() / 10).max(100);
    let class = findings.of(pod, snapshot.nodes.len());
    // Most pending Pods find no Pod of lower priority, and need no filters.
    let mut filters = None;
    let mut candidates: Vec<Candidate> = Vec::new();
    let mut failed = Unfit { nodes: snapshot.nodes.len(), ..Unfit::default() };
    for (index, node) in snapshot.nodes.iter().enumerate() {
        let result = if !helps(node) {
            Err(vec![Reason::unresolvable("Preemption is not helpful for scheduling")])
        } else if node.lowest_priority >= pod.priority {
            Err(vec![Reason::unresolvable("No preemption victims found for incoming pod")])
        } else {
            let filters = filters.get_or_insert_with(|| Filters::of(pod, snapshot, class));
            clear(filters.trial(index, class), pod, node, budgets)
        };
        match result {
            Ok(candidate) => candidates.push(candidate),
            Err(reasons) => failed.reasons.push((node.name.clone(), reasons)),
        }
        if candidates.len() >= enough && candidates.iter().any(|candidate| candidate.broken_budgets == 0) {
            break;
        }
    }
    pick(candidates).ok_or(Refusal::NoCandidate(failed))
}

/// The Pod's nominated node, if preempted Pods of lower priority are still on it.
fn node_with_victims<'a>(snapshot: &Snapshot<'a>, pod: &PodInfo) -> Option<&'a NodeInfo> {
    let nomination = snapshot.nominated.of(pod)?;
    let node = snapshot.nodes.iter().find(|node| node.name == nomination.node)?;
    let is_victim = |other: &PodInfo| other.preempted || nomination.victims.contains(&other.uid);
    node.pods.iter().any(|other| other.priority < pod.priority && is_victim(other)).then_some(&**node)
}

/// The Pods that must go besides the terminating ones, if a preemption on this node may have been interrupted.
fn missing_victims(
    snapshot: &Snapshot<'_>,
    pod: &PodInfo,
    node: &NodeInfo,
    budgets: Budgets<'_>,
    findings: &mut Findings,
) -> Option<Candidate> {
    snapshot.nominated.of(pod).filter(|nomination| nomination.is_unconfirmed)?;
    let index = snapshot.nodes.iter().position(|other| other.name == node.name)?;
    let class = findings.of(pod, snapshot.nodes.len());
    let filters = Filters::of(pod, snapshot, class);
    let (mut trial, mut staying) = (filters.trial(index, class), node.clone());
    for leaving in node.pods.iter().filter(|other| other.deleting) {
        trial.remove(leaving);
        staying.remove(&leaving.uid);
    }
    clear(trial, pod, &staying, budgets).ok().filter(|candidate| !candidate.victims.is_empty())
}

/// The fewest and least important Pods of a node whose removal makes room, or why removing all would not.
fn clear(
    mut trial: Trial<'_, '_>,
    pod: &PodInfo,
    node: &NodeInfo,
    budgets: Budgets<'_>,
) -> Result<Candidate, Vec<Reason>> {
    let mut lower: Vec<_> = node.pods.iter().filter(|other| other.priority < pod.priority).cloned().collect();
    lower.iter().for_each(|other| trial.remove(other));
    trial.check()?;
    // The most important, and of those the longest running, are spared first. Start times are in seconds, so ties are
    // common. A Pod that terminates anyway loses them, or a second preemptor would evict another.
    lower.sort_by_key(|other| (std::cmp::Reverse(other.priority), start(other), other.deleting));
    let (guarded, free) = split_by_budget(lower, budgets);
    let broken_before = guarded.len();
    let mut victims = Vec::new();
    let mut broken_budgets = 0;
    for (index, other) in guarded.into_iter().chain(free).enumerate() {
        trial.add(&other);
        if trial.check().is_ok() {
            continue;
        }
        trial.remove(&other);
        broken_budgets += usize::from(index < broken_before);
        victims.push(other);
    }
    Ok(Candidate { node: node.name.clone(), victims, broken_budgets })
}

fn start(pod: &PodInfo) -> Timestamp {
    pod.started.unwrap_or(Timestamp::MAX)
}

/// Pods whose removal would break a budget, and the others.
fn split_by_budget(pods: Vec<Arc<PodInfo>>, budgets: Budgets<'_>) -> (Vec<Arc<PodInfo>>, Vec<Arc<PodInfo>>) {
    // By the budget's namespace and name.
    let mut allowed: HashMap<(String, String), i32> = HashMap::new();
    pods.into_iter().partition(|pod: &Arc<PodInfo>| {
        let mut breaks = false;
        for budget in budgets(pod) {
            if budget.charges(pod) {
                let key = (budget.namespace.clone(), budget.name.clone());
                let left = allowed.entry(key).or_insert_with(|| budget.left());
                *left -= 1;
                breaks |= *left < 0;
            }
        }
        breaks
    })
}

/// Fewest broken budgets, then the lowest highest victim, the lowest sum of priorities, the fewest, the latest started.
fn pick(candidates: Vec<Candidate>) -> Option<Candidate> {
    candidates.into_iter().min_by_key(|candidate| {
        let highest = candidate.victims.iter().map(|victim| victim.priority).max().unwrap_or(i32::MIN);
        let offset = |victim: &Arc<PodInfo>| i64::from(victim.priority) + i64::from(i32::MAX) + 1;
        let sum: i64 = candidate.victims.iter().map(offset).sum();
        let of_highest = candidate.victims.iter().filter(|victim| victim.priority == highest);
        let earliest = of_highest.map(|victim| start(victim)).min().unwrap_or(Timestamp::MIN);
        (candidate.broken_budgets, highest, sum, candidate.victims.len(), std::cmp::Reverse(earliest))
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;
    use crate::decide::tests::{node, pod, snapshot, with};
    use crate::decide::{Outcome, decide};

    fn run(nodes: &[Arc<NodeInfo>], pod: &PodInfo, budgets: &[Arc<Budget>]) -> Result<Candidate, String> {
        let snapshot = snapshot(nodes);
        let Outcome::Unfit(unfit) = decide(&snapshot, pod, 0, &mut Findings::default()).0 else {
            return Err("fits".to_owned());
        };
        preempt(&snapshot, pod, &unfit, &|_| budgets.to_vec(), &mut Findings::default()).map_err(|why| why.to_string())
    }

    fn at(name: &str, priority: i32) -> PodInfo {
        pod(
            name,
            json!({"spec": {"priority": priority, "containers": [
            {"name": "c", "resources": {"requests": {"cpu": "1"}}}]}}),
        )
    }

    #[test]
    fn the_least_important_go_and_no_more_than_needed() {
        let nodes = [
            with(node("n1", json!({})), vec![at("a", 1), at("b", 5)]),
            with(node("n2", json!({})), vec![at("c", 3), at("d", 4)]),
        ];
        let best = run(&nodes, &at("vip", 10), &[]).unwrap();
        assert_eq!((best.node.as_str(), best.victims[0].name.as_str(), best.victims.len()), ("n1", "a", 1));
    }

    #[test]
    fn equals_and_betters_are_left_alone() {
        let nodes = [with(node("n1", json!({})), vec![at("a", 10), at("b", 10)])];
        let why = run(&nodes, &at("vip", 10), &[]).unwrap_err();
        assert_eq!(why, "0/1 nodes are available: 1 No preemption victims found for incoming pod.");
        let picky = pod("p", json!({"spec": {"priority": 99, "nodeSelector": {"x": "y"}}}));
        let why = run(&nodes, &picky, &[]).unwrap_err();
        assert_eq!(why, "0/1 nodes are available: 1 Preemption is not helpful for scheduling.");
        let containers = json!([{"name": "c", "resources": {"requests": {"cpu": "1"}}}]);
        let meek = json!({"spec": {"priority": 99, "preemptionPolicy": "Never", "containers": containers}});
        let why = run(&nodes, &pod("p", meek), &[]).unwrap_err();
        assert_eq!(why, "not eligible due to preemptionPolicy=Never.");
    }

    #[test]
    fn a_budget_is_kept_when_another_node_will_do() {
        let guarded = |name: &str| {
            let mut pod = at(name, 1);
            pod.labels = std::collections::BTreeMap::from([("app".to_owned(), "db".to_owned())]).into();
            pod
        };
        let nodes = [
            with(node("n1", json!({})), vec![guarded("a"), guarded("b")]),
            with(node("n2", json!({})), vec![at("c", 2), at("d", 2)]),
        ];
        let budget: PodDisruptionBudget = serde_json::from_value(json!({"metadata": {"namespace": "ns"},
            "spec": {"selector": {"matchLabels": {"app": "db"}}}, "status": {"disruptionsAllowed": 0,
            "currentHealthy": 2, "desiredHealthy": 2, "expectedPods": 2}}))
        .unwrap();
        let chosen = |budget| run(&nodes, &at("vip", 10), &[Arc::new(Budget::of(budget))]).unwrap().node;
        assert_eq!(chosen(budget.clone()), "n2");
        assert_eq!(run(&nodes, &at("vip", 10), &[]).unwrap().node, "n1");
        let mut spare = budget.clone();
        spare.status.as_mut().unwrap().disruptions_allowed = Some(1);
        let spare = [Arc::new(Budget::of(spare))];
        assert_eq!(run(&nodes, &at("vip", 10), &spare).unwrap().node, "n1");
        spare[0].charge(&[Arc::new(guarded("earlier")), Arc::new(at("other", 1))], Instant::now());
        assert_eq!(run(&nodes, &at("vip", 10), &spare).unwrap().node, "n2");
        spare[0].expire(Instant::now() + STATUS_DELAY);
        assert_eq!(run(&nodes, &at("vip", 10), &spare).unwrap().node, "n1");
        let (mut disrupted, mut everything) = (budget.clone(), budget);
        let evicted = serde_json::from_value(json!({"a": "2026-01-01T00:00:00Z"})).unwrap();
        disrupted.status.as_mut().unwrap().disrupted_pods = evicted;
        assert_eq!(chosen(disrupted), "n1");
        everything.spec.as_mut().unwrap().selector = Some(Default::default());
        assert!(!Budget::of(everything).charges(&at("c", 2)));
    }

    #[test]
    fn the_message_names_the_filter_that_still_fails() {
        let nodes = [with(node("n1", json!({})), vec![at("a", 10), at("b", 10), pod("low", json!({}))])];
        assert_eq!(run(&nodes, &at("vip", 10), &[]).unwrap_err(), "0/1 nodes are available: 1 Insufficient cpu.");
    }

    #[test]
    fn a_node_of_another_architecture_is_spared() {
        let arm = node("n1", json!({"metadata": {"labels": {"kubernetes.io/arch": "arm64"}}}));
        let nodes = [with(arm, vec![at("a", 1), at("b", 1)])];
        assert!(run(&nodes, &at("vip", 10).on(["amd64".to_owned()].into()), &[]).is_err());
    }
}
