//! UPDATE: replaces an object, or the part of it that a subresource stands for.

use std::sync::Arc;

use api::{FieldError, Gvk, Object, Path, Reason, Status, object, validate};
use bytes::Bytes;
use extension::Effect;
use http::StatusCode;
use json::Value;

use super::attempts::{self, Attempt};
use super::commit::{self, Prepared};
use super::deletion_plan::has_finalizers;
use super::observe::Committed;
use super::{Call, charge, decode, managed, options, prepare};
use crate::admission::{self, Write};
use crate::allocate::claims;
use crate::cache::Cached;
use crate::conversion;
use crate::convert;
use crate::http::Response;
use crate::quirks;
use crate::server::revocations;

/// How often a request starts again because its object was created, replaced or deleted in the meantime.
pub const ATTEMPTS: usize = 12;

/// Answers an update request.
pub async fn update(call: &Call<'_>, body: &Bytes) -> Result<Response, Status> {
    let mut object = decode::object(call, body)?;
    decode::settle_namespace(call, &mut object)?;
    check_name(call, &object)?;
    prepare::settle_owners(call, &mut object, "");
    decode::default(call, &mut object);
    call.steps.done("decoded");
    let creates = call.subresource.is_empty() && quirks::creates_on_update(&call.row.gvr);
    let retries = if creates { ATTEMPTS - 1 } else { 0 };
    for _ in 0..retries {
        match put(call, &object, creates).await {
            // Another client created or deleted the object first.
            Err(status) if status.is(Reason::AlreadyExists) => {}
            Err(status) if is_gone(call, &status) => {}
            done => return done,
        }
    }
    put(call, &object, creates).await
}

/// Whether an error says that the request's own object does not exist. Admission can return other NotFound errors.
pub fn is_gone(call: &Call<'_>, status: &Status) -> bool {
    status.is(Reason::NotFound) && *status == call.not_found()
}

/// Replaces the stored object. If there is none and the kind `creates` on update, creates it.
async fn put(call: &Call<'_>, object: &Object, creates: bool) -> Result<Response, Status> {
    let asked = object::resource_version(object).to_owned();
    if !asked.is_empty() && asked.parse::<u64>().is_err() {
        return Err(Status::unexpected(format!("strconv.ParseUint: parsing {asked:?}: invalid syntax")));
    }
    if creates && current(call).await?.is_none() {
        return create(call, object.clone()).await;
    }
    let change = |old: &Object| {
        let mut new = object.clone();
        managed::note(call, &mut new, Some(old));
        Ok(new)
    };
    let stored = apply_change(call, &asked, &change, "UpdateOptions").await?;
    Ok(call.answer(StatusCode::OK, &stored))
}

async fn create(call: &Call<'_>, mut object: Object) -> Result<Response, Status> {
    check_uid(call, &object, &Object::new())?;
    // Unlike a create, an update may name a version of an object that does not exist.
    object::metadata_mut(&mut object).remove("resourceVersion");
    call.may_create().await?;
    managed::note(call, &mut object, None);
    let created = super::create::store(call, object).await?;
    Ok(call.answer(StatusCode::CREATED, &created))
}

/// The name in the body must be the path's.
pub fn check_name(call: &Call<'_>, object: &Object) -> Result<(), Status> {
    let name = object::name(object);
    if name.is_empty() {
        return Err(Status::bad_request(format!(
            "the name of the object ({} based on URL) was undeterminable: name must be provided",
            call.name
        )));
    }
    if name != call.name {
        return Err(Status::bad_request(format!(
            "the name of the object ({name}) does not match the name on the URL ({})",
            call.name
        )));
    }
    Ok(())
}

/// The cached object; the caches are brought up to date when it is not there.
pub async fn current(call: &Call<'_>) -> Result<Option<Arc<Cached>>, Status> {
    let key = call.row.key(call.namespace, call.name);
    if let Some(found) = call.row.cache.get(&key) {
        return Ok(Some(found));
    }
    call.server.fresh_for_write().await?;
    Ok(call.row.cache.get(&key))
}

/// A cached object in the row's form, decoded.
pub fn decoded(call: &Call<'_>, cached: &Cached) -> Result<Object, Status> {
    debug_assert!(!conversion::is_needed(call.row, cached), "the entry must pass through conversion::entry first");
    let object = cached.decode().map_err(Status::internal)?;
    let mut object = if call.row.is_storage() { object } else { convert::object_from_storage(call.row, object) };
    if let Some(backfill) = call.row.resource.hooks.backfill {
        backfill(&mut object);
    }
    Ok(object)
}

/// Makes the new object from the stored one.
pub type Change<'c> = dyn Fn(&Object) -> Result<Object, Status> + Send + Sync + 'c;

/// Reads, changes, admits, validates and commits. It retries after a competing write, unless a version is named.
///
/// `asked` is the resource version that the caller names; a change that names another than the stored one is a 409.
pub async fn apply_change(
    call: &Call<'_>,
    asked: &str,
    change: &Change<'_>,
    kind: &str,
) -> Result<Arc<Cached>, Status> {
    let options = options::of(call, kind);
    let options = &options;
    let stored = attempts::run(call, call.row, call.name, |cached| async move {
        let cached = cached.ok_or_else(|| call.not_found())?;
        if !matches!(asked, "" | "0") && asked != cached.revision.to_string() {
            return Err(modified(call));
        }
        let old = decoded(call, &*conversion::entry(call, cached.clone()).await?)?;
        let new = conversion::ownership::run(call, || change(&old)).await?;
        attempt(call, &cached, &old, new, options).await
    });
    conversion::written(call, stored.await?).await
}

fn modified(call: &Call<'_>) -> Status {
    Status::modified(&call.row.gvr.group, &call.row.gvr.resource, call.name)
}

/// Admits, validates and commits `new` in the place of `cached`.
async fn attempt(
    call: &Call<'_>,
    cached: &Arc<Cached>,
    old: &Object,
    mut new: Object,
    options: &Object,
) -> Result<Attempt<Arc<Cached>>, Status> {
    if call.verb == "update" {
        check_uid(call, &new, old)?;
    }
    match object::resource_version(&new) {
        "" | "0" => check_version_named(call)?,
        named if named != cached.revision.to_string() => return Err(modified(call)),
        _ => {}
    }
    object::metadata_mut(&mut new).insert("resourceVersion", Value::from(cached.revision.to_string()));
    // Upstream's storage takes it out, which a dry run does not reach.
    if !call.params.dry_run {
        object::metadata_mut(&mut new).remove("selfLink");
    }
    // Rendered charts often give cluster-scoped objects a namespace. A create drops it too.
    if !call.row.resource.namespaced {
        object::metadata_mut(&mut new).remove("namespace");
    }
    validate::meta::before_update(&mut new, old);
    let mut new = admission::mutate(call, Write::update(old, options), new).await?;
    prepare::prepare(call, &mut new, Some(old));
    let reserved = claims::reserve(call, &mut new, Some(old)).await?;
    super::timestamps::keep_if_unchanged(&mut new, old);
    prepare::validate(call, &new, Some(old))?;
    let new = admission::validate(call, Write::update(old, options), new).await?;
    let gone = goes_with_update(call, &new, old);
    if !gone && new == *old && !cached.is_stale && convert::is_current(call.row, cached) {
        return Ok(Attempt::Unwritten(cached.clone()));
    }
    let demand = charge::demand(call, &new, Some(old));
    if call.params.dry_run {
        let prepared = Prepared::converted(call, new).await?;
        charge::check(call, demand.as_ref())?;
        return prepared.dry(call.server, call.row, cached.revision).map(Attempt::Unwritten);
    }
    let new = if revocations::may_issue(call) { Box::pin(revocations::issue(call, old, new)).await? } else { new };
    if gone {
        let prepared = Prepared::converted(call, new).await?;
        let along = claims::released(call, old).await;
        let deleted = commit::delete(call.server, call.row, call.namespace, call.name, cached.revision, &along).await;
        let last = |revision| {
            Committed::removal(call, Effect::Finalized, Some(cached), revision).report(call);
            // With the last stored version, a watch that starts from the response still sees the deletion.
            prepared.dry(call.server, call.row, cached.revision)
        };
        return Ok(Attempt::Sent(deleted.and_then(|deleted| deleted.map(last).transpose())));
    }
    let mut along = reserved.along(call, &new, Some(old)).await?;
    let prepared = Prepared::converted(call, new).await?;
    call.steps.done("admitted");
    let stored = charge::put(call, prepared, cached.revision, demand, &mut along).await;
    call.steps.done("stored");
    if let Ok(stored) = &stored {
        reserved.settle(&along);
        stored.iter().for_each(|stored| Committed::put(call, Some(cached), stored).report(call));
    }
    Ok(Attempt::Sent(stored))
}

/// Some resources are not replaced by who has not seen what is there.
fn check_version_named(call: &Call<'_>) -> Result<(), Status> {
    let gvr = &call.row.gvr;
    let replaces = call.verb == "update" && matches!(call.subresource, "" | "status");
    if !replaces || !quirks::replaced_by_version(call.row) {
        return Ok(());
    }
    let path = Path::new("metadata").child("resourceVersion");
    let error = FieldError::invalid(&path, 0, "must be specified for an update");
    // Upstream puts the resource where the kind belongs.
    Err(Status::invalid(&Gvk::new(&gvr.group, &gvr.version, &gvr.resource), call.name, &[error]))
}

fn check_uid(call: &Call<'_>, new: &Object, old: &Object) -> Result<(), Status> {
    let (given, stored) = (object::uid(new), object::uid(old));
    if given.is_empty() || given == stored {
        return Ok(());
    }
    let (prefix, key) = (&call.row.storage.storage_prefix, call.row.key(call.namespace, call.name));
    let root = if call.params.dry_run { "" } else { "/registry" };
    let why = format!(
        "StorageError: invalid object, Code: 4, Key: {root}/{prefix}/{key}, ResourceVersion: 0, \
         AdditionalErrorMsg: Precondition failed: UID in precondition: {given}, UID in object meta: {stored}"
    );
    Err(Status::conflict(&call.row.gvr.group, &call.row.gvr.resource, call.name, &why))
}

/// Whether a terminating object goes with this update: its last finalizer was removed and nobody waits for its grace.
pub fn goes_with_update(call: &Call<'_>, new: &Object, old: &Object) -> bool {
    if !object::is_terminating(old) || has_finalizers(&call.row.resource, new) {
        return false;
    }
    let grace = object::metadata(new).and_then(|m| m.get("deletionGracePeriodSeconds")).and_then(Value::as_i64);
    grace.unwrap_or(0) == 0
}
