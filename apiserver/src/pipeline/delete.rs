//! DELETE: preconditions, grace, finalizers, propagation (upstream's `rest.BeforeDelete` and `Store.Delete`).

use std::sync::Arc;

use api::{Object, Status, object};
use bytes::Bytes;
use extension::Effect;
use http::StatusCode;
use json::{Value, json};

use super::along::Along;
use super::attempts::{self, Attempt};
use super::commit::{self, Prepared, Removal};
use super::deletion_plan::{Step, effective_options, plan};
use super::observe::Committed;
use super::options::DeleteOptions;
use super::update::decoded;
use super::{Call, unreadable};
use crate::admission::{self, builtin};
use crate::allocate::claims;
use crate::bootstrap;
use crate::cache::Cached;
use crate::conversion;
use crate::http::{Response, response};
use crate::quirks;

/// What became of the object.
pub enum Outcome {
    /// It is gone; this was its last state.
    Deleted(Object),
    /// It stays, marked, until what holds it lets go.
    Marked(Arc<Cached>),
}

/// Answers a delete request.
pub async fn delete(call: &Call<'_>, body: &Bytes) -> Result<Response, Status> {
    let asked = DeleteOptions::read(call, body)?;
    if asked.is_unsafe() {
        unreadable::authorize_unsafe_delete(call).await?;
    }
    let (group, resource) = (&call.row.gvr.group, &call.row.gvr.resource);
    if group == "scheduling.k8s.io" && resource == "priorityclasses" && bootstrap::is_system_priority(call.name) {
        let why = "this is a system priority class and cannot be deleted";
        return Err(Status::forbidden(group, resource, call.name, why));
    }
    warn(call, &asked);
    let outcome = run(call, &asked).await?;
    Ok(match outcome {
        Outcome::Marked(object) => {
            let object = conversion::written(call, object).await?;
            let accepted = asked.orphan_dependents == Some(false);
            call.answer(if accepted { StatusCode::ACCEPTED } else { StatusCode::OK }, &object)
        }
        Outcome::Deleted(last) if quirks::returned_when_deleted(&call.row.gvr) && !asked.is_unsafe() => {
            call.answer_object(StatusCode::OK, &last)
        }
        Outcome::Deleted(last) => response::json(StatusCode::OK, call.accept, success(call, &last)),
    })
}

/// Warns of dependents that stay without having been asked to.
pub fn warn(call: &Call<'_>, asked: &DeleteOptions) {
    if asked.propagation().is_none() {
        call.warn(quirks::orphaning(&call.row.gvr).map(str::to_owned));
    }
}

/// The Status of a deletion that is done.
fn success(call: &Call<'_>, last: &Object) -> Bytes {
    let mut details = json!({"name": call.name, "kind": call.row.gvr.resource, "uid": object::uid(last)});
    if !call.row.gvr.group.is_empty() {
        details["group"] = Value::from(call.row.gvr.group.as_str());
    }
    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details});
    Bytes::from(status.to_string())
}

/// Deletes one object by the rules; anew when another write came between.
pub async fn run(call: &Call<'_>, asked: &DeleteOptions) -> Result<Outcome, Status> {
    remove(call, asked, false).await
}

/// Deletes an evicted Pod. Policies and webhooks have seen the Eviction, and are not asked about a deletion.
pub async fn evict(call: &Call<'_>, asked: &DeleteOptions) -> Result<Outcome, Status> {
    remove(call, asked, true).await
}

async fn remove(call: &Call<'_>, asked: &DeleteOptions, is_eviction: bool) -> Result<Outcome, Status> {
    match attempts::run(call, call.row, call.name, |cached| attempt(call, asked, is_eviction, cached)).await? {
        Progress::Done(outcome) => Ok(outcome),
        Progress::Due(last) => Box::pin(finish(call, last)).await.map(Outcome::Deleted),
    }
}

/// How far an attempt got.
enum Progress {
    Done(Outcome),
    /// The object is marked like this, and must still be removed.
    Due(Object),
}

async fn attempt(
    call: &Call<'_>,
    asked: &DeleteOptions,
    is_eviction: bool,
    cached: Option<Arc<Cached>>,
) -> Result<Attempt<Progress>, Status> {
    let Some(cached) = cached else {
        let Some(object) = unreadable::find(call, call.name) else { return Err(call.not_found()) };
        let last = unreadable::delete(call, asked, &object).await;
        return Ok(Attempt::Sent(last.map(|last| last.map(|last| Progress::Done(Outcome::Deleted(last))))));
    };
    if asked.is_unsafe() {
        let why = "unsafe deletion is not allowed because the object is decodable from storage";
        return Err(Status::conflict(&call.row.gvr.group, &call.row.gvr.resource, call.name, why));
    }
    let old = decoded(call, &*conversion::entry(call, cached.clone()).await?)?;
    if call.row.resource.hooks.withhold.is_some() {
        check_before_marking(call, asked, &old, &cached)?;
    }
    check_preconditions(call, asked, &old, &cached)?;
    let (new, step) = plan(call, asked, &old)?;
    // Each attempt is admitted: the write that came between may be one that protects the object. A pending deletion is
    // not sent to webhooks again, which may be terminating with the object.
    if is_eviction || step == Step::Pending {
        builtin::delete(call, &old)?;
    } else if call.verb == "deletecollection" {
        admission::delete(call, asked, &old).await?;
    } else {
        admission::delete(call, &effective_options(&call.row.resource, asked, &old, &new), &old).await?;
    }
    let (server, row, dry_run) = (call.server, call.row, call.params.dry_run || asked.is_dry_run());
    let unwritten = |outcome| Ok(Attempt::Unwritten(Progress::Done(outcome)));
    let written = match step {
        Step::Pending | Step::Nothing => return unwritten(Outcome::Marked(cached)),
        Step::Mark if dry_run => {
            let prepared = Prepared::converted(call, new).await?;
            return unwritten(Outcome::Marked(prepared.dry(server, row, cached.revision)?));
        }
        _ if dry_run => return unwritten(Outcome::Deleted(new)),
        Step::Mark => {
            let prepared = Prepared::converted(call, new.clone()).await?;
            commit::put(server, row, prepared, cached.revision).await.map(|marked| marked.map(Removal::Marked))
        }
        Step::MarkAndRemove => {
            commit::put_and_delete(call, Prepared::converted(call, new.clone()).await?, cached.revision).await
        }
        Step::Remove => {
            let along = claims::released(call, &old).await;
            let gone = commit::delete(server, row, call.namespace, call.name, cached.revision, &along).await;
            gone.map(|gone| gone.map(Removal::Removed))
        }
    };
    let subresource = if is_eviction { "eviction" } else { "" };
    let report = |written| match written {
        Removal::Marked(marked) => {
            if !object::is_terminating(&old) {
                let write = Committed::put(call, Some(&cached), &marked);
                Committed { effect: Effect::Terminating, subresource, ..write }.report(call);
            }
            Some(match step {
                Step::Mark => Progress::Done(Outcome::Marked(marked)),
                _ => Progress::Due(at_revision(new, marked.revision)),
            })
        }
        Removal::Removed(revision) => {
            let effect = if object::is_terminating(&old) { Effect::Finalized } else { Effect::Deleted };
            Committed { subresource, ..Committed::removal(call, effect, Some(&cached), revision) }.report(call);
            Some(Progress::Done(Outcome::Deleted(at_revision(new, revision))))
        }
        Removal::ForAnother(revision) => {
            Committed::removal(call, Effect::Finalized, Some(&cached), revision).report(call);
            None
        }
    };
    Ok(Attempt::Sent(written.map(|written| written.and_then(report))))
}

/// Removes the object that this request has marked, whatever was written to it since. A successor of the same name
/// stays. Returns its last state.
async fn finish(call: &Call<'_>, last: Object) -> Result<Object, Status> {
    let marked = &last;
    let removed = attempts::run(call, call.row, call.name, |cached| async move {
        let Some(cached) = cached else { return Ok(Attempt::Unwritten(None)) };
        if object::uid(&decoded(call, &cached)?) != object::uid(marked) {
            return Ok(Attempt::Unwritten(None));
        }
        let along = Along::default();
        let gone = commit::delete(call.server, call.row, call.namespace, call.name, cached.revision, &along).await;
        if let Ok(Some(revision)) = gone {
            Committed::removal(call, Effect::Finalized, Some(&cached), revision).report(call);
        }
        Ok(Attempt::Sent(gone.map(|gone| gone.map(Some))))
    });
    Ok(match removed.await? {
        Some(revision) => at_revision(last, revision),
        None => last,
    })
}

fn at_revision(mut object: Object, revision: i64) -> Object {
    object::metadata_mut(&mut object).insert("resourceVersion", Value::from(revision.to_string()));
    object
}

/// Fails with a conflict if the object does not have the UID and resource version that the request requires.
pub fn check_preconditions(
    call: &Call<'_>,
    asked: &DeleteOptions,
    old: &Object,
    cached: &Cached,
) -> Result<(), Status> {
    let Some(preconditions) = &asked.preconditions else { return Ok(()) };
    // Upstream names the stored kind here where it names the resource elsewhere.
    let stored = &call.row.storage;
    let conflict = |why: String| Status::conflict(&stored.group, &stored.kind, call.name, &why);
    if let Some(uid) = &preconditions.uid
        && *uid != object::uid(old)
    {
        let stored = object::uid(old);
        return Err(conflict(format!(
            "the UID in the precondition ({uid}) does not match the UID in record ({stored}). \
             The object might have been deleted and then recreated"
        )));
    }
    if let Some(version) = &preconditions.resource_version
        && *version != cached.revision.to_string()
    {
        return Err(conflict(format!(
            "the ResourceVersion in the precondition ({version}) does not match the ResourceVersion in record ({}). \
             The object might have been modified",
            cached.revision
        )));
    }
    Ok(())
}

/// The same for what is first marked and goes later, which upstream says in other words.
fn check_before_marking(call: &Call<'_>, asked: &DeleteOptions, old: &Object, cached: &Cached) -> Result<(), Status> {
    let Some(preconditions) = &asked.preconditions else { return Ok(()) };
    let stored = [("UID", object::uid(old).to_owned()), ("ResourceVersion", cached.revision.to_string())];
    for ((what, stored), asked) in stored.iter().zip([&preconditions.uid, &preconditions.resource_version]) {
        if let Some(asked) = asked.as_ref().filter(|asked| *asked != stored) {
            let why = format!("Precondition failed: {what} in precondition: {asked}, {what} in object meta: {stored}");
            return Err(Status::conflict(&call.row.gvr.group, &call.row.gvr.resource, call.name, &why));
        }
    }
    Ok(())
}
