//! `patch` and `replace`.

use anyhow::{Context as _, anyhow, bail};
use json::{Value, json};

use super::change::{CHANGE_CAUSE, change_cause, for_each, replace};
use super::create::write_query;
use super::delete;
use crate::Resource;
use crate::error::Result;
use crate::flags::Args;
use crate::output::{self, DryRun, Told};
use crate::session::{JSON, Session};
use crate::target::Target;

pub(super) const FLAGS: &str = "
  -p, --patch=          The patch, in JSON or YAML
      --patch-file=     File that contains the patch
      --type=           Patch type: strategic (default), merge or json
      --subresource=    Patch this subresource, such as status or scale
      --field-manager=  Name of the manager used to track field ownership
      --local           Patch the objects from -f locally and send no changes
      --record          Record the command in the kubernetes.io/change-cause annotation
";

pub(super) const REPLACE_FLAGS: &str = "
      --force                 Delete and recreate the object
      --cascade[=background]  With --force, how to delete dependents: background (default), foreground or orphan
      --grace-period=         With --force, time the object gets to terminate, such as 30s
      --timeout=              With --force, how long to wait for the deletion (default: no limit)
      --wait                  Wait until the old object is gone
      --save-config           Save the configuration in an annotation, for a later apply
      --subresource=          Replace this subresource, such as status or scale
      --validate[=strict]     How the server treats unknown and duplicate fields: strict (default), warn or ignore
      --field-manager=        Name of the manager used to track field ownership
      --raw=                  PUT the file of -f to this API path
";

pub(super) async fn patch(args: &Args) -> Result<()> {
    let text = match (args.get("patch"), args.get("patch-file")) {
        (Some(_), Some(_)) => bail!("cannot specify --patch and --patch-file together"),
        (Some(text), None) => text.to_owned(),
        (None, Some(file)) => {
            util::text::read(file).with_context(|| format!("unable to read patch file {file}"))?
        }
        (None, None) => bail!("must specify --patch or --patch-file containing the contents of the patch"),
    };
    let content_type = match args.get("type").unwrap_or("strategic") {
        "strategic" => "application/strategic-merge-patch+json",
        "merge" => "application/merge-patch+json",
        "json" => "application/json-patch+json",
        other => bail!("--type must be one of [json merge strategic], not {other:?}"),
    };
    // What begins as JSON is sent as it is: the server says what is wrong with it.
    let body = match text.trim_start().starts_with(['{', '[']) {
        true => text.into_bytes(),
        false => {
            let parsed = api::yaml::parse(text.as_bytes());
            let source = args.get("patch-file").unwrap_or(&text);
            parsed.map_err(|error| anyhow!("unable to parse {source:?}: {error}"))?.value.to_string().into_bytes()
        }
    };
    if args.on("local") {
        args.reject(&["subresource"], "--local")?;
        return local(args, content_type, &body).await;
    }
    let session = Session::open(args).await?;
    let dry = DryRun::of(args)?;
    let mut told = Told::new(args)?;
    for_each(&session, args, &args.words, async |target| {
        if dry == DryRun::Client {
            let before = target.get(&session).await?;
            let object = patched(args, &target.resource, before, content_type, &body)?;
            // kubectl does not say of this one that it was a trial.
            return match told.has_form() {
                true => told.did(target, "patched", &object),
                false => output::line(format!("{} patched", target.shown())),
            };
        }
        let suffix = args.get("subresource").map(|s| format!("/{s}")).unwrap_or_default();
        let before = session.get(&format!("{}{suffix}", target.path())).await?;
        let query = write_query(args, dry, "kubectl-patch")?;
        let uri = query.on(&format!("{}{suffix}", target.path()));
        let object = session.bytes(http::Method::PATCH, &uri, JSON, Some((content_type, body.clone()))).await;
        let object = object.map_err(|error| if args.has("patch-file") { error } else { with_typed_patch(error) })?;
        let mut object: Value = json::from_slice(&object).context("the response to the patch is not JSON")?;
        // The version is no guide: a dry run keeps it, and so does the removal of the last finalizer.
        let is_same = before == object;
        if let Some(cause) = change_cause(args) {
            let record = json!({"metadata": {"annotations": {CHANGE_CAUSE: cause}}});
            let recorded = session.patch(&query.on(&target.path()), "application/merge-patch+json", &record).await?;
            if suffix.is_empty() && dry == DryRun::Server {
                // The first patch was not stored, so `recorded` lacks it.
                object["metadata"]["annotations"][CHANGE_CAUSE] =
                    recorded["metadata"]["annotations"][CHANGE_CAUSE].clone();
            } else if suffix.is_empty() {
                object = recorded;
            }
        }
        let shown = shown(target, &object);
        told.did(&shown, if is_same { "patched (no change)" } else { "patched" }, &object)
    })
    .await
}

/// Keeps a patch from the command line in the server's error, as kubectl does. The server prints a patch as a Go map,
/// and a patched object, which can hold the values of a Secret, as JSON.
fn with_typed_patch(error: anyhow::Error) -> anyhow::Error {
    let text = error.downcast_ref().map(|api| crate::error::api_text(api, &error));
    match text.filter(|text| text.starts_with("The request is invalid: patch: Invalid value: \"map[")) {
        Some(text) => crate::error::Plain(text).into(),
        None => error,
    }
}

/// What a message names: the answer itself, which is a Scale where the scale was patched.
fn shown(target: &Target, object: &Value) -> Target {
    let mut shown = target.clone();
    let text = |key: &str| object.get(key).and_then(Value::as_str).unwrap_or_default();
    if !text("kind").is_empty() && text("kind") != target.resource.kind {
        let (group, version) = text("apiVersion").split_once('/').unwrap_or(("", text("apiVersion")));
        shown.resource.group = group.to_owned();
        shown.resource.version = version.to_owned();
        shown.resource.kind = text("kind").to_owned();
    }
    shown
}

/// The object with the patch, which the server does not see.
fn patched(args: &Args, resource: &Resource, object: Value, content_type: &str, patch: &[u8]) -> Result<Value> {
    let patch: Value = json::from_slice(patch).context("unable to parse the patch")?;
    let gvk = api::Gvk::new(&resource.group, &resource.version, &resource.kind);
    let mut object = match (content_type, api::builtin::schema_of_kind(&gvk)) {
        ("application/json-patch+json", _) => {
            api::patch::json::apply(object, &patch).map_err(|status| anyhow!(status.message))
        }
        ("application/strategic-merge-patch+json", Some(schema)) => {
            api::patch::strategic::apply(object, &patch, &schema).map_err(|status| anyhow!(status.message))
        }
        _ => Ok(api::patch::merge::apply(object, &patch)),
    }?;
    if let Some(cause) = change_cause(args) {
        object = api::patch::merge::apply(object, &json!({"metadata": {"annotations": {CHANGE_CAUSE: cause}}}));
    }
    Ok(object)
}

/// Patches the objects of files, without contacting the server.
async fn local(args: &Args, content_type: &str, body: &[u8]) -> Result<()> {
    if !crate::manifest::is_given(args) {
        bail!("one or more files must be specified as -f when --local=true is set");
    }
    let session = Session::open(args).await?;
    let mut told = Told::new(args)?;
    for_each(&session, args, &[], async |target| {
        let object = target.object.clone().unwrap_or_default();
        told.did(target, "patched", &patched(args, &target.resource, object, content_type, body)?)
    })
    .await
}

pub(super) async fn replace_verb(args: &Args) -> Result<()> {
    if !crate::manifest::is_given(args) {
        bail!("must specify one of -f and -k");
    }
    let session = Session::open(args).await?;
    if let Some(path) = args.get("raw") {
        return super::raw::send(&session, args, http::Method::PUT, path).await;
    }
    // Invalid deletion flags must fail before anything is reported as deleted.
    delete::Deletion::from_flags(args)?;
    let mut told = Told::new(args)?;
    for_each(&session, args, &[], async |target| {
        let object = target.object.as_ref().context("this command requires a manifest: pass one with -f")?;
        let object = if args.on("save-config") { crate::apply::with_memory(object) } else { object.clone() };
        if args.on("force") {
            if target.get_if_exists(&session).await?.is_some() {
                output::line(delete::said(target, "deleted"))?;
            }
            let made = delete::and_create_again(&session, args, target, &object).await?;
            return told.did(target, "replaced", &made);
        }
        let replaced = replace(&session, args, target, &object).await;
        let source = target.source.as_deref().unwrap_or_default();
        let object = replaced.with_context(|| format!("error when replacing {source:?}"))?;
        told.did(target, "replaced", &object)
    })
    .await
}
