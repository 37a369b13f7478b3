//! Turns chains of causes into findings: one for each object that is at fault, however many others it affects.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::RangeInclusive;

use diagnose::{Cause, Health, Key, Reason, World, kind_name};
use views::core::v1::{Node, Pod};
use views::{ConditionStatus, ConditionType};

use super::causes;
use crate::state::{Severity, Subject, truncate};

const MAX_SUMMARY: usize = 300;
const MAX_DESCRIPTION: usize = 1500;
/// The longest name of an object.
const MAX_LABEL: usize = 253;
const MAX_CAUSES: usize = 4;
/// The other affected objects that a description names. The rest are counted.
const MAX_NAMED: usize = 5;
/// A Pod that finds no node is blamed on a failed node if it was created this many seconds after the failure. A node's
/// condition can change after its Pods were replaced, and the default toleration delays an eviction by 300 s.
const REPLACEMENT: RangeInclusive<i64> = -120..=900;
pub(crate) const NODE_DOWN: &str = "NodeNotReady";
const PRESSURES: [ConditionType; 3] =
    [ConditionType::MemoryPressure, ConditionType::DiskPressure, ConditionType::PidPressure];

/// A problem as it is now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Finding {
    pub name: String,
    pub object: Subject,
    /// The different ways in which the object fails, sorted. Empty if the name says all.
    pub causes: Vec<String>,
    pub severity: Severity,
    pub summary: String,
    pub description: String,
    /// The objects on the way from the symptoms to the cause.
    pub affected: Vec<Subject>,
}

/// What stays the same while a problem lasts, although its Pods, symptoms and texts change.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Identity {
    name: String,
    object: Subject,
}

struct Group {
    identity: Identity,
    /// The first chain that leads here, without the branches that lead elsewhere.
    chain: Cause,
    causes: BTreeSet<String>,
    severity: Severity,
    /// The outermost objects of the other chains.
    others: Subjects,
    affected: Subjects,
}

/// Each subject once, in the order in which they were added.
#[derive(Default)]
struct Subjects {
    ordered: Vec<Subject>,
    known: HashSet<Subject>,
}

impl Subjects {
    fn add(&mut self, subject: Subject) {
        if self.known.insert(subject.clone()) {
            self.ordered.push(subject);
        }
    }
}

/// The findings, in the order of `chains`.
pub(crate) fn findings(chains: &[Cause], world: &World) -> Vec<Finding> {
    let mut groups: Vec<Group> = Vec::new();
    let mut positions: HashMap<Identity, usize> = HashMap::new();
    let failures = node_failures(chains, world);
    let identify = |path: &[&Cause]| identify(path, world, &failures);
    for chain in chains {
        for path in paths(chain) {
            let identity = identify(&path);
            let position = *positions.entry(identity.clone()).or_insert_with(|| {
                let own = prune(&mut vec![chain], &|path| identify(path) == identity);
                let chain = own.unwrap_or_else(|| chain.clone());
                let (identity, severity) = (identity.clone(), Severity::Warning);
                groups.push(Group {
                    identity,
                    chain,
                    causes: BTreeSet::new(),
                    severity,
                    others: Subjects::default(),
                    affected: Subjects::default(),
                });
                groups.len() - 1
            });
            groups[position].add(&path, world);
        }
    }
    groups.into_iter().map(Group::finish).collect()
}

impl Group {
    fn add(&mut self, path: &[&Cause], world: &World) {
        let is_own = |cause: &&Cause| workload(&cause.object, world) == self.identity.object;
        let own: Vec<&Cause> = path.iter().copied().filter(is_own).collect();
        if own.first().is_some_and(|cause| cause.health == Health::Broken) {
            self.severity = Severity::Critical;
        }
        self.causes.extend(match path.iter().find(|cause| has_own_alert(cause)) {
            Some(cause) => causes::variant(cause),
            None => causes::of_object(&own, world),
        });
        let outermost = path.first().filter(|top| top.object != self.chain.object);
        if let Some(top) = outermost.map(|top| workload(&top.object, world))
            && top != self.identity.object
        {
            self.others.add(top);
        }
        for key in path.iter().flat_map(|cause| cause.alike.iter().chain([&cause.object])) {
            self.affected.add(workload(key, world));
        }
    }

    fn finish(self) -> Finding {
        let tree = diagnose::render(std::slice::from_ref(&self.chain), false);
        let mut description = truncate(tree.trim_end(), MAX_DESCRIPTION);
        let others = self.others.ordered;
        if !others.is_empty() {
            let named: Vec<String> = others.iter().take(MAX_NAMED).map(Subject::to_string).collect();
            let more = others.len() - named.len();
            let more = if more > 0 { format!(" and {more} more") } else { String::new() };
            description.push_str(&format!("\nalso affected: {}{more}", diagnose::clean(&named.join(", "))));
        }
        let Identity { name, object } = self.identity;
        let summary = truncate(&self.chain.summary(), MAX_SUMMARY);
        let causes = self.causes.into_iter().take(MAX_CAUSES).collect();
        Finding { name, object, causes, severity: self.severity, summary, description, affected: self.affected.ordered }
    }
}

/// Every way from the top of a chain to a cause that no further problem explains.
fn paths(cause: &Cause) -> Vec<Vec<&Cause>> {
    let mut below: Vec<Vec<&Cause>> = cause.causes.iter().filter(|it| it.health.is_problem()).flat_map(paths).collect();
    if below.is_empty() {
        below.push(Vec::new());
    }
    below.iter_mut().for_each(|path| path.insert(0, cause));
    below
}

/// The last cause of `path`, with only the problems below it that are on a wanted path.
fn prune<'c>(path: &mut Vec<&'c Cause>, is_wanted: &dyn Fn(&[&Cause]) -> bool) -> Option<Cause> {
    let cause: &'c Cause = path.last()?;
    let has_problem = |causes: &[Cause]| causes.iter().any(|inner| inner.health.is_problem());
    let mut kept = cause.clone();
    if !has_problem(&cause.causes) {
        return is_wanted(path).then_some(kept);
    }
    kept.causes.clear();
    for inner in &cause.causes {
        path.push(inner);
        kept.causes.extend(if inner.health.is_problem() { prune(path, is_wanted) } else { Some(inner.clone()) });
        path.pop();
    }
    has_problem(&kept.causes).then_some(kept)
}

/// A node that has lost or evicted its Pods.
struct NodeFailure {
    identity: Identity,
    since: i64,
}

fn node_failures(chains: &[Cause], world: &World) -> Vec<NodeFailure> {
    let nodes = chains.iter().filter(|chain| chain.object.kind == "Node").filter_map(|it| world.get(&it.object));
    let mut failures = Vec::new();
    for node in nodes {
        let conditions = Node::of(node).status().conditions();
        let down = conditions
            .find(ConditionType::Ready)
            .filter(|it| it.status().is_some_and(|it| it != ConditionStatus::True));
        let pressures = PRESSURES.into_iter().filter_map(|it| conditions.find(it)).filter(|it| it.is_true());
        let mut named = down.map(|it| (NODE_DOWN, it)).into_iter().chain(pressures.map(|it| ("NodePressure", it)));
        failures.extend(named.find_map(|(name, condition)| {
            let identity = Identity { name: name.to_owned(), object: subject(&node.key) };
            Some(NodeFailure { identity, since: time(condition.last_transition_time())? })
        }));
    }
    failures
}

fn time(text: &str) -> Option<i64> {
    api::time::parse_rfc3339(text).ok()
}

fn identify(path: &[&Cause], world: &World, failures: &[NodeFailure]) -> Identity {
    if let Some(cause) = path.iter().find(|cause| has_own_alert(cause)) {
        return Identity { name: causes::name(cause.reason), object: subject(&cause.object) };
    }
    let Some(last) = path.last() else { return Identity { name: String::new(), object: Subject::cluster() } };
    let pod = world.get(&last.object).filter(|it| it.key.kind == "Pod").map(|it| Pod::of(it));
    let unscheduled = pod.filter(|pod| pod.spec().node_name().is_empty());
    if let Some(created) = unscheduled.and_then(|pod| time(pod.metadata().creation_timestamp()))
        && let Some(failure) = failures.iter().find(|failure| REPLACEMENT.contains(&(created - failure.since)))
    {
        return failure.identity.clone();
    }
    // Any of several alike Pods can represent them, so the first by name does.
    let first = path.iter().filter(|cause| cause.object == last.object).flat_map(|cause| &cause.alike).min();
    let object = workload(first.map_or(&last.object, |first| first.min(&last.object)), world);
    Identity { name: unhealthy(&object), object }
}

/// The name of the alert about an object's health as a whole.
pub(crate) fn unhealthy(object: &Subject) -> String {
    format!("{}Unhealthy", object.kind.split('.').next().unwrap_or_default())
}

/// Whether the cause is an alert by its reason. A warning that lasts for days must not hide a later failure of the same
/// object. Other reasons are the [`causes`] of one problem, which ends when the object is healthy.
fn has_own_alert(cause: &Cause) -> bool {
    (cause.object.kind == "Node" && cause.reason != Reason::State)
        || matches!(cause.reason, Reason::VolumeFilling | Reason::CertificateExpiring)
        || matches!(cause.reason, Reason::NewVulnerability | Reason::ScanFailed)
        || matches!(cause.reason, Reason::StandbyBehind | Reason::StandbyMissing)
        || matches!(cause.reason, Reason::FailoverBlocked | Reason::FormerDataKept)
}

/// A reference to an owner can hold any text, but labels must fit in the stored state and in a request's headers.
fn subject(key: &Key) -> Subject {
    let plain = |it: char| if it.is_ascii_alphanumeric() || "-.:_".contains(it) { it } else { '?' };
    let label = |text: &str| text.chars().take(MAX_LABEL).map(plain).collect::<String>();
    Subject { kind: label(&key.kind), namespace: label(&key.namespace), name: label(&key.name) }
}

/// The object that outlasts `key` when it is replaced: a Pod's Deployment or CronJob, for example.
fn workload(key: &Key, world: &World) -> Subject {
    let controller = |key: &Key| {
        let object = world.get(key).filter(|_| matches!(key.kind.as_str(), "Pod" | "ReplicaSet" | "Job"))?;
        let owner = views::Object::of(object).metadata().controller()?;
        let kind = kind_name(owner.api_version(), owner.kind());
        // A static Pod names its Node.
        (kind != "Node").then_some(Key::new(&kind, &key.namespace, owner.name()))
    };
    // A Pod, its owner and that one's owner.
    let owners = std::iter::successors(Some(key.clone()), controller).take(3);
    subject(&owners.last().unwrap_or_default())
}
