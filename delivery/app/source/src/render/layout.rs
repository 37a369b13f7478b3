//! Which files below the spec's path are manifests, and which chart or kustomization it has.

use std::collections::BTreeMap;

use crate::error::{Error, Result, some_of};
use crate::tree::{Entry, Tree, below, split};

pub const KUSTOMIZATIONS: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];
const CHART: &str = "Chart.yaml";
const EXTENSIONS: [&str; 3] = [".yaml", ".yml", ".json"];
/// Besides hidden ones.
const SKIPPED_DIRECTORIES: [&str; 3] = ["node_modules", "vendor", "testdata"];
/// Other tools' files, by the start of their name. They may have tags or templates that are not valid here.
const FOREIGN_FILES: [&str; 7] =
    ["compose.", "docker-compose.", "skaffold.", "mkdocs.", "pnpm-lock.", "package-lock.", "helmfile."];
/// Names of directories that are for manifests.
const MANIFEST_DIRECTORIES: [&str; 8] =
    ["k8s", "k3s", "kube", "kubernetes", "manifests", "deploy", "deployment", "deployments"];

/// Beside a chart or kustomization, manifests in these only show how to use it.
const EXAMPLE_DIRECTORIES: [&str; 10] =
    ["doc", "docs", "e2e", "example", "examples", "samples", "test", "tests", "tutorial", "tutorials"];

/// A directory that a program renders.
#[derive(Debug, PartialEq, Eq)]
pub enum Unit {
    Chart(String),
    Kustomization(String),
}

pub struct Layout {
    /// The spec's path, without links.
    pub root: String,
    pub unit: Option<Unit>,
    /// The files outside of `unit` that may be manifests.
    pub files: Vec<String>,
}

impl Layout {
    pub fn of(tree: &Tree, path: Option<&str>) -> Result<Self> {
        let root = tree.directory(path.unwrap_or("."))?;
        let is_visible = |path: &str| {
            let is_skipped = |name: &str| name.starts_with('.') || SKIPPED_DIRECTORIES.contains(&name);
            below(&root, path).is_some_and(|rest| !rest.split('/').any(is_skipped))
        };
        let visible: Vec<&String> = tree.entries.keys().filter(|path| is_visible(path)).collect();
        let mut units: BTreeMap<&str, Unit> = BTreeMap::new();
        for (directory, name) in visible.iter().map(|path| split(path)) {
            if KUSTOMIZATIONS.contains(&name) {
                units.insert(directory, Unit::Kustomization(directory.to_owned()));
            } else if name == CHART {
                units.entry(directory).or_insert_with(|| Unit::Chart(directory.to_owned()));
            }
        }
        let directories: Vec<&str> = units.keys().copied().collect();
        let is_in_unit = |path: &str| {
            let mut parents = std::iter::successors(Some(path), |path| (*path != ".").then(|| split(path).0)).skip(1);
            parents.any(|parent| directories.binary_search(&parent).is_ok())
        };
        units.retain(|directory, _| !is_in_unit(directory));
        if units.len() > 1 {
            let names = some_of(&units.keys().copied().collect::<Vec<_>>());
            let message = format!("there are several charts or kustomizations: {names}; choose one with --path");
            return Err(Error::revision(message));
        }
        let is_candidate = |path: &str| {
            let name = split(path).1.to_ascii_lowercase();
            let is_foreign = FOREIGN_FILES.iter().any(|start| name.starts_with(start));
            EXTENSIONS.iter().any(|extension| name.ends_with(extension)) && !is_foreign && !is_in_unit(path)
        };
        // A link to a file that is read anyway would define its objects twice.
        let is_alias = |path: &str| {
            tree.entries.get(path) == Some(&Entry::Link)
                && tree.resolve(path).is_ok_and(|target| is_visible(&target) && is_candidate(&target))
        };
        let files = visible.iter().filter(|path| is_candidate(path) && !is_alias(path)).map(|&path| path.clone());
        let files = files.collect();
        Ok(Self { unit: units.into_values().next(), files, root })
    }

    /// Takes the files that are examples for the unit out of `files`, and returns them.
    pub fn take_examples(&mut self) -> Vec<String> {
        let is_example = |path: &mut String| {
            let directories = below(&self.root, split(path).0).unwrap_or_default();
            self.unit.is_some() && directories.split('/').any(|name| EXAMPLE_DIRECTORIES.contains(&name))
        };
        self.files.extract_if(.., is_example).collect()
    }

    /// Whether a YAML file is where manifests are kept, so that it counts as one even if nothing of it can be read.
    pub fn expects_manifest(&self, path: &str) -> bool {
        let directory = split(path).0;
        let is_usual = directory.split('/').any(|name| MANIFEST_DIRECTORIES.contains(&name));
        is_usual || directory == self.root
    }
}
