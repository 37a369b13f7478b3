//! `create`: objects from files, and generators of common kinds.

pub(super) mod generate;
pub(super) mod rbac;
pub(crate) mod workload;

use anyhow::{Context as _, anyhow, bail};
use json::Value;

use super::mistake_warnings::Written;
use crate::error::{ApiError, Result};
use crate::flags::Args;
use crate::output::{DryRun, Told};
use crate::session::{Query, Session};
use crate::target::{self, Target};
use crate::{apply, manifest};

pub(super) const FLAGS: &str = "
      --save-config           Save the configuration in an annotation, for a later apply
      --field-manager=        Name of the manager used to track field ownership
      --validate[=strict]     How the server treats unknown and duplicate fields: strict (default), warn or ignore
      --raw=                  POST the file of -f to this API path
      --edit                  Edit each object before creating it; an unchanged object is not created
      --windows-line-endings  Use CRLF line endings in the editor
      --show-labels           Show labels as the last column
";

pub(super) async fn run(args: &Args) -> Result<()> {
    if !args.words.is_empty() {
        let hint = super::suggest::subcommand("create", &args.words[0]);
        bail!("Unexpected args: [{}]\nSee 'cox create -h' for help and examples{hint}", args.words.join(" "));
    }
    let session = Session::open(args).await?;
    if let Some(path) = args.get("raw") {
        return super::raw::send(&session, args, http::Method::POST, path).await;
    }
    let (targets, mut written) = Written::read(&session, args).await?;
    let mut told = Told::new(args)?;
    for target in &targets {
        let source = target.source.as_deref().unwrap_or_default();
        args.failures.keep(if args.on("edit") {
            edit_and_create(&session, args, &mut told, target).await
        } else {
            let made = one(&session, args, &mut told, target, "created").await;
            made.inspect(|()| written.add(target, None)).with_context(|| format!("error when creating {source:?}"))
        });
    }
    written.warn(&session, args).await;
    Ok(())
}

/// `--edit`: creates the object as saved in the editor. As in kubectl, leaving it unchanged cancels the creation.
async fn edit_and_create(session: &Session, args: &Args, told: &mut Told<'_>, target: &Target) -> Result<()> {
    let original = target.object.as_ref().context("this command requires a manifest: pass one with -f")?;
    let source = target.source.as_deref().unwrap_or_default();
    let created = super::edit::in_editor(args, &target.name, original, async |edited: &Value| {
        let manifest = manifest::Manifest { object: edited.clone(), source: source.to_owned() };
        let edited = target::of_manifest(session, manifest).await?;
        if edited.resource.kind != target.resource.kind {
            bail!("the kind of an object cannot be changed");
        }
        post(session, args, &edited).await.map(Some)
    });
    match created.await? {
        Some(object) => told.did(&Target::of(&target.resource, object.clone()), "created", &object),
        None => Ok(()),
    }
}

/// Flags of the generators.
pub(super) const GENERATOR_FLAGS: &str = "
      --save-config        Save the configuration in an annotation, for a later apply
      --field-manager=     Name of the manager used to track field ownership
      --validate[=strict]  How the server treats unknown and duplicate fields: strict (default), warn or ignore
";

/// Creates what a generator made.
async fn made(args: &Args, object: Value) -> Result<()> {
    let session = Session::open(args).await?;
    let text = |key: &str| object.get(key).and_then(Value::as_str).unwrap_or_default().to_owned();
    let (api_version, kind) = (text("apiVersion"), text("kind"));
    let resource = session.discovery().await?.of_kind(&api_version, &kind);
    let resource = resource.with_context(|| format!("the server does not serve {kind} in {api_version}"))?.clone();
    let name = object.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default().to_owned();
    let namespace = if resource.is_namespaced { session.namespace.clone() } else { String::new() };
    let mut object = object;
    if resource.is_namespaced && session.is_namespace_given {
        object["metadata"]["namespace"] = namespace.as_str().into();
    }
    let target = Target { resource, namespace, name, object: Some(object), source: None };
    let made = one(&session, args, &mut Told::new(args)?, &target, "created").await;
    // kubectl wraps the server's error for all but these, and then says no more that it is the server's.
    let is_plain = matches!(kind.as_str(), "Namespace" | "Role" | "ClusterRole");
    made.map_err(|error| match error.downcast_ref::<ApiError>() {
        Some(api) if !is_plain && !api.is("Invalid") => anyhow!("failed to create {}: {api}", kind.to_lowercase()),
        _ => error,
    })
}

/// Creates one object and tells of it.
pub(super) async fn one(
    session: &Session,
    args: &Args,
    told: &mut Told<'_>,
    target: &Target,
    what: &str,
) -> Result<()> {
    let made = post(session, args, target).await?;
    let mut target = target.clone();
    target.name = made.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default().to_owned();
    told.did(&target, what, &made)
}

/// Creates one object, honoring --dry-run, and returns the result.
pub(super) async fn post(session: &Session, args: &Args, target: &Target) -> Result<Value> {
    let object = target.object.as_ref().context("this command requires a manifest: pass one with -f")?;
    let object = if args.on("save-config") { apply::with_memory(object) } else { object.clone() };
    match DryRun::of(args)? {
        DryRun::Client => Ok(object),
        dry => {
            let query = write_query(args, dry, "kubectl-create")?;
            send(session, &query.on(&target.resource.path(&target.namespace)), &object).await
        }
    }
}

/// Creates an object from a manifest. Like kubectl, it drops the resourceVersion that a saved object has.
pub(super) async fn send(session: &Session, uri: &str, manifest: &Value) -> Result<Value> {
    let mut object = manifest.clone();
    if let Some(metadata) = object.pointer_mut("/metadata").and_then(Value::as_object_mut) {
        metadata.remove("resourceVersion");
    }
    session.post(uri, &object).await
}

/// The query of a request that writes.
pub(super) fn write_query(args: &Args, dry: DryRun, manager: &str) -> Result<Query> {
    let validation = match args.get("validate") {
        None | Some("strict" | "true") => "Strict",
        Some("warn") => "Warn",
        Some("ignore" | "false") => "Ignore",
        Some(other) => {
            bail!("invalid - validate option {other:?}; must be one of: strict (or true), warn, ignore (or false)")
        }
    };
    let manager = args.get("field-manager").unwrap_or(manager);
    Ok(dry.query(Query::new().with("fieldManager", manager).with("fieldValidation", validation)))
}
