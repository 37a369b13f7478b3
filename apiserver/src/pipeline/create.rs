//! CREATE.

use std::sync::Arc;

use api::{Gvr, Object, Reason, Status, object};
use bytes::Bytes;
use http::StatusCode;
use json::Value;

use super::commit::Prepared;
use super::observe::Committed;
use super::{Call, charge, decode, managed, options, prepare, unreadable};
use crate::admission::{self, Write, builtin};
use crate::allocate::claims;
use crate::cache::Cached;
use crate::conversion;
use crate::http::Response;

/// How often another name is generated when one is taken.
const NAME_ATTEMPTS: usize = 8;

/// Length of a generated name's random end, and of the longest prefix that is kept.
const SUFFIX: usize = 5;
const MAX_PREFIX: usize = 63 - SUFFIX;

/// Letters of generated names: no vowels, no look-alikes (upstream's `util/rand`).
const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";

/// Answers a create request.
pub async fn create(call: &Call<'_>, body: &Bytes) -> Result<Response, Status> {
    let mut object = decode::object(call, body)?;
    decode::settle_namespace(call, &mut object)?;
    prepare::settle_owners(call, &mut object, "");
    decode::default(call, &mut object);
    managed::note_created(call, &mut object, body.len());
    call.steps.done("decoded");
    let created = store(call, object).await?;
    Ok(call.answer(StatusCode::CREATED, &created))
}

/// Runs an object, decoded, defaulted and with its owners noted, through the pipeline and stores it, under other
/// generated names when one is taken.
pub async fn store(call: &Call<'_>, object: Object) -> Result<Arc<Cached>, Status> {
    if call.row.is_closing() {
        let why = "create not allowed while custom resource definition is terminating";
        return Err(Status::forbidden(&call.row.gvr.group, &call.row.gvr.resource, object::name(&object), why));
    }
    let options = options::of(call, "CreateOptions");
    // As upstream, mutating admission runs once, before a name is generated.
    let object = admission::mutate(call, Write::create(&options), object).await?;
    if !object::name(&object).is_empty() || object::meta_str(&object, "generateName").is_empty() {
        return attempt(call, object, &options).await;
    }
    let prefix = object::meta_str(&object, "generateName").to_owned();
    for _ in 1..NAME_ATTEMPTS {
        match attempt(call, named(object.clone(), &prefix), &options).await {
            Err(status) if status.is(Reason::AlreadyExists) => {}
            done => return done,
        }
    }
    attempt(call, named(object, &prefix), &options).await
}

/// The object with a name that begins with the prefix.
fn named(mut object: Object, prefix: &str) -> Object {
    object::metadata_mut(&mut object).insert("name", Value::from(generate(prefix)));
    object
}

/// A prefix with a random end.
pub fn generate(prefix: &str) -> String {
    let mut end = prefix.len().min(MAX_PREFIX);
    while !prefix.is_char_boundary(end) {
        end -= 1;
    }
    let mut name = String::with_capacity(end + SUFFIX);
    name.push_str(&prefix[..end]);
    let random = uuid::Uuid::new_v4();
    for byte in &random.as_bytes()[..SUFFIX] {
        name.push(char::from(ALPHABET[*byte as usize % ALPHABET.len()]));
    }
    name
}

async fn attempt(call: &Call<'_>, mut object: Object, options: &Object) -> Result<Arc<Cached>, Status> {
    let version = object::resource_version(&object).parse().unwrap_or(0);
    prepare::before_create(call, &mut object);
    let spare = claims::gives(call).then(|| object.clone());
    for _ in 0..claims::ATTEMPTS {
        if let Some(stored) = place(call, object, version, options).await? {
            if !call.params.dry_run {
                Committed::put(call, None, &stored).report(call);
            }
            return conversion::written(call, stored).await;
        }
        // The next attempt must see who was faster.
        call.server.fresh_for_write().await?;
        object = spare.clone().unwrap_or_default();
    }
    let why = format!("an address or a node port was given to others {} times", claims::ATTEMPTS);
    let mut status = Status::failure(Reason::ServerTimeout, why);
    status.details.get_or_insert_default().retry_after_seconds = 1;
    Err(status)
}

/// Gives an object what its kind gets, and stores it; `None` when another server gave that to somebody else first.
async fn place(
    call: &Call<'_>,
    mut object: Object,
    version: i64,
    options: &Object,
) -> Result<Option<Arc<Cached>>, Status> {
    if call.params.dry_run {
        // No transaction checks the name, ports and quota that a dry run finds in the caches.
        call.server.fresh_for_write().await?;
    }
    let reserved = claims::reserve(call, &mut object, None).await?;
    prepare::validate(call, &object, None)?;
    let object = admission::validate(call, Write::create(options), object).await?;
    if version != 0 && !call.params.dry_run {
        return Err(Status::unexpected("resourceVersion should not be set on objects to be created"));
    }
    let name = object::name(&object).to_owned();
    let generated = !object::meta_str(&object, "generateName").is_empty();
    let demand = charge::demand(call, &object, None);
    if call.params.dry_run {
        let prepared = Prepared::converted(call, object).await?;
        charge::check(call, demand.as_ref())?;
        let taken = call.row.cache.get(&call.row.key(call.namespace, &name)).is_some();
        let dry = || prepared.dry(call.server, call.row, version).map(Some);
        return if taken { Err(exists(call, &name, generated)) } else { dry() };
    }
    let mut along = reserved.along(call, &object, None).await?;
    let prepared = Prepared::converted(call, object).await?;
    call.steps.done("admitted");
    let stored = charge::put(call, prepared, 0, demand, &mut along).await?;
    call.steps.done("stored");
    reserved.settle(&along);
    if stored.is_none() && along.overtaken().is_empty() {
        // The error describes the object, and the client's next request may expect it in this server's cache.
        call.server.fresh_for_write().await?;
        return Err(exists(call, &name, generated));
    }
    Ok(stored)
}

/// A new object as [`store`] would write it, for who writes it along with another.
pub fn ready(call: &Call<'_>, object: Object) -> Result<Prepared, Status> {
    let options = options::of(call, "CreateOptions");
    let admitted = builtin::mutate(call, Write::create(&options), object, true);
    let mut object = admitted.map_err(|refused| refused.status)?;
    prepare::before_create(call, &mut object);
    prepare::validate(call, &object, None)?;
    let object = builtin::validate(call, Write::create(&options), object, true)?;
    Prepared::new(call.server, call.row, object)
}

/// The name is taken; what has it may be about to go.
fn exists(call: &Call<'_>, name: &str, generated: bool) -> Status {
    if !generated && let Some(object) = unreadable::find(call, name) {
        return unreadable::error(call, &object);
    }
    let Gvr { group, resource, .. } = &call.row.gvr;
    let mut status = match generated {
        true => Status::no_name_left(group, resource, name),
        false => Status::already_exists(group, resource, name),
    };
    let found = call.row.cache.get(&call.row.key(call.namespace, name));
    if found.and_then(|found| found.decode().ok()).is_some_and(|found| object::is_terminating(&found)) {
        status.message.insert_str(0, "object is being deleted: ");
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_names_fit_a_label() {
        let name = generate(&"x".repeat(80));
        assert_eq!(name.len(), 63);
        let name = generate("web-");
        assert!(name.starts_with("web-") && name.len() == 9);
        assert!(name.bytes().skip(4).all(|b| ALPHABET.contains(&b)));
    }
}
