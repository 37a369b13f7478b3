//! The nodes on which room is reserved for pending Pods, while their victims terminate.

use std::collections::HashMap;
use std::sync::Arc;

use api::NamespacedName;

use crate::model::PodInfo;

/// One pending Pod's reservation.
#[derive(Debug)]
pub struct Nomination {
    pub pod: Arc<PodInfo>,
    pub node: String,
    /// The UIDs of the Pods that were evicted for it. The cache may not show yet that they terminate.
    pub victims: Vec<Box<str>>,
    /// Whether some evictions may be missing, because one failed or an earlier scheduler made the nomination.
    pub is_unconfirmed: bool,
}

/// At most one nomination for each Pod name, found by Pod or by node.
#[derive(Debug, Default)]
pub struct Nominations {
    by_pod: HashMap<NamespacedName, Nomination>,
    by_node: HashMap<String, Vec<Arc<PodInfo>>>,
}

impl Nominations {
    /// Nominates `node`, in the place of any earlier nomination of a Pod of this name.
    pub fn insert(&mut self, pod: Arc<PodInfo>, node: &str) -> &mut Nomination {
        let key = pod.key();
        self.remove(&key);
        self.by_node.entry(node.to_owned()).or_default().push(Arc::clone(&pod));
        let nomination = Nomination { pod, node: node.to_owned(), victims: Vec::new(), is_unconfirmed: false };
        self.by_pod.entry(key).or_insert(nomination)
    }

    /// Ends the nomination of the Pod with this name, and returns it.
    pub fn remove(&mut self, key: &NamespacedName) -> Option<Nomination> {
        let nomination = self.by_pod.remove(key)?;
        if let Some(pods) = self.by_node.get_mut(&nomination.node) {
            pods.retain(|pod| pod.uid != nomination.pod.uid);
            if pods.is_empty() {
                self.by_node.remove(&nomination.node);
            }
        }
        Some(nomination)
    }

    /// The nomination of this very Pod.
    pub fn of(&self, pod: &PodInfo) -> Option<&Nomination> {
        if self.by_pod.is_empty() {
            return None;
        }
        self.by_pod.get(&pod.key()).filter(|nomination| nomination.pod.uid == pod.uid)
    }

    /// Lets the Pod with this name preempt again, because its evictions may have failed.
    pub fn forget_victims(&mut self, key: &NamespacedName) {
        if let Some(nomination) = self.by_pod.get_mut(key) {
            nomination.victims.clear();
            nomination.is_unconfirmed = true;
        }
    }

    /// Notes that the Pod with this name only has to wait for the Pods that terminate.
    pub fn confirm(&mut self, key: &NamespacedName) {
        if let Some(nomination) = self.by_pod.get_mut(key) {
            nomination.is_unconfirmed = false;
        }
    }

    /// The Pods that are nominated for a node.
    pub fn on(&self, node: &str) -> &[Arc<PodInfo>] {
        self.by_node.get(node).map_or(&[], Vec::as_slice)
    }

    /// The other Pods whose room on the node `pod` must not take: those of equal or higher priority.
    pub fn ahead_of<'a>(&'a self, pod: &'a PodInfo, node: &str) -> impl Iterator<Item = &'a Arc<PodInfo>> + use<'a> {
        self.on(node).iter().filter(|other| other.uid != pod.uid && other.priority >= pod.priority)
    }
}
