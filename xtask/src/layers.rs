//! Checks the dependencies between top-level folders: they point only down, no component imports another, and the
//! client contains no component.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::command::{cargo, output};

/// The top-level folders, lowest first. A crate may use its own folder and earlier ones, so folders form no cycle.
const FOLDERS: [&str; 18] = [
    "lib",
    "api",
    "store",
    "apiserver",
    "scheduler",
    "controller-manager",
    "kubelet",
    "kube-proxy",
    "ingress",
    "volumes",
    "monitor",
    "delivery",
    "cluster",
    "ctl",
    // Below the binary, which contains the example app for `cox demo`.
    "manifests",
    "src",
    "tests",
    "xtask",
];

/// Kubernetes' components. They reach each other only through the API, except that the API server uses the store.
const COMPONENTS: [&str; 6] = ["store", "apiserver", "scheduler", "controller-manager", "kubelet", "kube-proxy"];

/// The folders of what a workstation runs.
const CLIENT: [&str; 2] = ["ctl", "cluster/config"];

/// What the client must not reach besides the components: other servers, and libraries that compile only for Linux.
const SERVER: [&str; 6] = ["ingress", "volumes", "cluster/host", "delivery/builder", "lib/netlink", "lib/nft"];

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

    /// The top-level folder. The root package's code is in `src`.
    fn top(&self) -> &str {
        self.folder.iter().next().and_then(|name| name.to_str()).unwrap_or("src")
    }

    /// `None` if the top-level folder is not in [`FOLDERS`].
    fn rank(&self) -> Option<usize> {
        FOLDERS.iter().position(|folder| *folder == self.top())
    }
}

/// By name.
type Crates<'a> = BTreeMap<&'a str, Crate<'a>>;

/// One complaint for each dependency that breaks a rule, and for each crate in a folder that has no layer.
pub fn complaints(root: &Path) -> Result<Vec<String>> {
    let text = output(cargo().args(["metadata", "--no-deps", "--offline", "--format-version=1"]).current_dir(root))?;
    Ok(check(&serde_json::from_str(&text).context("parse the output of cargo metadata")?))
}

fn check(metadata: &Value) -> Vec<String> {
    let root = metadata["workspace_root"].as_str().unwrap_or_default();
    let packages = metadata["packages"].as_array().into_iter().flatten();
    let crates: Crates<'_> = packages.filter_map(|package| read_crate(package, root)).collect();
    [unknown_folders(&crates), forbidden_dependencies(&crates), server_in_client(&crates)].concat()
}

fn read_crate<'a>(package: &'a Value, root: &str) -> Option<(&'a str, Crate<'a>)> {
    let folder = Path::new(package["manifest_path"].as_str()?).parent()?.strip_prefix(root).ok()?;
    let all = package["dependencies"].as_array()?.iter();
    let own = all.filter(|dependency| dependency["kind"] != "dev" && dependency["path"].is_string());
    let dependencies = own.filter_map(|dependency| dependency["name"].as_str()).collect();
    Some((package["name"].as_str()?, Crate { folder, dependencies }))
}

fn unknown_folders(crates: &Crates<'_>) -> Vec<String> {
    let unknown = crates.iter().filter(|(_, it)| it.rank().is_none());
    let complaint = |name: &str, top: &str| {
        format!("crate {name} is in {top}/, which has no layer; move it, or add the folder to xtask/src/layers.rs")
    };
    unknown.map(|(name, it)| complaint(name, it.top())).collect()
}

fn forbidden_dependencies(crates: &Crates<'_>) -> Vec<String> {
    let mut complaints = Vec::new();
    for (name, user) in crates {
        for &used_name in &user.dependencies {
            if let Some(used) = crates.get(used_name)
                && let Some(why) = violation(user, used)
            {
                let (from, to) = (user.top(), used.top());
                complaints.push(format!(
                    "crate {name} in {from}/ depends on {used_name} in {to}/, {why}; move what they share down"
                ));
            }
        }
    }
    complaints
}

/// Why `user` must not depend on `used`, if it must not.
fn violation(user: &Crate<'_>, used: &Crate<'_>) -> Option<&'static str> {
    if user.top() == used.top() || (user.top() == "apiserver" && used.top() == "store") {
        return None;
    }
    if user.is_in(&COMPONENTS) && used.is_in(&COMPONENTS) {
        return Some("another component");
    }
    (used.rank()? > user.rank()?).then_some("a higher layer")
}

/// Searches breadth first, so each complaint shows the shortest chain that starts in the client.
fn server_in_client(crates: &Crates<'_>) -> Vec<String> {
    let mut seen: BTreeSet<&str> = crates.iter().filter(|(_, it)| it.is_in(&CLIENT)).map(|(name, _)| *name).collect();
    let mut chains: VecDeque<(&str, String)> = seen.iter().map(|name| (*name, (*name).to_owned())).collect();
    let mut complaints = Vec::new();
    while let Some((name, chain)) = chains.pop_front() {
        for &used in crates.get(name).into_iter().flat_map(|user| &user.dependencies) {
            let chain = format!("{chain} -> {used}");
            if crates.get(used).is_some_and(|used| used.is_in(&COMPONENTS) || used.is_in(&SERVER)) {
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
    fn only_a_dependency_on_a_higher_folder_is_reported() {
        let crates = [
            ("kubelet", "lib/util kubelet/runtime +tests/kit"),
            ("kubelet/runtime", ""),
            ("src/cluster-commands", "ctl/setup cluster/node kubelet"),
            ("cluster/node", "src/cluster-commands ctl/setup"),
            ("ctl/setup", "cluster/config"),
            ("cluster/config", ""),
            ("lib/util", ""),
            ("tests/kit", ""),
        ];
        let expected = [
            "crate node in cluster/ depends on cluster-commands in src/, a higher layer; move what they share down",
            "crate node in cluster/ depends on setup in ctl/, a higher layer; move what they share down",
        ];
        assert_eq!(found(&crates), expected);
    }

    #[test]
    fn no_two_folders_can_depend_on_each_other() {
        for (index, first) in FOLDERS.iter().enumerate() {
            for second in &FOLDERS[..index] {
                // Cargo accepts this, because the crates themselves form no cycle.
                let [a, b] = ["a", "b"].map(|name| format!("{first}/{name}"));
                let [c, d] = ["c", "d"].map(|name| format!("{second}/{name}"));
                let complaints = found(&[(a.as_str(), "d"), (b.as_str(), ""), (c.as_str(), "b"), (d.as_str(), "")]);
                let expected = format!("crate c in {second}/ depends on b in {first}/");
                assert!(complaints.iter().any(|it| it.starts_with(&expected)), "{expected}: {complaints:?}");
            }
        }
    }

    #[test]
    fn the_only_import_between_components_is_the_api_servers_store() {
        let crates = [
            ("apiserver", "store apiserver/auth"),
            ("apiserver/auth", "api/credentials"),
            ("controller-manager", "api/credentials apiserver/auth +store"),
            ("kubelet", "store"),
            ("api/credentials", ""),
            ("store", ""),
        ];
        let expected = [
            "crate controller-manager in controller-manager/ depends on auth in apiserver/, another component",
            "crate kubelet in kubelet/ depends on store in store/, another component",
        ];
        assert_eq!(found(&crates), expected.map(|start| format!("{start}; move what they share down")));
    }

    #[test]
    fn the_root_package_belongs_to_src() {
        let root = Crate { folder: Path::new(""), dependencies: Vec::new() };
        let used = |folder: &'static str| Crate { folder: Path::new(folder), dependencies: Vec::new() };
        assert_eq!(violation(&root, &used("src/image-commands")), None);
        assert_eq!(violation(&root, &used("manifests/hello")), None);
        assert_eq!(violation(&root, &used("tests/kit")), Some("a higher layer"));
    }

    #[test]
    fn a_folder_without_a_layer_is_reported() {
        let expected =
            "crate tool is in extras/, which has no layer; move it, or add the folder to xtask/src/layers.rs";
        assert_eq!(found(&[("extras/tool", "lib/util"), ("lib/util", "")]), [expected]);
    }

    #[test]
    fn a_component_in_the_client_is_reported_once_with_its_chain() {
        let crates = [
            ("ctl/cli", "ctl/app +store"),
            ("ctl/app", "delivery/source"),
            ("delivery/source", "kubelet/runtime"),
            ("kubelet/runtime", "kubelet/cri"),
            ("kubelet/cri", ""),
            ("cluster/node", "store"),
            ("store", ""),
        ];
        let expected = "the client contains a part of the server (app -> source -> runtime); move what they share down";
        assert_eq!(found(&crates), [expected]);
    }
}
