//! Renders a kustomization with `kustomize build`, without plugins.

use std::collections::BTreeSet;

use views::List;

use super::layout::KUSTOMIZATIONS;
use super::{Program, helm, secrets};
use crate::error::{Error, Result};
use crate::job::Job;
use crate::programs::{self, Net, set_env};
use crate::tree::{Tree, join};
use crate::url::Url;

views::view! {
    struct Kustomization<'a> {
        resources: List<'a, &'a str>,
        bases: List<'a, &'a str>,
        components: List<'a, &'a str>,
    }
}

/// The fields and the generator that render a chart. Kustomize ignores the case of fields.
const CHART_WORDS: [&str; 2] = ["helmcharts", "helmchartinflationgenerator"];

/// What a kustomization and those that it includes refer to.
#[derive(Debug, Default)]
pub struct References {
    pub files: BTreeSet<String>,
    /// It includes a kustomization from elsewhere, which may have charts.
    pub has_remote: bool,
    /// It may have charts. A directory named `helmcharts` is enough.
    pub has_charts: bool,
    /// It is known to have some.
    pub runs_helm: bool,
}

/// Returns the files that may be encrypted, and the command.
pub fn prepare(job: &Job, tree: &Tree, directory: &str) -> Result<(Vec<String>, Program)> {
    job.note(&format!("rendering the kustomization in {directory:?}"));
    let references = references(tree, directory)?;
    let mut kustomize = programs::command("kustomize", &["build", &tree.root.join(directory).to_string_lossy()]);
    if references.has_charts || references.has_remote {
        kustomize.args.push("--enable-helm".to_owned());
        kustomize.helpers.push("helm".to_owned());
    }
    if references.has_charts {
        kustomize.args.extend(helm::capabilities(job, "--helm-"));
        // It downloads charts into the kustomization's directory.
        kustomize.write.push(tree.root.clone());
        kustomize.limits.disk_bytes = job.input.settings.repository_bytes;
    } else {
        kustomize.read.push(tree.root.clone());
    }
    kustomize.helpers.push("git".to_owned());
    set_env(&mut kustomize, "GIT_ALLOW_PROTOCOL", "http:https");
    set_env(&mut kustomize, "GIT_TERMINAL_PROMPT", "0");
    let title = format!("kustomize build {directory}");
    // Every field that names a file may have a URL, also in the configuration of a generator or a transformer.
    let program = Program { command: kustomize, net: Net::AsPod, title, root: tree.root.clone() };
    Ok((references.files.into_iter().collect(), program))
}

pub fn references(tree: &Tree, directory: &str) -> Result<References> {
    let mut found = References::default();
    let (mut pending, mut seen) = (vec![directory.to_owned()], BTreeSet::new());
    while let Some(directory) = pending.pop() {
        let Some(file) = tree.first_of(&directory, &KUSTOMIZATIONS).filter(|file| seen.insert(file.clone())) else {
            continue;
        };
        let kustomization = tree.read_yaml(&file)?;
        let kustomization = Kustomization::of(&kustomization);
        let is_remote = |entry: &str| entry.contains("://") || entry.to_lowercase().starts_with("github.com");
        let included =
            || kustomization.resources().iter().chain(kustomization.bases()).chain(kustomization.components());
        let leads_out = |path: &&str| join(&directory, path).split('/').next() == Some("..");
        if let Some(path) = included().find(leads_out) {
            return Err(Error::revision(format!(
                "{file} names {path}, which is outside of the deployed directory; deploy a directory that has both, \
                 and choose the overlay with --path"
            )));
        }
        found.has_remote |= included().any(is_remote);
        let is_chart_field = |name: &str| CHART_WORDS.iter().any(|word| name.eq_ignore_ascii_case(word));
        let mut fields = kustomization.json().as_object().into_iter().flatten();
        found.runs_helm |= fields.any(|(name, list)| is_chart_field(name) && !list[0].is_null());
        // Many fields name files, so every string is tried. A generator's file may be written as `KEY=PATH`.
        let mut paths: Vec<String> = Vec::new();
        secrets::strings(kustomization.json(), &mut |text| {
            found.has_charts |= is_chart_field(text);
            found.runs_helm |= has_generator(text);
            paths.push(text.rsplit('=').next().unwrap_or(text).to_owned());
        });
        for path in paths.iter().filter_map(|path| tree.resolve(&join(&directory, path)).ok()) {
            if tree.entries.contains_key(&path) {
                found.files.insert(path);
            } else {
                pending.push(path);
            }
        }
    }
    let is_generator = |path: &String| tree.read(path).is_ok_and(|it| has_generator(&String::from_utf8_lossy(&it)));
    found.runs_helm = found.runs_helm || found.files.iter().any(is_generator);
    found.has_charts |= found.runs_helm;
    Ok(found)
}

/// Whether a text may configure the generator that renders a chart.
fn has_generator(text: &str) -> bool {
    text.contains("HelmChartInflationGenerator")
}

/// Explains a failed download, if the reason is that Apps may not reach a host that `message` names.
pub async fn refusal(job: &Job, message: &str) -> Option<Error> {
    let (_, rest) = message.split_once("://")?;
    let authority = rest.split(['/', '"', '\'', ' ']).next()?;
    job.refusal(&Url::parse(&format!("http://{authority}")).ok()?.host).await
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::tree::fixture;

    #[test]
    fn only_the_files_of_one_overlay_are_inputs() {
        let (_directory, tree) = fixture(&[
            ("base/kustomization.yaml", "resources: [a.yaml, ../prod]"),
            ("base/a.yaml", ""),
            ("prod/kustomization.yaml", "resources: [../base]\nsecretGenerator: [{envs: [.env], files: [k=key]}]"),
            ("prod/.env", ""),
            ("prod/key", ""),
            ("dev/kustomization.yaml", "resources: ['https://example.com/a.yaml', b.yaml]"),
            ("dev/b.yaml", ""),
        ]);
        let prod = references(&tree, "prod").unwrap();
        assert_eq!(Vec::from_iter(prod.files), ["base/a.yaml", "prod/.env", "prod/key"]);
    }

    #[test]
    fn helm_is_enabled_wherever_a_chart_may_be() {
        let generator = "{apiVersion: builtin, kind: HelmChartInflationGenerator}";
        for (kustomization, expected) in [
            ("resources: [a.yaml]\n---\nignored: true", false),
            ("helmcharts: [{name: a}]", true),
            ("helmChartInflationGenerator: [{chartName: a}]", true),
            ("generators: [generator.yaml]", true),
            ("resources: ['https://git.example/a/b']", true),
        ] {
            let (_directory, tree) = fixture(&[("kustomization.yaml", kustomization), ("generator.yaml", generator)]);
            let (_, program) = prepare(&Job::for_test(app::Spec::default()), &tree, ".").unwrap();
            assert_eq!(program.command.args.iter().any(|arg| arg == "--enable-helm"), expected, "{kustomization}");
        }
    }

    #[test]
    fn an_overlay_without_its_base_is_explained() {
        let (_directory, tree) = fixture(&[("kustomization.yaml", "resources: [../../base]")]);
        let message = references(&tree, ".").unwrap_err().message;
        assert!(message.contains("names ../../base, which is outside") && message.contains("--path"), "{message}");
    }
}
