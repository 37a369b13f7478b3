//! Pure: explains objects for Flux or Argo CD in a cluster that does not have them.

use json::Value;
use views::Object;

use super::crds::is_crd;
use super::discovery::resources_of;
use super::documents::title;
use crate::Cluster;
use crate::error::some_of;

const GROUPS: &str = ".toolkit.fluxcd.io";

views::view! {
    /// The fields of a HelmRelease, a Kustomization and a source that have a flag of ours.
    struct Flux<'a> { spec: FluxSpec<'a> }

    struct FluxSpec<'a> { url: Option<&'a str>, path: Option<&'a str>, chart: ChartTemplate<'a> }

    struct ChartTemplate<'a> { spec: ChartSpec<'a> }

    struct ChartSpec<'a> { chart: &'a str, version: Option<&'a str>, source_ref: SourceRef<'a> = "sourceRef" }

    struct SourceRef<'a> { kind: &'a str, name: &'a str }

    /// An Application of Argo CD.
    struct Application<'a> { spec: ApplicationSpec<'a> }

    struct ApplicationSpec<'a> { source: FluxSpec<'a> }
}

/// What to do about an Application, if neither the cluster nor a CRD among `objects` defines that kind.
pub fn argo_advice(objects: &[Value], cluster: &Cluster) -> Option<String> {
    let is_application = |version: &str, kind: &str| version.starts_with("argoproj.io/") && kind == "Application";
    let found = objects.iter().find(|it| is_application(Object::of(it).api_version(), Object::of(it).kind()))?;
    let defined: Vec<_> = objects.iter().filter(|object| is_crd(object)).flat_map(resources_of).collect();
    let is_served = cluster.resources.iter().chain(&defined).any(|it| is_application(&it.api_version, &it.kind));
    let path = Application::of(found).spec().source().path().unwrap_or("DIRECTORY");
    (!is_served && !cluster.resources.is_empty()).then(|| {
        let title = title(found);
        format!("{title} is for Argo CD, which this cluster does not run; to deploy its source, pass `--path {path}`")
    })
}

/// What to do about Flux's objects, if neither the cluster nor a CRD among `objects` defines their kinds.
pub fn advice(objects: &[Value], cluster: &Cluster) -> Option<String> {
    let defined: Vec<_> = objects.iter().filter(|object| is_crd(object)).flat_map(resources_of).collect();
    let is_unserved = |object: &&Value| {
        let group = Object::of(object).api_version().split('/').next().unwrap_or_default();
        let mut served = cluster.resources.iter().chain(&defined);
        group.ends_with(GROUPS) && !served.any(|resource| resource.api_version.split('/').next() == Some(group))
    };
    let found: Vec<&Value> = objects.iter().filter(is_unserved).collect();
    if found.is_empty() || cluster.resources.is_empty() {
        return None;
    }
    let titles: Vec<String> = found.iter().map(|object| title(object)).collect();
    let titles = some_of(&titles.iter().map(String::as_str).collect::<Vec<_>>());
    let example = found.iter().find_map(|object| command(object, objects));
    let example = example.map(|command| format!(", such as `{command}`")).unwrap_or_default();
    Some(format!(
        "the manifests have objects for Flux, which this cluster does not run: {titles}. Install Flux, or create one \
         App for each HelmRelease and Kustomization{example}"
    ))
}

/// The command that replaces a HelmRelease or Kustomization.
fn command(object: &Value, objects: &[Value]) -> Option<String> {
    let (spec, name) = (Flux::of(object).spec(), Object::of(object).metadata().name());
    let chart = spec.chart().spec();
    let is_source = |other: &&Value| {
        let other = Object::of(other);
        other.kind() == chart.source_ref().kind() && other.metadata().name() == chart.source_ref().name()
    };
    let url = objects.iter().find(is_source).and_then(|source| Flux::of(source).spec().url()).unwrap_or("URL");
    let flags = match Object::of(object).kind() {
        "Kustomization" => format!("--path {}", spec.path().unwrap_or(".")),
        "HelmRelease" if chart.source_ref().kind() == "GitRepository" => format!("--path {}", chart.chart()),
        "HelmRelease" => {
            let version = chart.version().map(|version| format!(" --chart-version '{version}'")).unwrap_or_default();
            let chart = Some(chart.chart()).filter(|chart| !chart.is_empty()).unwrap_or("CHART");
            format!("--chart {chart}{version} --values FILE")
        }
        _ => return None,
    };
    Some(format!("cox app create {name} --repo {} {flags}", util::redact::url(url)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use json::json;

    use super::*;
    use crate::Resource;

    #[test]
    fn a_helm_release_becomes_a_command_unless_flux_is_installed() {
        let source = json!({"kind": "HelmRepository", "name": "charts"});
        let objects = [
            json!({"apiVersion": "source.toolkit.fluxcd.io/v1", "kind": "HelmRepository",
                "metadata": {"name": "charts"}, "spec": {"url": "https://charts.test"}}),
            json!({"apiVersion": "helm.toolkit.fluxcd.io/v2", "kind": "HelmRelease", "metadata": {"name": "web"},
                "spec": {"chart": {"spec": {"chart": "podinfo", "version": "6.x", "sourceRef": source}}}}),
        ];
        let serving = |versions: &[&str]| {
            let resource = |version: &&str| Resource { api_version: (*version).to_owned(), ..Resource::default() };
            Cluster { resources: versions.iter().map(resource).collect(), ..Cluster::default() }
        };
        let text = advice(&objects, &serving(&["v1"])).unwrap();
        assert!(text.contains("HelmRepository charts, HelmRelease web"), "{text}");
        assert!(text.contains("create web --repo https://charts.test --chart podinfo --chart-version '6.x'"), "{text}");
        assert_eq!(advice(&objects, &serving(&["source.toolkit.fluxcd.io/v1", "helm.toolkit.fluxcd.io/v2"])), None);

        let argo =
            json!({"apiVersion": "argoproj.io/v1alpha1", "kind": "Application", "spec": {"source": {"path": "k"}}});
        assert!(argo_advice(&[argo], &serving(&["v1"])).unwrap().ends_with("`--path k`"));
    }
}
