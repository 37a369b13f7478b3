//! `cox deploy --dry-run`: renders a working directory into manifests that `kubectl apply` accepts.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use app::{Id, NAME_LABEL, NAMESPACE_LABEL};
use app_source::{Input, Source};
use ctl::interrupt::Interrupt;
use json::{Value, json};
use kube::Client;
use mistakes_files::{Cluster, Manifests};
use views::Object;

use super::args::{Args, DryRun};
use super::name::Named;
use super::progress::Progress;
use crate::args::Format;
use crate::output::{note, print, show};

/// The values of the hook annotations for which an install or upgrade applies the object. Argo CD's annotation wins.
const APPLIED_HOOKS: [(&str, &[&str]); 2] = [
    ("argocd.argoproj.io/hook", &["PreSync", "Sync", "PostSync"]),
    ("helm.sh/hook", &["crd-install", "pre-install", "pre-upgrade", "post-install", "post-upgrade"]),
];

/// For the requests of the search for mistakes, all together.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_WARNINGS: usize = 20;

pub async fn run(args: &Args, mode: DryRun) -> Result<ExitCode> {
    let (spec, secrets) = args.spec()?;
    let connection = args.cluster.connect().await;
    let server = connection.as_ref().ok().filter(|_| mode == DryRun::Server);
    let server = server.map(|connection| (&connection.client, connection.namespace.as_str()));
    let Named { name, project: compose_project } =
        Box::pin(super::name::resolve(args, &spec, &secrets, server)).await?;
    let input = |namespace| Input { id: Id { namespace, name }, spec, secrets, compose_project, ..Input::default() };
    let (input, client) = match mode {
        DryRun::Server => {
            let connection = connection?;
            (super::with_cluster(input(connection.namespace), &connection.client).await?, connection.client)
        }
        DryRun::Client => {
            // The kubeconfig only supplies the namespace, so it need not exist unless a flag names it.
            let is_named = args.cluster.kubeconfig.is_some() || args.cluster.context.is_some();
            let namespace = match connection {
                Ok(connection) => Some(connection.namespace),
                Err(error) if is_named => return Err(error),
                Err(_) => args.cluster.namespace.clone(),
            };
            let input = input(namespace.unwrap_or_else(|| "default".to_owned()));
            ensure!(input.spec.pull.is_none(), "--pull-secret needs the cluster\nhint: use --dry-run=server");
            (input, offline_client())
        }
    };
    let (interrupt, progress) = (Interrupt::listen()?, Progress::default());
    let source = Source::DirectoryPreview(args.directory()?);
    let prepared = app_source::prepare(&input, &source, &client, &progress, &interrupt.cancel).await;
    progress.finish();
    if let Some(code) = interrupt.exit_code() {
        return Ok(ExitCode::from(code));
    }
    let (objects, skipped): (Vec<Value>, Vec<Value>) =
        prepared.map_err(|failure| super::failed(&failure, false))?.objects.into_iter().partition(is_applied);
    for hook in &skipped {
        note(&format!("note: {} is left out, because a deployment does not run that hook", title(hook)));
    }
    let objects = for_kubectl(objects);
    warn_of_mistakes(&input.id, &objects, (mode == DryRun::Server).then_some(&client)).await;
    match args.output {
        Some(Format::Yaml) => show(Format::Yaml, objects)?,
        Some(Format::Json) => show(Format::Json, vec![json!({"apiVersion": "v1", "kind": "List", "items": objects})])?,
        None => print(&objects.iter().map(|object| format!("{} (dry run)\n", title(object))).collect::<String>())?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn warn_of_mistakes(id: &Id, objects: &[Value], client: Option<&Client>) {
    let mut manifests = Manifests::new(&id.namespace, Vec::new());
    for object in objects {
        manifests.add(object.clone(), None);
    }
    let replaced_labels = &[(NAME_LABEL, id.name.as_str()), (NAMESPACE_LABEL, id.namespace.as_str())];
    let cluster = client.map(|client| Cluster { client, timeout: CHECK_TIMEOUT, replaced_labels });
    for line in mistakes_files::check(&manifests, cluster).await.to_lines(MAX_WARNINGS) {
        note(&format!("warning: {line}"));
    }
}

/// A client whose requests fail. A render that knows no kinds of a cluster sends none.
fn offline_client() -> Client {
    let refuse = |_: http::Request<kube::client::Body>| {
        let error = std::io::Error::other("--dry-run=client contacts no cluster");
        std::future::ready(Err::<http::Response<kube::client::Body>, _>(error))
    };
    Client::new(tower::service_fn(refuse), "default")
}

fn title(object: &Value) -> String {
    let object = Object::of(object);
    let title = format!("{} {}{}", object.kind(), object.metadata().generate_name(), object.metadata().name());
    util::terminal::escape_line(&title).into_owned()
}

/// kubectl knows no hooks, and would at once run one that is meant for a deletion.
fn is_applied(object: &Value) -> bool {
    let annotations = Object::of(object).metadata().annotations();
    let hook = APPLIED_HOOKS.iter().find_map(|(name, applied)| Some((annotations.get(name)?, applied)));
    hook.is_none_or(|(values, applied)| {
        // Helm ignores case.
        let is_listed = |value: &str| applied.contains(&value) || applied.contains(&value.to_lowercase().as_str());
        values.is_empty() || values.split(',').map(str::trim).any(is_listed)
    })
}

/// Gives each object a name, and puts what others need first.
fn for_kubectl(mut objects: Vec<Value>) -> Vec<Value> {
    for metadata in objects.iter_mut().filter_map(|object| object.get_mut("metadata")?.as_object_mut()) {
        if !metadata.contains_key("name")
            && let Some(prefix) = metadata.remove("generateName")
        {
            metadata.insert("name", prefix.as_str().unwrap_or_default().trim_end_matches(['-', '.']).into());
        }
    }
    objects.sort_by_cached_key(|object| {
        let object = Object::of(object);
        let group = api::meta::split_api_version(object.api_version()).map_or("", |(group, _)| group);
        let (group, kind) = (group.to_owned(), object.kind().to_owned());
        apply::Key { group, kind, namespace: String::new(), name: String::new() }.rank()
    });
    objects
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_hooks_of_a_deployment_are_printed() {
        for (annotations, expected) in [
            (json!({}), true),
            (json!({"helm.sh/hook": "pre-delete, pre-upgrade"}), true),
            (json!({"helm.sh/hook": "pre-delete"}), false),
            (json!({"helm.sh/hook": "test"}), false),
            (json!({"helm.sh/hook": "pre-install", "argocd.argoproj.io/hook": "Skip"}), false),
        ] {
            assert_eq!(is_applied(&json!({"metadata": {"annotations": annotations}})), expected, "{annotations}");
        }
    }

    #[test]
    fn objects_are_named_and_ordered() {
        let objects = vec![
            json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"generateName": "migrate-"}}),
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}),
        ];
        assert_eq!(Vec::from_iter(for_kubectl(objects).iter().map(title)), ["Namespace shop", "Job migrate"]);
    }
}
