//! `apply --prune`: deletes what was applied before and is no longer in the files.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail};
use json::Value;

use crate::Resource;
use crate::apply::LAST_APPLIED;
use crate::error::Result;
use crate::flags::Args;
use crate::output::{DryRun, Told};
use crate::session::Session;
use crate::target::{self, Target, with_type};
use crate::verbs::delete::Deletion;
use crate::verbs::pods::text;

/// Group, version and kind of what is pruned when the flags name nothing.
const KINDS: [(&str, &str, &str); 16] = [
    ("", "v1", "ConfigMap"),
    ("", "v1", "Endpoints"),
    ("", "v1", "PersistentVolumeClaim"),
    ("", "v1", "Pod"),
    ("", "v1", "ReplicationController"),
    ("", "v1", "Secret"),
    ("", "v1", "Service"),
    ("batch", "v1", "Job"),
    ("batch", "v1", "CronJob"),
    ("networking.k8s.io", "v1", "Ingress"),
    ("apps", "v1", "DaemonSet"),
    ("apps", "v1", "Deployment"),
    ("apps", "v1", "ReplicaSet"),
    ("apps", "v1", "StatefulSet"),
    ("", "v1", "Namespace"),
    ("", "v1", "PersistentVolume"),
];

/// kubectl's warning when it prunes [`KINDS`], with or without `--namespace`.
const DEFAULT_KINDS_WARNING: &str = "Deprecated: kubectl apply will no longer prune non-namespaced resources by \
    default when used with the --namespace flag in a future release. To preserve the current behaviour, list the \
    resources you want to target explicitly in the --prune-allowlist flag.";

/// What was applied in this run.
#[derive(Default)]
pub(crate) struct Visited {
    uids: BTreeSet<String>,
    namespaces: BTreeSet<String>,
}

impl Visited {
    pub(crate) fn note(&mut self, target: &Target, object: &Value) {
        self.uids.insert(text(object, "/metadata/uid").to_owned());
        if target.resource.is_namespaced {
            self.namespaces.insert(target.namespace.clone());
        }
    }
}

/// Whether the flags go together.
pub(super) fn check(args: &Args) -> Result<()> {
    if args.on("all") && target::label_selector(args).is_some() {
        bail!("cannot set --all and --selector at the same time");
    }
    if args.on("prune") && !args.on("all") && target::label_selector(args).is_none() {
        bail!(
            "all resources selected for prune without explicitly passing --all. To prune all resources, pass the \
             --all flag. If you did not mean to prune all resources, specify a label selector"
        );
    }
    if args.on("prune") && args.on("force") {
        bail!("--force cannot be used with --prune");
    }
    // Such objects lack the annotation that marks an object as applied, so they would stay.
    if args.on("prune") && args.on("server-side") {
        bail!("--prune is in alpha and doesn't currently work on objects created by server-side apply");
    }
    Ok(())
}

/// The types that are looked at, in order.
pub(crate) async fn resources(session: &Session, args: &Args) -> Result<Vec<Resource>> {
    let discovery = session.discovery().await?;
    let find = |group: &str, version: &str, kind: &str| {
        let found = discovery.of_kind(&api::meta::api_version(group, version), kind).cloned();
        found.with_context(|| format!("no matches for kind {kind:?} in version {:?}", format!("{group}/{version}")))
    };
    let named = args.all("prune-allowlist");
    if named.is_empty() {
        return KINDS.into_iter().map(|(group, version, kind)| find(group, version, kind)).collect();
    }
    let parse = |text: &String| match text.split('/').collect::<Vec<_>>().as_slice() {
        [group, version, kind] => find(if *group == "core" { "" } else { group }, version, kind),
        _ => bail!("invalid GroupVersionKind format: {text}, please follow <group/version/kind>"),
    };
    named.iter().map(parse).collect()
}

/// Deletes the objects that [`candidates`] finds.
pub(super) async fn run(
    session: &Session,
    args: &Args,
    told: &mut Told<'_>,
    resources: &[Resource],
    visited: &Visited,
    deletion: &Deletion,
) -> Result<()> {
    let dry = DryRun::of(args)?;
    let waits = args.on("wait") && dry == DryRun::No;
    for target in candidates(session, args, resources, visited).await? {
        if dry != DryRun::Client {
            let deleted = deletion.delete(session, &target, waits).await;
            deleted.with_context(|| failure(&target.resource))?;
        }
        told.did(&target, "pruned", target.object.as_ref().unwrap_or(&Value::Null))?;
    }
    Ok(())
}

/// The objects to prune: they match the selector and were applied before, but not in this run. Warns of those that
/// the user may not expect.
pub(crate) async fn candidates(
    session: &Session,
    args: &Args,
    resources: &[Resource],
    visited: &Visited,
) -> Result<Vec<Target>> {
    // Otherwise a selector that matches nothing in the files would prune all the Namespaces that it matches.
    if args.on("prune") && visited.uids.is_empty() {
        bail!("no objects passed to {}", args.verb);
    }
    let mut found = Vec::new();
    // The files may have lost their last object in the namespace that the command names.
    let mut namespaces = visited.namespaces.clone();
    namespaces.extend(session.is_namespace_given.then(|| session.namespace.clone()));
    // The empty namespace stands for cluster-scoped resources.
    for namespace in namespaces.iter().map(String::as_str).chain([""]) {
        for resource in resources.iter().filter(|resource| resource.is_namespaced != namespace.is_empty()) {
            let list = session.list(&resource.path(namespace), &target::selectors(args)).await;
            let mut list = list.with_context(|| failure(resource))?;
            for item in list.get_mut("items").and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default() {
                let was_applied = item.pointer("/metadata/annotations").is_some_and(|a| a.get(LAST_APPLIED).is_some());
                if was_applied && !visited.uids.contains(text(&item, "/metadata/uid")) {
                    found.push(Target::of(resource, with_type(resource, item)));
                }
            }
        }
    }
    if args.on("prune") && args.all("prune-allowlist").is_empty() {
        warn_of_default_kinds(&found);
    }
    Ok(found)
}

fn warn_of_default_kinds(candidates: &[Target]) {
    eprintln!("Warning: {DEFAULT_KINDS_WARNING}");
    let line = |target: &Target| {
        let content = if target.resource.is("", "Namespace") { ", with everything in it" } else { "" };
        format!("\n  {}{content}", target.shown())
    };
    let lines: String = candidates.iter().filter(|target| !target.resource.is_namespaced).map(line).collect();
    if !lines.is_empty() {
        eprintln!("Warning: --prune also deletes these objects, which are in no namespace:{lines}");
    }
}

fn failure(resource: &Resource) -> String {
    let scope = if resource.is_namespaced { "namespaced" } else { "nonNamespaced" };
    format!("error pruning {scope} object {}, Kind={}", resource.api_version(), resource.kind)
}
