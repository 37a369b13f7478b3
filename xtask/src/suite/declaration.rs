//! What a test declares in its `#[ignore]` attribute: its tier, and what it needs beyond the build's packages.
//!
//! ```text
//! #[ignore = "needs root, 3 nodes, helm"]
//! #[ignore = "long; needs root, 1 node"]
//! #[ignore = "manual: writes the screenshots"]
//! ```
//!
//! A plain `cargo test` prints the same text as the reason for which it ignores the test.

use anyhow::{Context, Result, ensure};

/// The need of a test that creates namespaces, mounts or cgroups.
pub const ROOT: &str = "root";
/// The need that a number of nodes implies: the programs with which the test kit drives any cluster.
const CLUSTER: &str = "cluster";

/// Which runs include a test.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tier {
    /// `scripts/test`, and so CI.
    #[default]
    Gate,
    /// Only `scripts/test long`.
    Long,
    /// None, because it is a measurement, a tool or another test's child process.
    Manual,
}

/// The default is that of a test without the attribute, which any user can run on any machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Declaration {
    pub tier: Tier,
    /// How many nodes it runs at once.
    pub nodes: usize,
    /// [`ROOT`], and names from `scripts/needs`.
    pub needs: Vec<String>,
}

impl Declaration {
    /// Fails for any other text, so that no test is ignored by accident. It does not check the names of the needs.
    pub fn parse(reason: &str) -> Result<Self> {
        let of = |tier: Tier| Self { tier, ..Self::default() };
        let (mut declaration, rest) = match reason.strip_prefix("long; ") {
            Some(rest) => (of(Tier::Long), rest),
            None if reason == "long" => return Ok(of(Tier::Long)),
            None if reason.starts_with("manual: ") => return Ok(of(Tier::Manual)),
            None => (of(Tier::Gate), reason),
        };
        let list = rest.strip_prefix("needs ").context("it must start with `needs`, `long` or `manual:`")?;
        for need in list.split(", ") {
            if let Some((count, "node" | "nodes")) = need.split_once(' ') {
                declaration.nodes = count.parse().with_context(|| format!("`{count}` is not a number of nodes"))?;
                declaration.needs.push(CLUSTER.to_owned());
            } else {
                declaration.needs.push(need.to_owned());
            }
        }
        ensure!(declaration.nodes == 0 || declaration.needs_root(), "a test with nodes also needs root");
        Ok(declaration)
    }

    /// Whether an ordinary user cannot run the test.
    pub fn needs_root(&self) -> bool {
        self.needs.iter().any(|need| need == ROOT)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_reason_gives_the_tier_the_nodes_and_the_needs() {
        for (reason, tier, nodes, needs) in [
            ("needs helm", Tier::Gate, 0, "helm"),
            ("needs root, 1 node", Tier::Gate, 1, "root cluster"),
            ("long; needs root, 3 nodes, helm", Tier::Long, 3, "root cluster helm"),
            ("long", Tier::Long, 0, ""),
            ("manual: needs a person", Tier::Manual, 0, ""),
        ] {
            let needs = needs.split_whitespace().map(str::to_owned).collect();
            assert_eq!(Declaration::parse(reason).unwrap(), Declaration { tier, nodes, needs }, "{reason}");
        }
    }

    #[test]
    fn any_other_reason_is_refused() {
        for reason in ["", "flaky", "longer", "long; ", "manual", "needs root, three nodes", "needs 2 nodes"] {
            assert!(Declaration::parse(reason).is_err(), "{reason}");
        }
    }
}
