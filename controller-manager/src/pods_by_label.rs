//! An index of the cached Pods by label, so that a Service's reconcile does not scan its whole namespace.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use client::Change;
use compact_str::CompactString;
use parking_lot::Mutex;

use crate::pods::Pod;

/// Clones share the index. It is complete once the Pod informer has synced.
#[derive(Clone, Default)]
pub struct PodsByLabel {
    /// Pod names by the hash of namespace, key and value. A collision only adds candidates.
    names: Arc<Mutex<HashMap<u64, Names>>>,
    hasher: RandomState,
}

/// A Pod's entries share its name.
type Names = BTreeSet<Arc<str>>;

impl PodsByLabel {
    /// The sorted names of the Pods that have the selector's rarest label. The caller checks the other labels. An empty
    /// selector has no candidates.
    pub fn candidates(&self, namespace: &str, selector: &BTreeMap<String, String>) -> Vec<CompactString> {
        let names = self.names.lock();
        let groups = selector.iter().map(|(key, value)| names.get(&self.hash(namespace, key, value)));
        let rarest = groups.min_by_key(|group| group.map_or(0, BTreeSet::len)).flatten();
        rarest.into_iter().flatten().map(CompactString::new).collect()
    }

    fn hash(&self, namespace: &str, key: &str, value: &str) -> u64 {
        self.hasher.hash_one((namespace, key, value))
    }

    /// Must run before the informer's other handlers, so that they see the change in the index.
    pub fn update(&self, change: &Change<'_, Pod>) {
        match *change {
            Change::Added(new) => self.insert(new),
            Change::Updated { old, new } if old.labels != new.labels => {
                // In this order, a concurrent reader never misses a Pod under a label that it keeps.
                self.insert(new);
                self.remove(old, |label| !new.labels.iter().any(|kept| kept == label));
            }
            Change::Updated { .. } => {}
            Change::Deleted(old) => self.remove(old, |_| true),
        }
    }

    fn insert(&self, pod: &Pod) {
        let (name, mut names) = (Arc::<str>::from(pod.name.as_str()), self.names.lock());
        for (key, value) in pod.labels.iter() {
            names.entry(self.hash(&pod.namespace, key, value)).or_default().insert(Arc::clone(&name));
        }
    }

    fn remove(&self, pod: &Pod, is_gone: impl Fn((&str, &str)) -> bool) {
        let mut names = self.names.lock();
        for (key, value) in pod.labels.iter().filter(|label| is_gone(*label)) {
            let hash = self.hash(&pod.namespace, key, value);
            if let Some(group) = names.get_mut(&hash) {
                group.remove(pod.name.as_str());
                if group.is_empty() {
                    names.remove(&hash);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn pod(name: &str, app: &str) -> Arc<Pod> {
        let metadata = serde_json::json!({"namespace": "ns", "name": name, "labels": {"app": app, "tier": "web"}});
        Arc::new(serde_json::from_value(serde_json::json!({"metadata": metadata})).unwrap())
    }

    #[test]
    fn candidates_follow_label_changes_and_deletions() {
        let index = PodsByLabel::default();
        let find = |namespace, labels: &[(&str, &str)]| {
            let selector = labels.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect();
            index.candidates(namespace, &selector)
        };
        let (a, b, relabelled) = (pod("a", "shop"), pod("b", "blog"), pod("b", "shop"));
        index.update(&Change::Added(&b));
        index.update(&Change::Added(&a));
        assert_eq!(find("ns", &[("app", "shop"), ("tier", "web")]), ["a"]);
        assert!(find("other", &[("app", "shop")]).is_empty() && find("ns", &[]).is_empty());
        index.update(&Change::Updated { old: &b, new: &relabelled });
        assert_eq!([find("ns", &[("app", "shop")]), find("ns", &[("tier", "web")])], [["a", "b"]; 2]);
        assert!(find("ns", &[("app", "blog"), ("tier", "web")]).is_empty());
        index.update(&Change::Deleted(&a));
        index.update(&Change::Deleted(&relabelled));
        assert!(index.names.lock().is_empty());
    }
}
