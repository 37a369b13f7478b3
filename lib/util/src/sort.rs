//! Stable sorts that share one copy of the algorithm. New code uses the standard library's `sort_by` instead.

use std::cmp::Ordering;

/// The stable sorts of a slice, with the same results.
pub trait Sort<T> {
    /// Like `slice::sort_by`.
    fn order_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Like `slice::sort_by_key`.
    fn order_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.order_by(|a, b| key(a).cmp(&key(b)));
    }
}

impl<T> Sort<T> for [T] {
    fn order_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let swaps = swaps(self.len(), &mut |a, b| compare(&self[a], &self[b]));
        for (index, other) in swaps.iter().enumerate() {
            self.swap(index, *other);
        }
    }
}

/// Returns, for each index in turn, the index to swap it with.
#[inline(never)]
fn swaps(length: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut sources: Vec<usize> = (0..length).collect();
    sources.sort_by(|a, b| compare(*a, *b));
    for index in 0..length {
        // An element from before `index` has been swapped away, perhaps several times.
        let mut source = sources[index];
        while source < index {
            source = sources[source];
        }
        sources[index] = source;
    }
    sources
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_short_sequence_is_sorted_as_by_the_standard_library() {
        for length in 0..=6 {
            for number in 0..4_u32.pow(length) {
                let mut items: Vec<(u32, u32)> = (0..length).map(|at| (number / 4_u32.pow(at) % 4, at)).collect();
                let mut expected = items.clone();
                expected.sort_by_key(|item| item.0);
                items.order_by_key(|item| item.0);
                assert_eq!(items, expected);
            }
        }
    }
}
