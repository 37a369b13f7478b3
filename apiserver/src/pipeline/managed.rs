//! managedFields: who set which field, kept up to date on every write.

use api::apply::{Versions, Write};
use api::{Gvk, Object, Schema};

use super::{Call, prepare};
use crate::conversion::ownership::Known;

/// Runs `f` with the write that a request is, as far as ownership is concerned; the kind is that of what it takes.
pub fn with<T>(call: &Call<'_>, gvk: &Gvk, schema: &Schema, f: impl FnOnce(&Write<'_>) -> T) -> T {
    let (api_version, manager) = (gvk.api_version(), call.field_manager());
    let custom = Known::of(call, gvk);
    let built_in = call.row.versions.as_ref().filter(|_| *gvk == call.row.gvk);
    f(&Write {
        schema,
        api_version: &api_version,
        kind: &gvk.kind,
        subresource: call.subresource,
        manager: &manager,
        status_apart: call.row.resource.subresource("status").is_some(),
        now: prepare::now(),
        versions: custom.as_ref().map(|it| it as &dyn Versions).or(built_in.map(|it| it as _)),
    })
}

/// Notes in an object that a subresource takes, and that is never stored, what the request set.
pub fn note_taken(call: &Call<'_>, taken: &mut Object, gvk: &Gvk, schema: &Schema) {
    with(call, gvk, schema, |write| write.update(None, taken));
}

/// Notes in a new or changed object who owns what; `old` is the stored one.
pub fn note(call: &Call<'_>, new: &mut Object, old: Option<&Object>) {
    with(call, &call.row.gvk, &call.row.resource.schema, |write| write.update(old, new));
}

/// As [`note`] for a new object, whose request had `body_bytes`.
pub fn note_created(call: &Call<'_>, new: &mut Object, body_bytes: usize) {
    let (gvk, schema) = (&call.row.gvk, &call.row.resource.schema);
    if gvk.group.is_empty() && gvk.kind == "Pod" && body_bytes <= super::templates::MAX_BODY_BYTES {
        return with(call, gvk, schema, |write| call.server.pod_templates.note(write, new));
    }
    note(call, new, None);
}
