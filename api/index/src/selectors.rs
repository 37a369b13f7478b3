//! From an object's labels to the selectors that may match it.

use std::collections::{BTreeMap, BTreeSet};

use crate::{LabelSet, Required, count_lookup};

/// The node of the empty path.
const ROOT: u64 = 0;

/// Selectors by what they require. `K` identifies a selector's owner to the caller; it may have several selectors.
///
/// This is a trie of sorted tokens, in which a node is named by the sum of the tokens on its path. A search follows
/// only the object's own tokens, so selectors that share some labels with it, but not all, cost nothing.
#[derive(Clone, Debug)]
pub struct SelectorIndex<K> {
    /// How many paths follow each edge: a node, and the token that leads to its child.
    edges: BTreeMap<(u64, u64), usize>,
    /// The last node of a path, and its selector. The key is `None` only as the start of a range.
    ends: BTreeSet<(u64, Option<K>)>,
}

impl<K> Default for SelectorIndex<K> {
    fn default() -> Self {
        Self { edges: BTreeMap::new(), ends: BTreeSet::new() }
    }
}

fn edges_of(tokens: &[u64]) -> impl Iterator<Item = (u64, u64)> {
    tokens.iter().scan(ROOT, |node, token| {
        let edge = (*node, *token);
        *node = node.wrapping_add(*token);
        Some(edge)
    })
}

fn end_of(tokens: &[u64]) -> u64 {
    tokens.iter().fold(ROOT, |node, token| node.wrapping_add(*token))
}

impl<K: Ord + Clone> SelectorIndex<K> {
    /// Adds a selector. If it has changed, [`Self::remove`] the old one first.
    pub fn insert(&mut self, required: &Required, key: &K) {
        for tokens in required.combinations() {
            if self.ends.insert((end_of(&tokens), Some(key.clone()))) {
                for edge in edges_of(&tokens) {
                    *self.edges.entry(edge).or_default() += 1;
                }
            }
        }
    }

    /// Removes a selector that was inserted with this key. Does nothing if there is none. The selectors of one key can
    /// share entries, so remove all of them together.
    pub fn remove(&mut self, required: &Required, key: &K) {
        for tokens in required.combinations() {
            if self.ends.remove(&(end_of(&tokens), Some(key.clone()))) {
                for edge in edges_of(&tokens) {
                    match self.edges.get_mut(&edge) {
                        Some(paths) if *paths > 1 => *paths -= 1,
                        _ => _ = self.edges.remove(&edge),
                    }
                }
            }
        }
    }

    /// The keys of all selectors that match an object, and possibly others: sorted, and each once.
    pub fn candidates(&self, labels: &LabelSet) -> Vec<&K> {
        let mut keys: Vec<&K> = Vec::new();
        // Each node to visit, with the tokens that can follow it.
        let mut pending: Vec<(u64, &[u64])> = vec![(ROOT, labels.tokens.as_slice())];
        while let Some((node, mut tokens)) = pending.pop() {
            let start: (u64, Option<K>) = (node, None);
            let ends = self.ends.range(start..).take_while(|entry| entry.0 == node);
            keys.extend(ends.filter_map(|entry| entry.1.as_ref()));
            // Edges and tokens skip each other in turn, so a node costs as many steps as the fewer of them.
            while let Some(&first) = tokens.first() {
                count_lookup();
                let Some((&(_, next), _)) = self.edges.range((node, first)..=(node, u64::MAX)).next() else { break };
                let (passed, rest) = tokens.split_at(tokens.partition_point(|token| *token <= next));
                if passed.last() == Some(&next) {
                    pending.push((node.wrapping_add(next), rest));
                }
                tokens = rest;
            }
        }
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// Whether it holds nothing. A caller can then skip building the [`LabelSet`].
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty() && self.edges.is_empty()
    }
}
