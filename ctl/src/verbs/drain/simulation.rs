//! How a drain asks the scheduler's code where Pods would run. The client contains no component, so the full binary
//! provides the implementation.

use std::sync::OnceLock;

use anyhow::Result;
use api::NamespacedName;
use futures::future::LocalBoxFuture;
use json::Value;

static SIMULATOR: OnceLock<Simulator> = OnceLock::new();

/// Copies the present state of a cluster. It fails if the client may not list what the scheduler needs.
pub type Simulator = fn(kube::Client) -> LocalBoxFuture<'static, Result<Box<dyn Simulation>>>;

/// What the scheduler would do with a Pod.
#[derive(Debug)]
pub enum Prediction {
    /// It gets this node, after these Pods have been preempted.
    Fits { node: String, victims: Vec<NamespacedName> },
    /// It stays pending, for this reason.
    Unschedulable(String),
}

/// A copy of a cluster's nodes and Pods. No method changes the cluster.
pub trait Simulation {
    /// Does nothing for an unknown node.
    fn set_cordoned(&mut self, node: &str, is_cordoned: bool);

    /// Frees the room of a Pod, if it has any.
    fn remove(&mut self, pod: &NamespacedName);

    /// Schedules a Pod with a new name and UID. If it fits, it takes up room until it is removed, and so do its
    /// victims. After an error the result is unknown, but the simulation can go on.
    fn place(&mut self, pod: &Value) -> LocalBoxFuture<'_, Result<Prediction>>;
}

/// Lets `drain --surge` predict which Pods fit on other nodes. Only the first call counts.
pub fn set_simulator(simulator: Simulator) {
    SIMULATOR.get_or_init(|| simulator);
}

pub(super) fn simulator() -> Option<Simulator> {
    SIMULATOR.get().copied()
}
