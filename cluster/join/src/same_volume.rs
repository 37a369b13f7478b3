//! Recognizes a container that starts on the very volume that the node last ran from, rather than on a copy.
//!
//! A container may get a new address at each start. An agent would then watch its Lease for 15 s, in case it is a clone
//! whose original still runs. The lock on the same volume proves at once that the original has stopped.

use std::path::PathBuf;

use datadir::layout::{Layout, write_or_keep};
use host::slot::Slot;
use k8s_openapi::api::core::v1::Node;
use kubelet_runtime::node_container;

/// Whether `node` last ran from this volume at `address`, since the host booted. Always false outside a container.
pub fn last_ran_at(layout: &Layout, node: &Node, address: &str) -> bool {
    let info = node_container::get().and_then(|_| node.status.as_ref()?.node_info.as_ref());
    let mark = info.and_then(|info| mark(layout, address, &info.boot_id));
    mark.is_some_and(|mark| std::fs::read_to_string(path(layout)).is_ok_and(|saved| saved == mark))
}

/// Records that this container runs the node at `address`.
pub fn record(layout: &Layout, address: &str) {
    if let Some(mark) = node_container::get().and_then(|container| mark(layout, address, &container.boot_id)) {
        // Without the file, the next start only takes longer.
        drop(write_or_keep(&path(layout), mark.as_bytes()));
    }
}

/// A slot's identity differs in every copy of the directory. The container's boot ID reveals a copy that has started at
/// the same address since, which is likely because engines reuse addresses.
fn mark(layout: &Layout, address: &str, boot_id: &str) -> Option<String> {
    Some(format!("{} {boot_id}", Slot::take(layout, "volume", address).ok()?.identity()))
}

fn path(layout: &Layout) -> PathBuf {
    layout.dir().join("run/last-start")
}
