//! Pure: which Pods a node's failure keeps from running, so that they are replaced on another node at once.

use k8s_openapi::api::core::v1::Node;

use crate::node_lifecycle::plan::{NOT_READY, UNREACHABLE, UNRESPONSIVE, has_taint};
use crate::pods::Pod;

/// How a node has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// The machine was declared down.
    Machine,
    /// Its kubelet starts nothing, as after `cox down`, with or without `--pods`. What runs there goes on serving.
    Kubelet,
}

impl Outage {
    /// `None` until the node is tainted, because the scheduler could put a replacement on that very node.
    pub fn of(node: &Node) -> Option<Self> {
        if client::reachability::is_down(node) && has_taint(node, UNREACHABLE) {
            return Some(Self::Machine);
        }
        [NOT_READY, UNREACHABLE, UNRESPONSIVE].into_iter().any(|key| has_taint(node, key)).then_some(Self::Kubelet)
    }

    /// Whether a Pod of the node does not run, and is better off elsewhere.
    pub fn stops(self, pod: &Pod) -> bool {
        // A stopped Pod finds its `emptyDir` again when the node returns.
        let has_data = pod.is_acknowledged && pod.template.storage.has_empty_dir;
        self == Self::Machine || !(pod.ready || pod.has_running_container || has_data)
    }
}
