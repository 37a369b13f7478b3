//! Checks that each crate depends only on its own group of folders and on earlier ones, and that the client contains no
//! component.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::command::{cargo, output};

/// The folders, lowest first. The last one that contains a crate decides. Everything else, such as the binary and the
/// tests, may use all of them.
const GROUPS: [&[&str]; 10] = [
    &["lib"],
    &["api"],
    &["store", "apiserver", "scheduler", "controller-manager", "kubelet", "kube-proxy"],
    &["ingress"],
    &["volumes"],
    &["monitor"],
    &["delivery"],
    &["cluster"],
    &["ctl"],
    &["src/cluster-commands", "src/image-commands"],
];

/// The folders of what a workstation runs.
const CLIENT: [&str; 3] = ["ctl", "cluster/config", "ctl/setup"];

/// The folders that the client must not reach: the components, and libraries that compile only for Linux.
const SERVER: [&str; 11] = [
    "store",
    "apiserver",
    "scheduler",
    "controller-manager",
    "kubelet",
    "kube-proxy",
    "ingress",
    "volumes",
    "cluster/host",
    "delivery/builder",
    "lib/nft",
];

/// A crate of the workspace.
struct Crate<'a> {
    /// Relative to the workspace.
    folder: &'a Path,
    /// Without those of tests.
    dependencies: Vec<&'a str>,
}

impl Crate<'_> {
    fn is_in(&self, folders: &[&str]) -> bool {
        folders.iter().any(|folder| self.folder.starts_with(folder))
    }

    fn group(&self) -> usize {
        GROUPS.iter().rposition(|folders| self.is_in(folders)).unwrap_or(GROUPS.len())
    }
}

/// By name.
type Crates<'a> = BTreeMap<&'a str, Crate<'a>>;

/// One complaint for each dependency on a later group, and for each by which the client gets a part of the server.
pub fn complaints(root: &Path) -> Result<Vec<String>> {
    let text = output(cargo().args(["metadata", "--no-deps", "--offline", "--format-version=1"]).current_dir(root))?;
    Ok(check(&serde_json::from_str(&text).context("parse the output of cargo metadata")?))
}

fn check(metadata: &Value) -> Vec<String> {
    let root = metadata["workspace_root"].as_str().unwrap_or_default();
    let packages = metadata["packages"].as_array().into_iter().flatten();
    let crates: Crates<'_> = packages.filter_map(|package| read_crate(package, root)).collect();
    [upward_dependencies(&crates), server_in_client(&crates)].concat()
}

fn read_crate<'a>(package: &'a Value, root: &str) -> Option<(&'a str, Crate<'a>)> {
    let folder = Path::new(package["manifest_path"].as_str()?).parent()?.strip_prefix(root).ok()?;
    let all = package["dependencies"].as_array()?.iter();
    let own = all.filter(|dependency| dependency["kind"] != "dev" && dependency["path"].is_string());
    let dependencies = own.filter_map(|dependency| dependency["name"].as_str()).collect();
    Some((package["name"].as_str()?, Crate { folder, dependencies }))
}

fn upward_dependencies(crates: &Crates<'_>) -> Vec<String> {
    let mut complaints = Vec::new();
    for (name, user) in crates {
        for used in &user.dependencies {
            if crates.get(used).is_some_and(|used| used.group() > user.group()) {
                complaints.push(format!("crate {name} depends on {used}, of a later group; move what they share down"));
            }
        }
    }
    complaints
}

/// Searches breadth first, so each complaint shows the shortest chain that starts in the client.
fn server_in_client(crates: &Crates<'_>) -> Vec<String> {
    let mut seen: BTreeSet<&str> = crates.iter().filter(|(_, it)| it.is_in(&CLIENT)).map(|(name, _)| *name).collect();
    let mut chains: VecDeque<(&str, String)> = seen.iter().map(|name| (*name, (*name).to_owned())).collect();
    let mut complaints = Vec::new();
    while let Some((name, chain)) = chains.pop_front() {
        for &used in crates.get(name).into_iter().flat_map(|user| &user.dependencies) {
            let chain = format!("{chain} -> {used}");
            if crates.get(used).is_some_and(|used| used.is_in(&SERVER)) {
                complaints
                    .push(format!("the client contains a part of the server ({chain}); move what they share down"));
            } else if seen.insert(used) {
                chains.push_back((used, chain));
            }
        }
    }
    complaints
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Checks crates that are given by their folders, each with those of its dependencies. A `+` marks one of tests.
    fn found(crates: &[(&str, &str)]) -> Vec<String> {
        let name = |folder: &str| folder.rsplit('/').next().unwrap_or_default().trim_start_matches('+').to_owned();
        let package = |&(folder, used): &(&str, &str)| {
            let own = used.split_whitespace().map(
                |used| json!({"name": name(used), "kind": used.starts_with('+').then_some("dev"), "path": "/w/any"}),
            );
            let dependencies = Vec::from_iter(own.chain([json!({"name": "serde", "kind": null})]));
            let manifest = format!("/w/{folder}/Cargo.toml");
            json!({"name": name(folder), "manifest_path": manifest, "dependencies": dependencies})
        };
        check(&json!({"workspace_root": "/w", "packages": Vec::from_iter(crates.iter().map(package))}))
    }

    #[test]
    fn only_a_dependency_on_a_later_group_is_reported() {
        let crates = [
            ("kubelet", "lib/util store +tests/kit ctl"),
            ("src/cluster-commands", "ctl kubelet"),
            ("cluster/node", "src/cluster-commands"),
            ("lib/util", ""),
            ("store", ""),
            ("tests/kit", ""),
            ("ctl", ""),
        ];
        let expected = [
            "crate kubelet depends on ctl, of a later group; move what they share down",
            "crate node depends on commands, of a later group; move what they share down",
        ];
        assert_eq!(found(&crates), expected);
    }

    #[test]
    fn a_component_in_the_client_is_reported_once_with_its_chain() {
        let crates = [
            ("ctl/cli", "ctl/app +store"),
            ("ctl/app", "delivery/source"),
            ("delivery/source", "kubelet/runtime"),
            ("kubelet/runtime", "store"),
            ("cluster/node", "store"),
            ("store", ""),
        ];
        let expected = "the client contains a part of the server (app -> source -> runtime); move what they share down";
        assert_eq!(found(&crates), [expected]);
    }
}
