//! PATCH: JSON patch, merge patch and strategic merge patch; server-side apply is in `super::apply`.

use api::codec::{self, FieldValidation};
use api::{Gvk, Object, Schema, Status, object};
use bytes::Bytes;
use http::StatusCode;
use json::Value;

use super::{Call, decode, managed, update};
use crate::http::Response;
use crate::http::negotiate;

const JSON: &str = "application/json-patch+json";
const MERGE: &str = "application/merge-patch+json";
const STRATEGIC: &str = "application/strategic-merge-patch+json";
const APPLY: &str = "application/apply-patch+yaml";

/// Whether a body of this type is a configuration to apply.
pub fn is_apply(content_type: &str) -> bool {
    matches!(content_type, APPLY | api::cbor::APPLY_TYPE)
}

/// Whether the request is to apply a configuration.
pub fn is_applied(call: &Call<'_>) -> bool {
    let content_type = negotiate::content_type(call.headers);
    content_type == APPLY || (content_type == api::cbor::APPLY_TYPE && call.server.settings.cbor)
}

/// A patch, parsed.
pub struct Patch {
    change: Change,
    /// What strict validation has against the patch itself.
    problems: Vec<String>,
}

enum Change {
    Json(Value),
    Merge(Value),
    Strategic(Value),
}

impl Patch {
    /// Reads a body by its media type; 415 for others.
    pub fn parse(content_type: &str, body: &Bytes) -> Result<Self, Status> {
        let (change, problems) = match content_type {
            JSON => {
                let (value, problems) = api::patch::parse_operations(body)?;
                (Change::Json(value), problems)
            }
            MERGE => {
                let (value, problems) = api::patch::parse_object(body, "error decoding patch: ")?;
                (Change::Merge(value), problems)
            }
            STRATEGIC => {
                let (value, problems) = api::patch::parse_object(body, "")?;
                (Change::Strategic(value), problems)
            }
            _ => return Err(negotiate::not_taken()),
        };
        Ok(Self { change, problems })
    }

    /// The resource version that the patch names: then it is for that version only.
    pub fn named_version(&self) -> String {
        match &self.change {
            Change::Merge(value) | Change::Strategic(value) => {
                value.pointer("/metadata/resourceVersion").and_then(Value::as_str).unwrap_or("").to_owned()
            }
            Change::Json(_) => String::new(),
        }
    }
}

/// Answers a patch request.
pub async fn patch(call: &Call<'_>, body: &Bytes) -> Result<Response, Status> {
    if is_applied(call) {
        return super::apply::apply(call, body).await;
    }
    let content_type = negotiate::content_type(call.headers);
    // A CRD states no merge keys.
    if content_type == STRATEGIC && call.row.resource.custom.is_some() {
        return Err(negotiate::unsupported_but(&[JSON, MERGE, APPLY].join(", ")));
    }
    let patch = Patch::parse(content_type, body)?;
    let asked = patch.named_version();
    let mode = decode::field_validation(call)?;
    let change = |old: &Object| patched(call, &patch, old, mode);
    let stored = update::apply_change(call, &asked, &change, "PatchOptions").await?;
    Ok(call.answer(StatusCode::OK, &stored))
}

/// An object with a patch applied, decoded anew as its kind; texts for warnings. 422 when the patch made something
/// else.
pub fn apply(
    patch: &Patch,
    old: &Object,
    gvk: &Gvk,
    schema: &Schema,
    mode: FieldValidation,
) -> Result<(Object, Vec<String>), Status> {
    let after = changed(&patch.change, old, schema)?;
    let problems = if mode == FieldValidation::Ignore { Vec::new() } else { patch.problems.clone() };
    codec::decode_patched(after, problems, gvk, schema, mode).map_err(|why| match &patch.change {
        Change::Strategic(patch) => api::patch::refused(api::patch::go_text(patch), &why.of_converter()),
        change => match changed(change, old, schema) {
            Ok(after) => api::patch::refused(after.to_string(), &why.of_decoder()),
            Err(status) => status,
        },
    })
}

/// As [`apply`], but it decodes only the top-level fields that the patch names, which is most of a patch's cost. The
/// result lacks `managedFields` unless the patch names them, which an update takes to mean the stored ones.
///
/// `None` if the patch can affect other fields or fails, since errors quote the whole object.
fn apply_to_touched(
    patch: &Patch,
    old: &Object,
    gvk: &Gvk,
    schema: &Schema,
    mode: FieldValidation,
) -> Option<(Object, Vec<String>)> {
    let (Change::Merge(Value::Object(fields)) | Change::Strategic(Value::Object(fields))) = &patch.change else {
        return None;
    };
    let is_special = |key: &json::Key| key.starts_with('$') || matches!(key.as_str(), "apiVersion" | "kind");
    let metadata_patch = fields.get("metadata").map(Value::as_object);
    let is_plain = metadata_patch.is_none_or(|metadata| {
        metadata.is_some_and(|metadata| !metadata.keys().any(|key| key.starts_with('$') || key == "managedFields"))
    });
    if schema.custom || !is_plain || fields.keys().any(is_special) {
        return None;
    }
    let copy = |(key, value): (&json::Key, &Value)| match value {
        Value::Object(metadata) if key == "metadata" => {
            let kept = metadata.iter().filter(|(key, _)| *key != "managedFields");
            (key.clone(), Value::Object(kept.map(|(key, value)| (key.clone(), value.clone())).collect()))
        }
        _ => (key.clone(), value.clone()),
    };
    let touched: Object = old.iter().filter(|(key, _)| fields.contains_key(key)).map(copy).collect();
    let (mut new, warnings) = apply(patch, &touched, gvk, schema, mode).ok()?;
    for (key, value) in old.iter().filter(|(key, _)| !fields.contains_key(key)).map(copy) {
        new.insert(key, value);
    }
    Some((new, warnings))
}

/// What a patch makes of an object.
fn changed(change: &Change, old: &Object, schema: &Schema) -> Result<Value, Status> {
    let document = Value::Object(old.clone());
    match change {
        Change::Json(patch) => api::patch::json::apply(document, patch),
        Change::Merge(patch) => Ok(api::patch::merge::apply(document, patch)),
        Change::Strategic(patch) => {
            let mut after = api::patch::strategic::apply(document, patch, schema)?;
            // Nobody looks at what the patch says that the object is.
            for key in ["apiVersion", "kind"].into_iter().filter(|key| patch.get(key).is_some()) {
                after[key] = old.get(key).cloned().unwrap_or_default();
            }
            Ok(after)
        }
    }
}

/// The stored object with the patch applied.
fn patched(call: &Call<'_>, patch: &Patch, old: &Object, mode: FieldValidation) -> Result<Object, Status> {
    let (gvk, schema) = (&call.row.gvk, &call.row.resource.schema);
    let (mut new, warnings) = match apply_to_touched(patch, old, gvk, schema, mode) {
        Some(applied) => applied,
        None => apply(patch, old, gvk, schema, mode)?,
    };
    call.warn(warnings);
    decode::settle_namespace(call, &mut new)?;
    let name = object::name(&new);
    if name != call.name {
        return Err(Status::bad_request(format!(
            "the name of the object ({name}) does not match the name on the URL ({})",
            call.name
        )));
    }
    decode::default(call, &mut new);
    managed::note(call, &mut new, Some(old));
    Ok(new)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn decoding_only_the_touched_fields_gives_the_same_object() {
        let (gvk, mode) = (Gvk::new("", "v1", "Pod"), FieldValidation::Warn);
        let schema = api::builtin::schema_of_kind(&gvk).unwrap();
        let pod = br#"{"metadata": {"name": "p", "labels": {"a": "1"}, "managedFields": [{"manager": "m"}]},
            "spec": {"containers": [{"name": "c", "image": "i"}]}, "status": {"phase": "Pending"}}"#;
        let old = codec::decode(pod, &gvk, &schema, mode).unwrap().object;
        let cases = [
            (r#"{}"#, true),
            (r#"{"metadata": {"labels": {"a": null, "b": "2"}, "unknown": 1}}"#, true),
            (r#"{"spec": {"containers": [{"name": "d", "image": "j"}]}, "status": null, "unknown": 1}"#, true),
            (r#"{"metadata": {"managedFields": [{}]}}"#, false),
            (r#"{"metadata": {"$patch": "replace", "name": "p"}}"#, false),
            (r#"{"metadata": null}"#, false),
            (r#"{"$retainKeys": ["spec"]}"#, false),
            (r#"{"kind": "Node"}"#, false),
            (r#"{"spec": {"containers": 1}}"#, false),
        ];
        let cases = [MERGE, STRATEGIC].into_iter().flat_map(|content_type| cases.map(|case| (content_type, case)));
        for (content_type, (text, is_partial)) in cases {
            let patch = Patch::parse(content_type, &Bytes::from_static(text.as_bytes())).unwrap();
            let expected = apply(&patch, &old, &gvk, &schema, mode).ok().filter(|_| is_partial).map(|mut whole| {
                object::metadata_mut(&mut whole.0).remove("managedFields");
                whole
            });
            assert_eq!(expected.is_some(), is_partial, "{content_type} {text}");
            assert_eq!(apply_to_touched(&patch, &old, &gvk, &schema, mode), expected, "{content_type} {text}");
        }
    }
}
