//! The digest of what a chart is rendered from, by which a commit that does not concern the chart is recognized.

use json::Value;
use sha2::{Digest as _, Sha256};
use views::{Object, ObjectList};

use super::layout::{Layout, Unit};
use crate::job::Job;
use crate::tree::{Entry, Tree, below, split};

/// How the names of files start that describe a project.
const ABOUT: [&str; 4] = ["CHANGELOG", "CONTRIBUTING", "LICENSE", "README"];

/// For a chart in the checkout. `None` for any other source, and if a file cannot be read.
pub fn of_checkout(job: &Job, tree: &Tree) -> Option<String> {
    let layout = Layout::of(tree, job.input.spec.path.as_deref()).ok()?;
    let Some(Unit::Chart(chart)) = &layout.unit else { return None };
    let own = || tree.entries.iter().filter(|(path, _)| below(chart, path).is_some());
    let has_line = |holds: &dyn Fn(&str) -> bool| {
        let mut files = own().filter(|(path, entry)| matches!(entry, Entry::File(_)) && !is_prose(path));
        files.any(|(path, _)| tree.read(path).is_ok_and(|content| String::from_utf8_lossy(&content).lines().any(holds)))
    };
    let reaches_out =
        own().any(|(_, entry)| matches!(entry, Entry::Link)) || has_line(&|line| line.contains("file://"));
    let scope = if reaches_out { "." } else { chart.as_str() };
    let reads_files = has_line(&|line| line.contains(".Files"));
    // Many charts read a directory of files, and hardly any reads its own README.
    let names_prose = |line: &str| [".md", "README", "LICENSE", "\"*"].iter().any(|part| line.contains(part));
    let reads_top = reads_files && has_line(&|line| line.contains(".Files") && names_prose(line));
    let is_input = |(path, entry): &(&String, &Entry)| {
        let is_template = path.split('/').any(|name| name == "templates");
        let (directory, name) = split(path);
        let is_top = [chart.as_str(), "."].contains(&directory) && ABOUT.iter().any(|start| name.starts_with(start));
        let is_read = if is_top { reads_top } else { reads_files };
        matches!(entry, Entry::File(_) | Entry::Link)
            && below(scope, path).is_some()
            && (is_read || is_template || !is_prose(path))
    };
    digest(job, tree, "", tree.entries.iter().filter(is_input).map(|(path, _)| path).chain(&layout.files))
}

/// For a version of a packaged chart. `tree` has the values files.
pub fn of_package(job: &Job, tree: &Tree, version: &str) -> Option<String> {
    digest(job, tree, version, std::iter::empty())
}

/// Adds a result of `lookup`. The App's own objects are left out, because they follow from its last render.
pub fn add_lookup(job: &Job, body: &str) {
    let Ok(found) = body.parse::<Value>() else { return };
    let items = ObjectList::of(&found).items();
    let objects = if items.json().is_array() { items.as_slice() } else { std::slice::from_ref(&found) };
    for object in objects {
        let (labels, id) = (Object::of(object).metadata().labels(), &job.input.id);
        if labels.get(app::NAME_LABEL) != Some(&id.name) || labels.get(app::NAMESPACE_LABEL) != Some(&id.namespace) {
            job.looked_up.lock().insert(Sha256::digest(object.to_string()).into());
        }
    }
}

fn is_prose(path: &str) -> bool {
    let name = split(path).1.to_ascii_lowercase();
    name.ends_with(".md") || ["readme", "readme.txt", "license"].contains(&name.as_str())
}

fn digest<'a>(job: &'a Job, tree: &Tree, version: &str, files: impl Iterator<Item = &'a String>) -> Option<String> {
    let (spec, mut hasher) = (&job.input.spec, Sha256::new());
    // Any other change of the spec starts a run of its own.
    hasher.update(json::to_vec(&(version, &spec.values, &*job.looked_up.lock())).ok()?);
    for path in files.chain(&spec.values_files) {
        hasher.update(Sha256::digest(path));
        hasher.update(Sha256::digest(tree.read(path).ok()?));
    }
    Some(hasher.finalize().iter().map(|byte| format!("{byte:02x}")).collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::tree::fixture;

    #[test]
    fn only_what_a_chart_can_read_counts() {
        let spec = app::Spec { path: Some("a".into()), values_files: vec!["v.yaml".into()], ..app::Spec::default() };
        let digest = |template: &str, change: (&str, &str), lookup: &str| {
            let mut files = vec![("a/Chart.yaml", ""), ("a/templates/t.yaml", template), ("v.yaml", "")];
            files.retain(|(path, _)| *path != change.0);
            let (_directory, tree) = fixture(&[&files[..], &[change]].concat());
            let job = Job::for_test(spec.clone());
            add_lookup(&job, lookup);
            of_checkout(&job, &tree).unwrap()
        };
        for (template, path, counts) in [
            ("", "a/README.md", false),
            ("", "b/values.yaml", false),
            ("", "a/values.yaml", true),
            ("", "a/templates/page.md", true),
            ("", "v.yaml", true),
            (".Files.Get $path", "a/README.md", false),
            (".Files.Get $path", "a/page.md", true),
            (".Files.Get \"README.md\"", "a/README.md", true),
            ("repository: file://../b", "b/values.yaml", true),
        ] {
            assert_eq!(digest(template, (path, "1"), "") != digest(template, (path, "2"), ""), counts, "{path}");
        }
        let labels = r#""delivery.coxswain.io/name": "shop", "delivery.coxswain.io/namespace": "default""#;
        let own = format!(r#"{{"metadata": {{"labels": {{{labels}}}}}}}"#);
        let [none, own, foreign] = ["", &own, r#"{"items": [{"data": {}}]}"#].map(|it| digest("", ("x", ""), it));
        assert!(none == own && none != foreign);
    }
}
