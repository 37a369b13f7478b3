//! Recognizes a container that starts on the very volume that the node last ran from, rather than on a copy.
//!
//! A container may get a new address at each start. An agent would then watch its Lease for 15 s, in case it is a clone
//! whose original still runs. The lock on the same volume proves at once that the original has stopped.

use std::path::PathBuf;

use datadir::layout::{Layout, write_or_keep};
use host::slot::Slot;

/// Whether the node last ran from this volume at `address`, since the host booted. Always false outside a container.
pub fn last_ran_at(layout: &Layout, address: &str) -> bool {
    mark(layout, address).is_some_and(|mark| std::fs::read_to_string(path(layout)).is_ok_and(|saved| saved == mark))
}

/// Records that the cluster has accepted the node at `address`.
pub fn record(layout: &Layout, address: &str) {
    if let Some(mark) = mark(layout, address) {
        // Without the file, the next start only takes longer.
        drop(write_or_keep(&path(layout), mark.as_bytes()));
    }
}

/// A slot's identity differs in every copy of the directory.
fn mark(layout: &Layout, address: &str) -> Option<String> {
    kubelet_runtime::node_container::get()?;
    Some(Slot::take(layout, "volume", address).ok()?.identity().to_owned())
}

fn path(layout: &Layout) -> PathBuf {
    layout.dir().join("run/last-start")
}
