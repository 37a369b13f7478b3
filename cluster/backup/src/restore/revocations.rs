//! Reports the revocations that a restore undoes.

use access::ledger;
use datadir::layout::Layout;
use revocation::List;
use store::core::state::State;

use crate::registry;

const UNKNOWN: &str = "whatever `cox access` revoked after this state was saved is valid again. A surviving node lists \
    it in access/revocations.json, until it reaches the restored server";

/// The note for a restore of `state`, or `None` if nothing is lost. `layout` is this machine's data directory, if it
/// belonged to the same cluster.
pub fn lost(layout: Option<&Layout>, state: &State) -> Option<String> {
    let Some(missing) = layout.and_then(|layout| missing(layout, state)) else { return Some(UNKNOWN.to_owned()) };
    let lines = missing.join("\n  ");
    (!lines.is_empty()).then(|| {
        format!("these revocations are LOST; after the start, repeat each with `cox access revoke --force`:\n  {lines}")
    })
}

/// `None` if this machine cannot know.
fn missing(layout: &Layout, state: &State) -> Option<Vec<String>> {
    // A directory with only a copy of pki/ has never had the list.
    if !util::fs::exists(layout.kubeconfig()).ok()? && !util::fs::exists(layout.kubelet()).ok()? {
        return None;
    }
    let mut restored = List::default();
    for entry in registry::below(state, ledger::LIST) {
        ledger::decode(&mut restored, &entry.key, &entry.value()).ok()?;
    }
    Some(List::read(&layout.dir().join(revocation::FILE)).ok()?.missing_from(&restored))
}
