//! Pure: which Pods a node's failure keeps from running, so that they are replaced on another node at once.

use k8s_openapi::api::core::v1::Node;
use semantics::taints::Taint;

use crate::node_lifecycle::plan::{NOT_READY, UNREACHABLE, UNRESPONSIVE, has_taint, runs_cox};
use crate::pods::Pod;

/// The keys of the taints of a node whose kubelet starts nothing.
const STOPPED: [&str; 2] = [NOT_READY, UNRESPONSIVE];

/// How a node has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// The machine was declared down.
    Machine,
    /// Its kubelet has not reported for so long that the controllers decide whether its Pods are ready.
    Silent,
    /// Its kubelet starts nothing, as after `cox down`, with or without `--pods`. What runs there goes on serving.
    Kubelet,
}

impl Outage {
    /// `None` until the node is tainted, because the scheduler could put a replacement on that very node.
    pub fn of(node: &Node) -> Option<Self> {
        match has_taint(node, UNREACHABLE) {
            true if client::reachability::is_down(node) => Some(Self::Machine),
            _ if !runs_cox(node) => None,
            true => Some(Self::Silent),
            false => STOPPED.into_iter().any(|key| has_taint(node, key)).then_some(Self::Kubelet),
        }
    }

    /// Whether a Pod of the node does not run, and is better off elsewhere.
    pub fn stops(self, pod: &Pod) -> bool {
        // A stopped Pod finds its `emptyDir` again when the node returns.
        let has_data = pod.is_acknowledged && pod.template.storage.has_empty_dir;
        match self {
            Self::Machine => true,
            Self::Silent => !pod.ready && !has_data,
            Self::Kubelet => !pod.ready && !pod.has_running_container && !has_data && !tolerates_stopped_nodes(pod),
        }
    }
}

/// Its replacement could go to the same node, and would be replaced in turn.
fn tolerates_stopped_nodes(pod: &Pod) -> bool {
    let taints = STOPPED.map(|key| Taint { key, value: "", effect: "NoSchedule" });
    pod.template.tolerations.iter().map(client::taints::fields).any(|it| taints.iter().any(|taint| it.tolerates(taint)))
}
