//! Writes the part of nextest's configuration that follows from the declarations: what runs, and how much at once.

use std::collections::BTreeMap;

use super::catalog::Test;

/// Enough to keep a core busy while most clusters wait. More would compete with the product's real deadlines.
const SLOTS_PER_CORE: usize = 7;
/// With more clusters at once, Linux's default limits on inotify instances and ARP entries would be reached.
const MAX_SLOTS: usize = 28;
/// In an overloaded run, whatever their nodes.
const OVERLOAD_TESTS_PER_CORE: usize = 6;

/// How hard a run loads the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// A test takes a slot for itself and one for each node.
    Weighted,
    /// Threads stall at random, which exposes races.
    Overloaded,
}

/// A configuration under which exactly `tests` run. `.config/nextest.toml` takes precedence over it.
pub fn config(tests: &[&Test], load: Load, cores: usize) -> String {
    let per_core = if load == Load::Weighted { SLOTS_PER_CORE } else { OVERLOAD_TESTS_PER_CORE };
    let slots = (cores * per_core).min(MAX_SLOTS);
    let mut text = format!("[profile.default]\ntest-threads = {slots}\n");
    // From a tool's configuration, nextest takes the default filter only as an override.
    text += &format!("[[profile.default.overrides]]\nplatform = 'cfg(unix)'\ndefault-filter = '{}'\n", filter(tests));
    let mut by_nodes: BTreeMap<usize, Vec<&Test>> = BTreeMap::new();
    for test in tests {
        by_nodes.entry(test.declaration.nodes).or_default().push(test);
    }
    for (nodes, tests) in by_nodes {
        // A test without nodes seldom waits, so it loads the machine as much as one with a node.
        let weight = if load == Load::Weighted { 1 + nodes.max(1) } else { 1 };
        // Clusters start first, so that none is left running alone at the end.
        let priority = u8::from(nodes > 0);
        text += &format!(
            "[[profile.default.overrides]]\nfilter = '{}'\nthreads-required = {weight}\npriority = {priority}\n",
            filter(&tests)
        );
    }
    text
}

fn filter(tests: &[&Test]) -> String {
    let of_program = |tests: &[&Test]| {
        let names: Vec<&str> = tests.iter().map(|test| test.name.as_str()).collect();
        format!("binary_id(={}) & test(/^({})$/)", tests[0].binary_id, names.join("|"))
    };
    tests.chunk_by(|a, b| a.binary_id == b.binary_id).map(of_program).collect::<Vec<_>>().join(" | ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suite::declaration::Declaration;

    #[test]
    fn tests_weigh_by_their_nodes_unless_the_run_is_overloaded() {
        let tests = [("a", "x", 0), ("a", "m::y", 4), ("b", "x", 4)].map(|(binary_id, name, nodes)| Test {
            binary_id: binary_id.into(),
            name: name.into(),
            declaration: Declaration { nodes, ..Declaration::default() },
            ..Test::default()
        });
        let weighted = config(&tests.each_ref(), Load::Weighted, 64);
        for line in [
            "test-threads = 28\n",
            "default-filter = 'binary_id(=a) & test(/^(x|m::y)$/) | binary_id(=b) & test(/^(x)$/)'",
            "'binary_id(=a) & test(/^(x)$/)'\nthreads-required = 2\n",
            "'binary_id(=a) & test(/^(m::y)$/) | binary_id(=b) & test(/^(x)$/)'\nthreads-required = 5\n",
        ] {
            assert!(weighted.contains(line), "{weighted}");
        }
        assert_eq!(config(&tests.each_ref(), Load::Overloaded, 2).matches("threads-required = 1\n").count(), 2);
    }
}
