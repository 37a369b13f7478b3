//! The container that this node runs in, if `cox` is a container's main program.

use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

/// The variable in which the container's init process passes a [`NodeContainer`] to the node, as JSON.
pub const VARIABLE: &str = "COX_NODE_CONTAINER";

/// What was true when the container started. Its cgroup is the root of every mounted hierarchy.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct NodeContainer {
    /// New at each start of the container, unlike the kernel's.
    pub boot_id: String,
    /// In seconds since 1970.
    pub started_at: i64,
    /// How long all Pods together have when the container stops.
    pub grace_seconds: u64,
    pub limits: Limits,
}

/// The container's limits. `None` means that it has none. A limit may exceed what the machine has.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub struct Limits {
    /// The CPU quota, in thousandths of a CPU.
    pub cpu_millis: Option<i64>,
    pub memory_bytes: Option<i64>,
    pub pids: Option<i64>,
}

/// Returns `None` on a machine, and in a container that has another main program.
pub fn get() -> Option<&'static NodeContainer> {
    static CONTAINER: LazyLock<Option<NodeContainer>> =
        LazyLock::new(|| serde_json::from_str(&std::env::var(VARIABLE).ok()?).ok());
    CONTAINER.as_ref()
}

/// The limits of the node's container. A machine has none.
pub fn limits() -> Limits {
    get().map(|container| container.limits).unwrap_or_default()
}
