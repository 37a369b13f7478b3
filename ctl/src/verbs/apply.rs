//! `apply`: makes the objects of files so, by a three-way patch or by server-side apply.

mod autoscaled;
mod enlarge;
pub(super) mod prune;
mod recreate;
mod server_side;

use anyhow::{Context as _, anyhow, bail};
use json::Value;

use super::change::schema_of;
use super::create::write_query;
use super::delete::Deletion;
use super::mistake_warnings::Written;
use crate::Resource;
use crate::apply::{self, LAST_APPLIED, Patch};
use crate::error::{Result, has_reason};
use crate::flags::Args;
use crate::output::{DryRun, Told};
use crate::session::Session;
use crate::target::{self, Target};

pub(super) const FLAGS: &str = "
      --server-side        Use server-side apply
      --force-conflicts    With --server-side, take ownership of conflicting fields
      --subresource=       With --server-side, apply to this subresource, such as status
      --field-manager=     Name of the manager used to track field ownership
      --overwrite          Overwrite changes made by others (default true; false is not supported)
      --validate[=strict]  How the server treats unknown and duplicate fields: strict (default), warn or ignore
      --force              Delete and recreate an object that cannot be patched
      --cascade=           With --force or --prune, how to delete dependents: background (default), foreground or orphan
      --grace-period=      With --force or --prune, time the object gets to terminate, such as 30s
      --timeout=           With --force or --prune, how long to wait for the deletion (default: no limit)
      --wait               With --prune, wait until the pruned objects are gone
      --openapi-patch      Compute patches from the server's OpenAPI schema
      --prune              Delete previously applied objects that are not in the files; requires -l or --all
      --prune-allowlist=+  With --prune, consider only this GROUP/VERSION/KIND, such as core/v1/ConfigMap
      --all                With --prune, consider all objects instead of those matching -l
";

/// How often a patch is made anew when somebody else was faster.
pub(super) const RETRIES: usize = 5;
const CLIENT_SIDE_MANAGER: &str = "kubectl-client-side-apply";

pub(super) async fn run(args: &Args) -> Result<()> {
    if !args.words.is_empty() {
        bail!("Unexpected args: [{}]\nSee 'cox apply -h' for help and examples", args.words.join(" "));
    }
    server_side::check(args)?;
    prune::check(args)?;
    let deletion = Deletion::from_flags(args)?;
    let session = Session::open(args).await?;
    let resources = if args.on("prune") { prune::resources(&session, args).await? } else { Vec::new() };
    let (targets, mut written) = Written::read(&session, args).await?;
    let mut told = Told::new(args)?;
    told.collect();
    let mut visited = prune::Visited::default();
    for target in &targets {
        if let Some(object) = args.failures.keep(one(&session, args, &mut told, target).await) {
            super::delete::warn_if_terminating(target, &object);
            visited.note(target, &object);
            if !args.is_set("subresource") {
                written.add(target, args.on("server-side").then_some(&object));
            }
        }
    }
    // The objects of a bad file would look removed, so nothing is pruned.
    let result = match args.failures.check().and_then(|()| told.print_collected()) {
        Ok(()) => prune::run(&session, args, &mut told, &resources, &visited, &deletion).await,
        failed => failed,
    };
    written.warn(&session, args).await;
    result
}

/// Applies one object and tells of it; returns it as it is now.
async fn one(session: &Session, args: &Args, told: &mut Told<'_>, target: &Target) -> Result<Value> {
    let wanted = target.object.as_ref().context("this command requires a manifest: pass one with -f")?;
    check_name(target)?;
    if let Some(preview) = enlarge::prepare(session, args, target, wanted).await? {
        told.did(target, if args.on("server-side") { "serverside-applied" } else { "configured" }, &preview)?;
        return Ok(preview);
    }
    if args.on("server-side") {
        let object = server_side::run(session, args, target, wanted).await?;
        told.did(target, "serverside-applied", &object)?;
        return Ok(object);
    }
    let dry = DryRun::of(args)?;
    let source = target.source.as_deref().unwrap_or_default();
    let wanted = apply::with_memory(wanted);
    let Some(current) = target.get_if_exists(session).await? else {
        let query = write_query(args, dry, CLIENT_SIDE_MANAGER)?;
        let wanted = apply::without_nulls(wanted);
        let made = match dry {
            DryRun::Client => wanted,
            _ => {
                let uri = query.on(&target.resource.path(&target.namespace));
                let sent = super::create::send(session, &uri, &wanted).await;
                sent.with_context(|| format!("error when creating {source:?}"))?
            }
        };
        told.did(target, "created", &made)?;
        return Ok(made);
    };
    if current.pointer("/metadata/annotations").and_then(|a| a.get(LAST_APPLIED)).is_none() && dry != DryRun::Client {
        eprintln!(
            "Warning: resource {}/{} is missing the {LAST_APPLIED} annotation which is required by kubectl apply. \
             kubectl apply should only be used on resources created declaratively by either kubectl create \
             --save-config or kubectl apply. The missing annotation will be patched automatically.",
            target.resource.plural, target.name
        );
    }
    let change = autoscaled::Change::of_patch(&target.resource, &wanted, &current, dry);
    let (object, is_changed) = patched(session, args, target, &wanted, current, dry).await?;
    if let Some(change) = change {
        change.warn(session, target).await;
    }
    told.did(target, if is_changed { "configured" } else { "unchanged" }, &object)?;
    Ok(object)
}

/// Apply finds an object by its name.
pub(super) fn check_name(target: &Target) -> Result<()> {
    let prefix = target.object.as_ref().and_then(|object| object.pointer("/metadata/generateName")?.as_str());
    if let Some(prefix) = prefix.filter(|prefix| target.name.is_empty() && !prefix.is_empty()) {
        bail!("from {prefix}: cannot use generate name with apply");
    }
    let source = target.source.as_deref().unwrap_or_default();
    target::check_name(&target.name).with_context(|| format!("{} in {source:?}", target.resource.kind))
}

/// The three-way patch of an object.
pub(super) fn patch_for(resource: &Resource, wanted: &Value, current: &Value) -> Patch {
    Patch::three_way(schema_of(resource), wanted, current)
}

/// Sends the three-way patch, again when the object changed meanwhile.
async fn patched(
    session: &Session,
    args: &Args,
    target: &Target,
    wanted: &Value,
    mut current: Value,
    dry: DryRun,
) -> Result<(Value, bool)> {
    let source = target.source.as_deref().unwrap_or_default();
    let resource = &target.resource;
    let query = write_query(args, dry, CLIENT_SIDE_MANAGER)?;
    for attempt in 0.. {
        let patch = patch_for(resource, wanted, &current);
        if patch.is_empty() {
            return Ok((current, false));
        }
        if dry == DryRun::Client {
            return Ok((patch.result(current).map_err(|status| anyhow!(status.message))?, true));
        }
        // A conflict over the version that we named ourselves is no reason to delete the object.
        let is_unpatchable = |error: &anyhow::Error| {
            has_reason(error, "Invalid") || (has_reason(error, "Conflict") && !patch.needs_version())
        };
        match session.patch(&query.on(&target.path()), patch.content_type(), &patch.body_for(&current)).await {
            Ok(object) => {
                let is_changed = object != current || dry == DryRun::Server;
                return Ok((object, is_changed));
            }
            Err(error) if has_reason(&error, "Conflict") && attempt < RETRIES => {
                current = target.get(session).await?;
            }
            Err(error) if args.on("force") && is_unpatchable(&error) => {
                return recreate::run(session, args, target, wanted, &current).await.map(|object| (object, true));
            }
            Err(error) if has_reason(&error, "RequestEntityTooLarge") => {
                return Err(error.context(format!("error when patching {source:?}")));
            }
            Err(error) => {
                let to = format!("{:?}, GroupVersionKind: {:?}", resource.full_name(), resource.api_version());
                // kubectl prints the patch here, but it has the values of a Secret or of environment variables.
                let what = format!(
                    "error when applying patch to:\nResource: {to}\nName: {:?}, Namespace: {:?}\nfor: \
                     {source:?}: error when patching {source:?}",
                    target.name, target.namespace
                );
                return Err(error.context(what));
            }
        }
    }
    unreachable!("the last attempt returns")
}
