//! What a node needs to know when it is part of an isolated lab: a copy of a cluster, on a machine that it shares.

use std::io;
use std::sync::OnceLock;

/// The file on which an isolated lab mounts the host's network namespace. Its presence marks the node as isolated.
pub const PULL_NETWORK: &str = "/run/cox-pull-net";
/// The file in /etc/cox that lists the namespaces whose Pods may have host access, one on each line.
pub const HOST_ACCESS_FILE: &str = "allow-host-access";
/// In [`HOST_ACCESS_FILE`], this stands for every namespace.
pub const ALL_NAMESPACES: &str = "*";
/// The waiting reason of the containers of a Pod that may not have the host access that it needs.
pub const HOST_ACCESS_DENIED: &str = "HostAccessDenied";

/// The directory with the `cox` of a lab's node, isolated or not. Its presence marks the node.
pub const LAB_BIN: &str = "/run/cox-lab/bin";

/// Whether this process runs on a node of any lab, and so shares the kernel with other clusters.
pub fn is_lab_node() -> bool {
    // If that is unknown, the restrictions of a lab apply.
    util::fs::is_dir(LAB_BIN).unwrap_or(true)
}

/// Whether this process runs on a node of an isolated lab.
pub fn is_isolated() -> bool {
    static IS_ISOLATED: OnceLock<bool> = OnceLock::new();
    // If that is unknown, the restrictions apply.
    cached(&IS_ISOLATED, || Ok(util::fs::symlink_metadata(PULL_NETWORK)?.is_some())) != Some(&false)
}

/// Whether the Pods of a namespace must be kept from the host. A list that cannot be read allows nothing.
pub fn denies_host_access(namespace: &str) -> bool {
    static ALLOWED: OnceLock<String> = OnceLock::new();
    let read = || util::fs::read_to_string(format!("/etc/cox/{HOST_ACCESS_FILE}")).map(Option::unwrap_or_default);
    let allows = |text: &String| text.lines().any(|line| line == namespace || line == ALL_NAMESPACES);
    is_isolated() && !cached(&ALLOWED, read).is_some_and(allows)
}

/// Keeps the first successful read. A failed one is repeated once now, and again at the next call.
fn cached<T>(cell: &OnceLock<T>, read: impl Fn() -> io::Result<T>) -> Option<&T> {
    cell.get().or_else(|| read().or_else(|_| read()).ok().map(|value| cell.get_or_init(|| value)))
}
