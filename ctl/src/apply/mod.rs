//! What `apply` sends: the difference between what was applied last, what is wanted now, and what the server has.

mod derived;
pub(crate) mod merge;
mod patch;
mod repeated;
mod strategic;

use json::Value;

pub(crate) use patch::Patch;

/// The annotation that remembers what was applied last.
pub(crate) const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// An object as the annotation holds it: without the annotation itself, ended by a line end.
pub(crate) fn remembered(object: &Value) -> String {
    let mut object = object.clone();
    forget(&mut object);
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        api::object::child_mut(metadata, "annotations");
    }
    api::apply::last_applied_text(&object)
}

/// The object without its null fields. A patch takes null as a deletion, so creating must not store them either.
pub(crate) fn without_nulls(value: Value) -> Value {
    match value {
        Value::Array(items) => Value::Array(items.into_iter().map(without_nulls).collect()),
        Value::Object(map) => {
            let fields = map.into_iter().filter(|(_, value)| !value.is_null());
            Value::Object(fields.map(|(key, value)| (key, without_nulls(value))).collect())
        }
        other => other,
    }
}

/// Takes the annotation out.
pub(crate) fn forget(object: &mut Value) {
    if let Some(annotations) = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
        annotations.remove(LAST_APPLIED);
    }
}

/// The object with the annotation of itself.
pub(crate) fn with_memory(object: &Value) -> Value {
    let mut object = object.clone();
    // kubectl reads an annotation without a value as an empty one.
    let annotations = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut);
    for value in annotations.into_iter().flat_map(json::Map::values_mut).filter(|value| value.is_null()) {
        *value = "".into();
    }
    let text = remembered(&object);
    if let Some(map) = object.as_object_mut() {
        let annotations = api::object::child_mut(api::object::metadata_mut(map), "annotations");
        annotations.insert(LAST_APPLIED.to_owned(), text.into());
    }
    object
}

/// What the server's object remembers of the last apply.
pub(crate) fn last_applied(object: &Value) -> Option<Value> {
    let annotations = object.pointer("/metadata/annotations")?;
    json::from_str(annotations.get(LAST_APPLIED)?.as_str()?).ok()
}
