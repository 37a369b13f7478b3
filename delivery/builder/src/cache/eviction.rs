//! The order in which the build cache is evicted, so that one namespace cannot displace the others. No IO.

use std::collections::HashMap;
use std::time::Duration;

use util::sort::Sort;

/// Records that were unused for this long go first. Otherwise deleted namespaces would keep their shares forever.
const STALE_AFTER: Duration = Duration::from_secs(7 * 24 * 3600);

/// A record that may be evicted.
pub(super) struct Candidate<T> {
    pub item: T,
    pub share: String,
    pub weight: u64,
    pub unused_for: Duration,
}

/// Returns the stale records, and then always the oldest record of the share that is the largest at that point.
pub(super) fn order<T>(oldest_first: Vec<Candidate<T>>) -> impl Iterator<Item = T> {
    let (mut sizes, mut ranked) = (HashMap::<String, u64>::new(), Vec::new());
    for (position, Candidate { item, share, weight, unused_for }) in oldest_first.into_iter().rev().enumerate() {
        // The size that the share has when this record is its oldest.
        let size = sizes.entry(share).or_default();
        *size = size.saturating_add(weight);
        ranked.push((if unused_for > STALE_AFTER { u64::MAX } else { *size }, position, item));
    }
    ranked.order_by_key(|(size, position, _)| (*size, *position));
    ranked.into_iter().rev().map(|(.., item)| item)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_share_loses_its_oldest_records() {
        let records =
            [("c1", 1, 8), ("a1", 2, 3), ("a2", 0, 3), ("a3", 2, 3), ("b1", 9, 0), ("b2", 3, 0), ("b3", 3, 0)];
        let candidates = records.map(|(item, weight, days)| Candidate {
            item,
            share: item[..1].to_owned(),
            weight,
            unused_for: Duration::from_secs(days * 24 * 3600),
        });
        assert_eq!(Vec::from_iter(order(Vec::from(candidates))), ["c1", "b1", "b2", "a1", "b3", "a2", "a3"]);
    }
}
