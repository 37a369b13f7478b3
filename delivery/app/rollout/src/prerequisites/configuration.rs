//! Pure: how a hook and a new database get the entries of a ConfigMap or Secret that the running version reads too.
//!
//! In both functions, `new` is the object of the release, `old` that of the running version or null, and `live` the
//! one in the cluster.

use app::{NAME_LABEL, NAMESPACE_LABEL};
use apply::Key;
use json::{Value, json};

use crate::plan::{Object, hash};
use crate::workload::metadata;

const SUFFIX: &str = ".cox-hook";
const MAX_NAME: usize = 253;
const FIELDS: [&str; 2] = ["data", "binaryData"];

pub fn is_configuration(object: &Object) -> bool {
    object.is("", "ConfigMap") || object.is("", "Secret")
}

/// Whether it is the key of a [`copy`].
pub fn is_copy(key: &Key) -> bool {
    key.group.is_empty() && matches!(&*key.kind, "ConfigMap" | "Secret") && key.name.ends_with(SUFFIX)
}

/// The object as it will be after the apply, under another name. `None` if `live` has those entries already.
///
/// With `only_adds`, existing entries keep their values, as the hooks of a chart expect.
pub fn copy(new: &Object, old: &Value, live: &Value, only_adds: bool) -> Option<Object> {
    let (mut body, mut differs) = (json!({"apiVersion": "v1", "kind": new.key.kind}), false);
    for field in FIELDS {
        let current = live[field].as_object().cloned().unwrap_or_default();
        let mut entries = current.clone();
        entries.retain(|name, _| only_adds || old[field][name.as_str()].is_null() || has(&new.body, field, name));
        for (name, value) in new.body[field].as_object().into_iter().flatten() {
            // Somebody else may fill an empty entry.
            let is_placeholder = is_empty(value) && is_empty(&old[field][name.as_str()]);
            if !has(live, field, name) || !(only_adds || is_placeholder) {
                entries.insert(name.clone(), value.clone());
            }
        }
        differs |= entries != current;
        if !entries.is_empty() {
            body[field] = Value::Object(entries);
        }
    }
    if let Some(kind) = live["type"].as_str() {
        body["type"] = kind.into();
    }
    let name = copy_name(&new.key.name);
    let label = |name: &str| metadata(&new.body).labels().get(name).unwrap_or_default().to_owned();
    let labels = json!({NAME_LABEL: label(NAME_LABEL), NAMESPACE_LABEL: label(NAMESPACE_LABEL)});
    body["metadata"] = json!({"name": name, "labels": labels});
    let title = format!("{}{SUFFIX}", new.title);
    differs.then(|| Object { key: Key { name, ..new.key.clone() }, title, body, ..new.clone() })
}

/// A name that leaves no room for the suffix loses its end, and a hash keeps it distinct.
fn copy_name(name: &str) -> String {
    if name.len() + SUFFIX.len() <= MAX_NAME {
        return format!("{name}{SUFFIX}");
    }
    let end = format!("{}{SUFFIX}", hash(name.as_bytes(), 4));
    name.chars().take(MAX_NAME - end.len()).chain(end.chars()).collect()
}

/// A merge patch with the entries that the running version does not know. `None` if `live` has them all.
pub fn additions(new: &Object, old: &Value, live: &Value) -> Option<Value> {
    let mut patch = Value::Null;
    for field in FIELDS {
        for (name, value) in new.body[field].as_object().into_iter().flatten() {
            // An earlier run may have added it with another value.
            let is_outdated =
                !old.is_null() && !has(old, field, name) && !is_empty(value) && live[field][name.as_str()] != *value;
            if !has(live, field, name) || is_outdated {
                patch[field][name.as_str()] = value.clone();
            }
        }
    }
    (!patch.is_null()).then_some(patch)
}

fn has(object: &Value, field: &str, name: &str) -> bool {
    !object[field][name].is_null()
}

fn is_empty(value: &Value) -> bool {
    value.as_str().is_none_or(str::is_empty)
}
