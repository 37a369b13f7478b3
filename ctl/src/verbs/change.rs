//! What verbs that change single fields share: read the object, change it, send the difference as a patch.

use std::sync::Arc;

use anyhow::{anyhow, bail};
use json::Value;

use super::apply::RETRIES;
use super::create::write_query;
use crate::Resource;
use crate::apply::{Patch, merge};
use crate::error::{Exit, Result, has_reason, say};
use crate::flags::Args;
use crate::output::DryRun;
use crate::session::{Query, Session};
use crate::target::{self, Target};

pub(super) const FLAGS: &str = "
      --field-manager=  Name of the manager used to track field ownership
      --local           Change the objects from -f locally and send no changes
      --record          Record the command in the kubernetes.io/change-cause annotation
";

/// What became of an object.
pub(super) struct Changed {
    pub object: Value,
    /// Whether there was anything to change.
    pub is_changed: bool,
}

/// The schema of a built-in kind.
pub(super) fn schema_of(resource: &Resource) -> Option<Arc<api::Schema>> {
    api::builtin::schema_of_kind(&api::Gvk::new(&resource.group, &resource.version, &resource.kind))
}

/// The difference of two states of an object.
pub(super) fn difference(resource: &Resource, from: &Value, to: &Value) -> Patch {
    Patch::two_way(schema_of(resource), from, to)
}

/// Sends a patch that was computed from `before` to the object at `path`.
///
/// # Errors
/// A conflict, if the patch replaces whole lists and someone has changed one of its fields since `before`.
pub(super) async fn send(session: &Session, path: &str, query: &Query, patch: &Patch, before: &Value) -> Result<Value> {
    let (mut body, mut retries) = (patch.body_for(before), 0..RETRIES);
    loop {
        let error = match session.patch(&query.on(path), patch.content_type(), &body).await {
            Err(error) if patch.needs_version() && has_reason(&error, "Conflict") && retries.next().is_some() => error,
            done => return done,
        };
        let current = session.get(path).await?;
        if !merge::agree(&patch.body, before, &current) {
            return Err(error);
        }
        body = patch.body_for(&current);
    }
}

pub(super) const CHANGE_CAUSE: &str = "kubernetes.io/change-cause";

/// With --record, the command line to store in the [`CHANGE_CAUSE`] annotation.
pub(super) fn change_cause(args: &Args) -> Option<String> {
    args.on("record").then(|| args.command_line())
}

/// The object on the server, or with --local the one in the file.
pub(super) async fn current(session: &Session, args: &Args, target: &Target) -> Result<Value> {
    match &target.object {
        Some(object) if args.on("local") => Ok(object.clone()),
        _ => target.get(session).await,
    }
}

/// Reads a target, lets `edit` change it, and sends the difference.
pub(super) async fn change(
    session: &Session,
    args: &Args,
    target: &Target,
    manager: &str,
    edit: impl FnOnce(&mut Value) -> Result<()>,
) -> Result<Changed> {
    let dry = DryRun::of(args)?;
    let is_local = args.on("local");
    let before = current(session, args, target).await?;
    let mut after = before.clone();
    edit(&mut after)?;
    if let Some(cause) = change_cause(args) {
        after["metadata"]["annotations"][CHANGE_CAUSE] = cause.into();
    }
    if before == after {
        return Ok(Changed { object: after, is_changed: false });
    }
    if dry == DryRun::Client || is_local {
        return Ok(Changed { object: after, is_changed: true });
    }
    let patch = difference(&target.resource, &before, &after);
    let query = match args.has("validate") {
        true => write_query(args, dry, manager)?,
        false => dry.query(Query::new().with("fieldManager", args.get("field-manager").unwrap_or(manager))),
    };
    let object = send(session, &target.path(), &query, &patch, &before).await?;
    Ok(Changed { object, is_changed: true })
}

/// Replaces a whole object, as the query of a write says.
pub(super) async fn replace(session: &Session, args: &Args, target: &Target, object: &Value) -> Result<Value> {
    const VERSION: &str = "/metadata/resourceVersion";
    let dry = DryRun::of(args)?;
    if dry == DryRun::Client {
        return Ok(object.clone());
    }
    let query = write_query(args, dry, "kubectl-replace")?;
    let suffix = args.get("subresource").map(|s| format!("/{s}")).unwrap_or_default();
    let path = format!("{}{suffix}", target.path());
    let mut object = object.clone();
    // Custom resources and some built-in kinds allow no update without a version. If the read fails, the write decides.
    if super::pods::text(&object, VERSION).is_empty()
        && let Ok(current) = session.get(&path).await
        && let Some(version) = current.pointer(VERSION)
        && let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut)
    {
        metadata.insert("resourceVersion", version.clone());
    }
    session.put(&query.on(&path), &object).await
}

/// Runs a change on each target of the words; failures of single ones are told, the others go on.
pub(super) async fn for_each<'a, F>(session: &'a Session, args: &'a Args, words: &[String], mut one: F) -> Result<()>
where
    F: AsyncFnMut(&Target) -> Result<()>,
{
    if args.on("local") && !words.is_empty() {
        bail!("can only use local files by -f pod.yaml or --filename=pod.json when --local=true is set");
    }
    let targets = target::targets(session, args, words).await?;
    if targets.is_empty() && args.verb.starts_with("rollout ") {
        eprintln!("No resources found in {} namespace.", session.namespace);
    } else if targets.is_empty() {
        return Err(anyhow!("no objects found"));
    }
    let is_single = targets.len() == 1;
    let mut has_failed = false;
    for target in &targets {
        match one(target).await {
            Ok(()) => {}
            Err(error) if is_single => return Err(error),
            Err(error) => {
                say(&error);
                has_failed = true;
            }
        }
    }
    if has_failed { Err(Exit(1).into()) } else { Ok(()) }
}

/// Where the Pod spec of a kind stands.
pub(super) fn pod_spec_path(resource: &Resource) -> &'static str {
    match resource.kind.as_str() {
        "Pod" => "/spec",
        "CronJob" => "/spec/jobTemplate/spec/template/spec",
        "PodTemplate" => "/template/spec",
        _ => "/spec/template/spec",
    }
}

/// Text pairs `a=b,c=d`.
pub(super) fn pairs(text: &str) -> Result<Vec<(String, String)>> {
    let pair = |part: &str| {
        let (key, value) = part.split_once('=').ok_or_else(|| anyhow!("unexpected label spec: {part}"))?;
        Ok((key.trim().to_owned(), value.to_owned()))
    };
    text.split(',').filter(|part| !part.is_empty()).map(pair).collect()
}
