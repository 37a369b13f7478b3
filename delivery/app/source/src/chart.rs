//! Polls and downloads a chart from a Helm repository or an OCI registry, with the real helm.

use std::path::{Path, PathBuf};

use app::spec::Chart;
use app::{Revision, Spec};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use json::{Value, json};
use sandbox_spec::{Command, Output};
use sha2::{Digest as _, Sha256};

use crate::error::{Error, Result};
use crate::input::entry;
use crate::job::Job;
use crate::logins::{self, Access, Login};
use crate::programs::{self, Net, add_secret, complaint, set_env};
use crate::state::{Workspace, create_directory};
use crate::url::{Scheme, Url};

/// Between the chart's version and the commit of its values, in a revision's ID.
const SEPARATOR: char = '@';
/// Beside the App's Git cache: a hash of the tags that the last poll saw, and the version that helm chose from them.
const LAST_POLL: &str = "chart-version";

/// The revision of a chart whose values are in a commit.
pub fn with_commit(version: &Revision, commit: Revision) -> Revision {
    Revision { id: format!("{}{SEPARATOR}{}", version.id, commit.id), ..commit }
}

/// The chart's version in a revision's ID.
pub fn version_of(revision: &str) -> &str {
    revision.split_once(SEPARATOR).map_or(revision, |(version, _)| version)
}

/// The commit in a revision's ID. `None` for a chart without a Git repository.
pub fn commit_of<'a>(spec: &Spec, revision: &'a str) -> Option<&'a str> {
    if spec.chart.is_none() { Some(revision) } else { revision.split_once(SEPARATOR).map(|(_, commit)| commit) }
}

/// What helm calls one of the repositories that it is given.
fn repository_name(index: usize) -> String {
    format!("repository-{index}")
}

/// Helm, with the logins and CAs for `repositories`. `cache` is a directory for their indexes.
pub fn helm(job: &Job, args: &[&str], repositories: &[Url], cache: &Path) -> Result<Command> {
    let mut helm = programs::command("helm", args);
    let (mut entries, mut auths, mut registries) = (Vec::<Value>::new(), json!({}), Vec::new());
    for (index, url) in repositories.iter().enumerate() {
        let Access { login, authority, is_plain_http } = logins::access(&job.input, url)?;
        let authority = authority.map(|bundle| add_secret(&mut helm, &format!("ca-{index}.crt"), bundle));
        if url.scheme == Scheme::Oci {
            if let Some(Login { username, password }) = login {
                let is_hub = ["docker.io", "registry-1.docker.io"].contains(&url.host.as_str());
                let key = if is_hub { "https://index.docker.io/v1/" } else { url.authority.as_str() };
                auths[key] = json!({"auth": BASE64_STANDARD.encode(format!("{username}:{password}"))});
            }
            registries.push((authority, is_plain_http));
            continue;
        }
        let mut entry = json!({"name": repository_name(index), "url": url.text.as_str()});
        entry["caFile"] = authority.unwrap_or_default().into();
        if let Some(Login { username, password }) = login {
            (entry["username"], entry["password"]) = (username.into(), password.into());
        }
        entries.push(entry);
    }
    let file = add_secret(&mut helm, "repositories.yaml", json!({"repositories": entries}).to_string().into_bytes());
    set_env(&mut helm, "HELM_REPOSITORY_CONFIG", &file);
    // Otherwise `cox deploy` keeps the user's own logins.
    if auths != json!({}) {
        let file = add_secret(&mut helm, "registry.json", json!({"auths": auths}).to_string().into_bytes());
        set_env(&mut helm, "HELM_REGISTRY_CONFIG", &file);
    }
    // These flags apply to every registry.
    if let Some((authority, _)) = registries.first() {
        let is_shared = registries.iter().all(|(authority, _)| authority.is_some());
        helm.args.extend(authority.as_ref().filter(|_| is_shared).map(|path| format!("--ca-file={path}")));
        helm.args.extend(registries.iter().all(|(_, is_plain)| *is_plain).then(|| "--plain-http".to_owned()));
    }
    create_directory(cache)?;
    set_env(&mut helm, "HELM_CACHE_HOME", &cache.to_string_lossy());
    helm.write.push(cache.to_owned());
    helm.limits.disk_bytes = job.input.settings.repository_bytes;
    Ok(helm)
}

/// The newest version that the spec allows.
pub async fn poll(job: &Job, chart: &Chart) -> Result<Revision> {
    let version = chart.version.as_deref().unwrap_or_default();
    // A repository's index can be large, and an exact version needs none.
    if semver::Version::parse(version.strip_prefix('v').unwrap_or(version)).is_ok() {
        return Ok(Revision { id: version.to_owned(), reference: String::new() });
    }
    let workspace = Workspace::open(job, "poll").await?;
    // To choose a version, helm also gets its manifest, which Docker Hub counts. The same tags give the same choice.
    let (last_poll, tags) = (workspace.cache.with_file_name(LAST_POLL), hash_of_tags(job, chart).await);
    let last = std::fs::read_to_string(&last_poll).unwrap_or_default();
    if let Some(id) = tags.as_ref().and_then(|tags| last.strip_prefix(tags.as_str())?.strip_suffix('\n')) {
        return Ok(Revision { id: id.to_owned(), reference: String::new() });
    }
    let output = on_chart(job, chart, &["show", "chart"], version, &workspace.scratch, None).await?;
    // Helm 3 prints what it pulled before the chart's metadata.
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.lines().find_map(|line| line.strip_prefix("version: ")).map(|it| it.trim_matches(['"', '\'']));
    let is_plain = |it: &&str| it.len() <= 128 && it.chars().all(|c| c.is_ascii_alphanumeric() || ".-+".contains(c));
    let id = version.filter(is_plain).ok_or_else(|| Error::environment(format!("{} has no version", chart.name)))?;
    if let Some(tags) = tags {
        std::fs::write(&last_poll, format!("{tags}{id}\n")).map_err(Error::io("write", &last_poll))?;
    }
    Ok(Revision { id: id.to_owned(), reference: String::new() })
}

/// A hash of all that decides which version helm takes from a registry. `None` for an HTTP repository, and if the tags
/// cannot be listed: helm then lists them too, and reports the cause.
async fn hash_of_tags(job: &Job, chart: &Chart) -> Option<String> {
    let url = Url::parse(&chart.url).ok().filter(|url| url.scheme == Scheme::Oci)?;
    let tags = crate::tags::list(job, &url, &chart.name, &logins::access(&job.input, &url).ok()?).await.ok()?;
    Some(BASE64_STANDARD.encode(Sha256::digest(serde_json::to_vec(&(chart, tags)).ok()?)))
}

/// Downloads a version into the empty directory `target`, and returns the archive's path.
pub async fn pull(job: &Job, chart: &Chart, version: &str, scratch: &Path, target: &Path) -> Result<PathBuf> {
    let destination = format!("--destination={}", target.display());
    on_chart(job, chart, &["pull", &destination], version, scratch, Some(target)).await?;
    job.note(&format!("downloaded {} {version} from {}", chart.name, chart.url));
    let archive = util::fs::list(target)?.pop();
    archive.map(|entry| entry.path).ok_or_else(|| Error::environment("helm pull wrote no file"))
}

/// Runs a command of helm that takes a chart, and fails if that does.
async fn on_chart(
    job: &Job,
    chart: &Chart,
    verb: &[&str],
    version: &str,
    scratch: &Path,
    target: Option<&Path>,
) -> Result<Output> {
    let (url, cache) = (Url::parse(&chart.url).map_err(Error::revision)?, scratch.join("helm"));
    if let Some((name, secret)) = logins::chart_secret(&job.input) {
        let has = |key: &str| entry(secret, key).is_some();
        if has("username") != has("password") || !has("password") && !has("ca.crt") {
            return Err(Error::environment(format!("the Secret {name} needs `username` and `password`, or `ca.crt`")));
        }
    }
    let (repositories, mut prefix) = ([url.clone()], chart.url.trim_end_matches('/').to_owned());
    let run = async |command: Command| {
        let output = programs::run(job, command, Net::On).await?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        // `helm repo update` gives the reason only on standard output.
        let reason = match stdout.split_once("...Unable to get an update") {
            Some((_, rest)) => rest.lines().nth(1).unwrap_or_default().trim().to_owned(),
            None if output.code == 0 => return Ok(output),
            None => complaint(&output),
        };
        let error = Error::environment(format!("cannot get the chart {} from {}: {reason}", chart.name, chart.url));
        Err(job.refusal(&url.host).await.unwrap_or(error))
    };
    if url.scheme != Scheme::Oci {
        // `--repo URL` would need the password among the arguments.
        prefix = repository_name(0);
        run(helm(job, &["repo", "update"], &repositories, &cache)?).await?;
    }
    let (name, version) = (format!("{prefix}/{}", chart.name), format!("--version={version}"));
    let mut command = helm(job, &[verb, &[&name, &version]].concat(), &repositories, &cache)?;
    command.write.extend(target.map(Path::to_owned));
    run(command).await
}
