//! Indexes of the Pods that are on nodes, so that affinity and spread read only the nodes that have a relevant Pod.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use api::labels::Operator;
use client::selectors::Selector;
use compact_str::CompactString;
use label_index::{LabelSet, ObjectIndex, Required, SelectorIndex};

use crate::model::{AffinityTerm, PodInfo};

/// What a selector requires of the objects in `scope`.
pub fn required(scope: Required, selector: &Selector) -> Required {
    let Some(requirements) = selector.requirements() else { return Required::nothing() };
    requirements.iter().fold(scope, |all, requirement| match requirement.operator() {
        Operator::In | Operator::Equals | Operator::DoubleEquals => all.one_of(requirement.key(), requirement.values()),
        Operator::Exists | Operator::GreaterThan | Operator::LessThan => all.exists(requirement.key()),
        Operator::NotIn | Operator::NotEquals | Operator::DoesNotExist => all,
    })
}

/// A Pod's namespace and labels.
pub fn label_set(pod: &PodInfo) -> LabelSet {
    LabelSet::new(&pod.namespace, pod.labels.iter())
}

/// Counts that a Pod was compared with another, for the tests that compare small and large clusters.
pub fn count_visit() {
    #[cfg(test)]
    crate::tests::VISITS.set(crate::tests::VISITS.get() + 1);
}

/// One Pod in an index. Ordered by node first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    node: CompactString,
    /// The hash of its UID.
    pod: u64,
}

impl Entry {
    fn of(pod: &PodInfo, node: &str) -> Self {
        Self { node: node.into(), pod: BuildHasherDefault::<DefaultHasher>::new().hash_one(&pod.uid) }
    }
}

fn terms(pod: &PodInfo) -> impl Iterator<Item = &AffinityTerm> {
    pod.affinity.iter().chain(&pod.anti_affinity).chain(&pod.preferred_affinity).chain(&pod.preferred_anti_affinity)
}

/// The sorted names of the entries' nodes, each once.
fn nodes_of(entries: Vec<&Entry>) -> Vec<&str> {
    let mut nodes: Vec<&str> = entries.into_iter().map(|entry| entry.node.as_str()).collect();
    // The entries come in sorted runs, so this leaves little to sort.
    nodes.dedup();
    nodes.sort_unstable();
    nodes.dedup();
    nodes
}

/// The bound and assumed Pods, by their labels and by their affinity terms.
#[derive(Default)]
pub struct Placed {
    by_label: ObjectIndex<Entry>,
    by_term: SelectorIndex<Entry>,
}

impl Placed {
    /// Adds a Pod that is on `node`.
    pub fn insert(&mut self, pod: &PodInfo, node: &str) {
        let entry = Entry::of(pod, node);
        for term in terms(pod) {
            self.by_term.insert(&term.required(), &entry);
        }
        self.by_label.insert(&label_set(pod), entry);
    }

    /// Undoes [`Self::insert`]. The Pod must have the same labels and terms.
    pub fn remove(&mut self, pod: &PodInfo, node: &str) {
        let entry = Entry::of(pod, node);
        for term in terms(pod) {
            self.by_term.remove(&term.required(), &entry);
        }
        self.by_label.remove(&label_set(pod), entry);
    }

    /// The nodes that may have a Pod which matches one of this Pod's terms, or has a term that matches it. Sorted.
    pub fn nodes_for_affinity(&self, pod: &PodInfo) -> Vec<&str> {
        let mut entries = self.by_term.candidates(&label_set(pod));
        for term in terms(pod) {
            entries.extend(self.by_label.candidates(&term.required()));
        }
        nodes_of(entries)
    }

    /// The nodes that may have a Pod which one of this Pod's spread constraints counts. Sorted.
    pub fn nodes_for_spread(&self, pod: &PodInfo) -> Vec<&str> {
        let mut entries = Vec::new();
        // An empty selector counts no Pod.
        for constraint in pod.spread().iter().filter(|constraint| !constraint.selector.is_everything()) {
            let counted = required(Required::in_namespace(&pod.namespace), &constraint.selector);
            entries.extend(self.by_label.candidates(&counted));
        }
        nodes_of(entries)
    }
}
