//! Relates a StatefulSet's claim templates to the names of its claims. No IO.

use json::Value;

use super::pods::items;

/// The set's claim templates.
pub(super) fn templates(set: &Value) -> impl Iterator<Item = &Value> {
    items(set, "/spec/volumeClaimTemplates")
}

/// The name of a member's claim.
pub(super) fn name(template: &str, set: &str, ordinal: u64) -> String {
    format!("{template}-{set}-{ordinal}")
}

/// The ordinal of the member that gets this claim from the template, whether or not that member exists.
pub(super) fn ordinal(template: &str, set: &str, claim: &str) -> Option<u64> {
    claim.rsplit_once('-')?.1.parse().ok().filter(|ordinal| name(template, set, *ordinal) == claim)
}
