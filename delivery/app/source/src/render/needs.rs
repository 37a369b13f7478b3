//! Which programs the render of a checkout will run. It only reads files, so it can come before the build.

use super::layout::{Layout, Unit};
use super::{documents, helm, kustomize, secrets};
use crate::job::Job;
use crate::tools::{HELM, HELM_UNDER_KUSTOMIZE, KUSTOMIZE, KUSTOMIZE_WITH_CHARTS, KUSTOMIZE_WITH_REMOTES, SOPS, Tool};
use crate::tree::Tree;

/// The programs that [`super::files`] is certain to need. That reports what is wrong with the files.
pub fn tools(job: &Job, tree: &Tree) -> Vec<Tool> {
    let Ok(mut layout) = Layout::of(tree, job.input.spec.path.as_deref()) else { return Vec::new() };
    layout.take_examples();
    let (mut tools, inputs) = match &layout.unit {
        None => (Vec::new(), Vec::new()),
        Some(Unit::Chart(directory)) => {
            (vec![HELM], helm::prepare_offline(job, tree, directory).map(|(inputs, _)| inputs).unwrap_or_default())
        }
        Some(Unit::Kustomization(directory)) => {
            let references = kustomize::references(tree, directory).unwrap_or_default();
            let mut tools = vec![match (references.has_charts, references.has_remote) {
                (true, _) => KUSTOMIZE_WITH_CHARTS,
                (false, true) => KUSTOMIZE_WITH_REMOTES,
                (false, false) => KUSTOMIZE,
            }];
            tools.extend(references.runs_helm.then_some(HELM_UNDER_KUSTOMIZE));
            (tools, references.files.into_iter().collect())
        }
    };
    let encrypted = |path: &String| tree.read(path).ok().filter(|content| secrets::format(path, content).is_some());
    // Without a key, the error is about that.
    if job.input.spec.decryption.is_some()
        && (inputs.iter().any(|path| encrypted(path).is_some())
            || layout.files.iter().filter_map(encrypted).any(|content| documents::has_type(&content)))
    {
        tools.push(SOPS);
    }
    tools
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::tree::fixture;

    #[test]
    fn only_the_files_that_are_rendered_need_their_tools() {
        const VALUES: &str = "a: ENC[AES256_GCM,data:x]\nsops:\n  mac: x\n";
        let manifest = format!("apiVersion: v1\nkind: Secret\n{VALUES}");
        let (chart, kustomization) = (("Chart.yaml", "name: a"), ("kustomization.yaml", "resources: [a.yaml]"));
        let spec = serde_json::json!({"decryption": {"provider": "sops", "secretRef": {"name": "age"}}});
        let job = Job::for_test(serde_json::from_value(spec).unwrap());
        for (files, expected) in [
            (vec![("a.yaml", manifest.as_str())], vec![SOPS]),
            (vec![("a.yaml", VALUES)], vec![]),
            (vec![chart, ("values-prod.yaml", VALUES)], vec![HELM]),
            (vec![chart, ("secrets.yaml", VALUES)], vec![HELM, SOPS]),
            (vec![kustomization, ("b.yaml", manifest.as_str())], vec![KUSTOMIZE]),
            (vec![kustomization, ("a.yaml", manifest.as_str())], vec![KUSTOMIZE, SOPS]),
            (
                vec![("kustomization.yaml", "helmCharts: [{name: a}]")],
                vec![KUSTOMIZE_WITH_CHARTS, HELM_UNDER_KUSTOMIZE],
            ),
            (vec![("kustomization.yaml", "helmCharts: []")], vec![KUSTOMIZE_WITH_CHARTS]),
            (vec![("kustomization.yaml", "resources: [helmcharts]")], vec![KUSTOMIZE_WITH_CHARTS]),
            (vec![("kustomization.yaml", "resources: ['https://host/a']")], vec![KUSTOMIZE_WITH_REMOTES]),
        ] {
            let (_directory, tree) = fixture(&files);
            assert_eq!(tools(&job, &tree), expected, "{files:?}");
        }
    }
}
