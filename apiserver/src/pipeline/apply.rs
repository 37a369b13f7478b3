//! Server-side apply: a configuration is merged into the stored object, or becomes it.

use api::codec::{self, FieldValidation};
use api::yaml::Document;
use api::{Gvk, Object, Reason, Schema, Status, object};
use bytes::Bytes;
use http::StatusCode;
use json::Value;

use super::{Call, create, decode, managed, update};
use crate::http::{Response, negotiate};

/// Answers an apply patch.
pub async fn apply(call: &Call<'_>, body: &Bytes) -> Result<Response, Status> {
    let stated = parse(call, body)?;
    let is_named = !object::name(&stated).is_empty();
    let config = for_path(call, stated)?;
    for _ in 1..update::ATTEMPTS {
        match attempt(call, &config, is_named).await {
            // Another client created the object first, so the next attempt updates it.
            Err(status) if status.is(Reason::AlreadyExists) => {}
            done => return done,
        }
    }
    attempt(call, &config, is_named).await
}

/// Updates the object, or creates it if there is none. Only then must the request body have named it.
async fn attempt(call: &Call<'_>, config: &Object, is_named: bool) -> Result<Response, Status> {
    let change = |old: &Object| merged(call, Some(old), config);
    if update::current(call).await?.is_some() {
        match update::apply_change(call, "", &change, "PatchOptions").await {
            // It went between; then it is created.
            Err(status) if update::is_gone(call, &status) && call.subresource.is_empty() => {}
            done => return done.map(|stored| call.answer(StatusCode::OK, &stored)),
        }
    }
    if !call.subresource.is_empty() {
        return Err(call.not_found());
    }
    let mut new = merged(call, None, config)?;
    let uid = object::uid(config);
    if !uid.is_empty() {
        let why = format!("uid mismatch: the provided object specified uid {uid}, and no existing object was found");
        return Err(Status::conflict(&call.row.gvr.group, &call.row.gvr.resource, call.name, &why));
    }
    if !is_named {
        update::check_name(call, &Object::new())?;
    }
    call.may_create().await?;
    // Unlike a create, an apply may name a version of what is not there.
    object::metadata_mut(&mut new).remove("resourceVersion");
    let created = create::store(call, new).await?;
    Ok(call.answer(StatusCode::CREATED, &created))
}

/// The configuration, which must be for the path's object.
pub fn read(call: &Call<'_>, body: &Bytes) -> Result<Object, Status> {
    for_path(call, parse(call, body)?)
}

fn parse(call: &Call<'_>, body: &Bytes) -> Result<Object, Status> {
    let bad = |why: &str| Status::bad_request(format!("error decoding YAML: {why}"));
    let document = if negotiate::content_type(call.headers) == api::cbor::APPLY_TYPE {
        let value = api::cbor::decode(body).map_err(|error| bad(&error.to_string()))?;
        Document { value, duplicates: Vec::new() }
    } else {
        api::yaml::parse(body).map_err(|e| bad(&format!("error converting YAML to JSON: {e}")))?
    };
    let config = match document.value {
        Value::Object(config) => config,
        Value::Null => return Err(Status::bad_request("invalid object type: /, Kind=")),
        other => {
            let what = api::patch::kind_of(&other);
            return Err(bad(&format!(
                "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {what} into Go value of type \
                 map[string]interface {{}}"
            )));
        }
    };
    if !document.duplicates.is_empty() {
        match decode::field_validation(call)? {
            FieldValidation::Strict => {
                return Err(Status::bad_request(format!(
                    "error strict decoding YAML: error converting YAML to JSON: yaml: unmarshal errors:\n  {}",
                    document.duplicates.join("\n  ")
                )));
            }
            FieldValidation::Warn => call.warn(document.duplicates),
            FieldValidation::Ignore => {}
        }
    }
    Ok(config)
}

/// Gives the configuration the path's name if it has none, and checks its name and namespace.
fn for_path(call: &Call<'_>, mut config: Object) -> Result<Object, Status> {
    if object::name(&config).is_empty() {
        object::metadata_mut(&mut config).insert("name", call.name.into());
    }
    update::check_name(call, &config)?;
    decode::settle_namespace(call, &mut config.clone())?;
    Ok(config)
}

/// An object with the configuration merged into it, decoded, with its owners.
pub fn merge(
    call: &Call<'_>,
    gvk: &Gvk,
    schema: &Schema,
    old: Option<&Object>,
    config: &Object,
) -> Result<Object, Status> {
    let force = call.params.force == Some(true);
    let merged = managed::with(call, gvk, schema, |write| write.apply(old, config, force))?;
    let decoded = codec::decode_applied(Value::Object(merged), gvk, schema, decode::field_validation(call)?)?;
    call.warn(decoded.warnings);
    Ok(decoded.object)
}

/// The stored object with the configuration merged into it, defaulted.
fn merged(call: &Call<'_>, old: Option<&Object>, config: &Object) -> Result<Object, Status> {
    let mut new = merge(call, &call.row.gvk, &call.row.resource.schema, old, config)?;
    decode::settle_namespace(call, &mut new)?;
    decode::default(call, &mut new);
    Ok(new)
}
