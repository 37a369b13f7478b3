//! Collects what helm needs to render a chart: its dependencies, and the files of values.

use std::path::{Path, PathBuf};

use views::List;

use super::{Program, secrets};
use crate::error::{Error, Result};
use crate::job::Job;
use crate::programs::{self, Net, complaint};
use crate::tree::{Tree, below, join};
use crate::url::Url;

/// The name that the helm-secrets plugin has made usual for encrypted values.
const SECRET_VALUES: &str = "secrets.yaml";
const MAX_REPOSITORIES: usize = 32;
/// What helm prints when a repository or a registry wants a login.
const DENIED: [&str; 5] = ["401 Unauthorized", "403 Forbidden", "code 401", "code 403", "credential not found"];

views::view! {
    /// `Chart.yaml` or `requirements.yaml`.
    struct ChartFile<'a> {
        name: &'a str,
        dependencies: List<'a, Dependency<'a>>,
    }

    struct Dependency<'a> {
        name: &'a str,
        repository: &'a str,
    }
}

/// Returns the files that may be encrypted, and the command, for a chart's archive.
pub fn prepare_archive(job: &Job, tree: &Tree, archive: &Path) -> Result<(Vec<String>, Program)> {
    let name = job.input.spec.chart.as_ref().map_or("", |chart| &chart.name);
    let mut inputs = values_files(job, tree)?;
    let values: Vec<PathBuf> = inputs.iter().map(|path| tree.root.join(path)).collect();
    let mut program = template(job, &tree.root, archive, &values, name);
    program.command.read.extend(archive.parent().map(Path::to_owned));
    inputs.sort();
    inputs.dedup();
    Ok((inputs, program))
}

/// The spec's values files, without links.
fn values_files(job: &Job, tree: &Tree) -> Result<Vec<String>> {
    job.input.spec.values_files.iter().map(|path| tree.read(path).and_then(|_| tree.resolve(path))).collect()
}

/// Downloads what the chart in `directory` lacks. Returns the files that may be encrypted, and the command.
pub async fn prepare(job: &Job, tree: &Tree, directory: &str, scratch: &Path) -> Result<(Vec<String>, Program)> {
    job.note(&format!("rendering the Helm chart in {directory:?}"));
    fetch_dependencies(job, tree, directory, scratch).await?;
    prepare_offline(job, tree, directory)
}

/// As [`prepare`], but it downloads and logs nothing.
pub fn prepare_offline(job: &Job, tree: &Tree, directory: &str) -> Result<(Vec<String>, Program)> {
    let mut values = values_files(job, tree)?;
    let usual = join(directory, SECRET_VALUES);
    if values.is_empty() && tree.read(&usual).is_ok_and(|content| secrets::format(&usual, &content).is_some()) {
        values.push(tree.resolve(&usual)?);
    }
    // Other files beside `values.yaml` are for other environments, and may have other keys.
    let is_input = |path: &&String| {
        let parts = ["templates/", "files/", "charts/"];
        below(directory, path).is_some_and(|it| it == "values.yaml" || parts.iter().any(|part| it.starts_with(part)))
    };
    let mut inputs: Vec<String> = tree.entries.keys().filter(is_input).filter_map(|it| tree.resolve(it).ok()).collect();
    inputs.extend(values.iter().cloned());
    inputs.sort();
    inputs.dedup();
    let values: Vec<PathBuf> = values.iter().map(|path| tree.root.join(path)).collect();
    Ok((inputs, template(job, &tree.root, &tree.root.join(directory), &values, directory)))
}

fn template(job: &Job, root: &Path, chart: &Path, values: &[PathBuf], name: &str) -> Program {
    let input = &job.input;
    let args = [input.id.name.as_str(), &chart.to_string_lossy(), "--namespace", &input.id.namespace];
    let mut helm = programs::command("helm", &args);
    // The flag takes a CSV line, and a file's name may have a comma.
    let quoted = |path: &PathBuf| format!("--values=\"{}\"", path.to_string_lossy().replace('"', "\"\""));
    helm.args.extend(values.iter().map(quoted));
    if let Some(values) = input.spec.values.as_ref().or(input.inherited_values.as_ref()) {
        helm.args.push("--values=-".to_owned());
        helm.stdin = values.to_string().into_bytes();
    }
    helm.read.push(root.to_owned());
    Program { command: helm, net: Net::Off, title: format!("helm template {name}"), root: root.to_owned() }
}

/// The flags that describe the cluster. Kustomize has them with another prefix.
pub fn capabilities(job: &Job, prefix: &str) -> Vec<String> {
    let cluster = &job.input.cluster;
    let version = Some(&cluster.version).filter(|it| !it.is_empty()).map(|it| format!("{prefix}kube-version={it}"));
    cluster.api_versions.iter().map(|it| format!("{prefix}api-versions={it}")).chain(version).collect()
}

async fn fetch_dependencies(job: &Job, tree: &Tree, directory: &str, scratch: &Path) -> Result<()> {
    let file = tree.first_of(directory, &["requirements.yaml", "Chart.yaml"]).unwrap_or_default();
    let metadata = tree.read_yaml(&file)?;
    let dependencies = ChartFile::of(&metadata).dependencies();
    let charts = join(directory, "charts");
    // Helm knows a subchart by the name in its `Chart.yaml`, whatever its directory is called.
    let is_chart_file = |path: &&String| {
        below(&charts, path).and_then(|rest| rest.split_once('/')).is_some_and(|(_, file)| file == "Chart.yaml")
    };
    let read = |path: &String| tree.read_yaml(path).ok();
    let subcharts: Vec<json::Value> = tree.entries.keys().filter(is_chart_file).filter_map(read).collect();
    let is_vendored = |dependency: Dependency<'_>| {
        let name = dependency.name();
        if subcharts.iter().any(|chart| ChartFile::of(chart).name() == name) {
            return true;
        }
        let is_archive = |rest: &str| {
            rest.strip_prefix('-').is_some_and(|it| it.trim_start_matches('v').starts_with(|c: char| c.is_numeric()))
        };
        let mut rests = tree.entries.keys().filter_map(|path| below(&charts, path)?.strip_prefix(name));
        rests.any(|rest| rest.is_empty() || rest.starts_with('/') || is_archive(rest))
    };
    if dependencies.iter().all(is_vendored) {
        return Ok(());
    }
    // With a lock file, helm wants every repository to be known.
    let mut repositories: Vec<Url> = Vec::new();
    for address in dependencies.iter().map(Dependency::repository) {
        if let Some(path) = address.strip_prefix("file://") {
            tree.directory(&if path.starts_with('/') { path.to_owned() } else { join(directory, path) })?;
        } else if !address.is_empty() {
            let invalid = |_| Error::revision(format!("{file}: a dependency's repository must be a URL with no login"));
            let url = Url::parse(address).map_err(invalid)?;
            if !repositories.contains(&url) {
                repositories.push(url);
            }
        }
    }
    if repositories.len() > MAX_REPOSITORIES {
        return Err(Error::revision(format!("{file} names more than {MAX_REPOSITORIES} repositories")));
    }
    let args = ["dependency", "build", &tree.root.join(directory).to_string_lossy()].map(str::to_owned);
    let mut helm = crate::chart::helm(job, &args.each_ref().map(String::as_str), &repositories, &scratch.join("helm"))?;
    helm.write.push(tree.root.clone());
    let output = programs::run(job, helm, Net::On).await?;
    let progress = String::from_utf8_lossy(&output.stdout);
    job.note(&progress);
    if output.code == 0 {
        return Ok(());
    }
    for url in &repositories {
        if let Some(refusal) = job.refusal(&url.host).await {
            return Err(refusal);
        }
    }
    // When a repository is down, the error only says that its index is missing.
    let update = progress.split_once("...Unable to get an update").and_then(|(_, rest)| rest.lines().nth(1));
    let message = format!("helm dependency build {directory}: {}", update.map_or(complaint(&output), str::to_owned));
    if DENIED.iter().any(|sign| message.contains(sign)) {
        let hint = "for a repository that needs a login, name a Secret of the type dockerconfigjson in spec.pull";
        return Err(Error::environment(format!("{message}; {hint}")));
    }
    Err(if update.is_some() { Error::environment(message) } else { Error::judged(message) })
}
