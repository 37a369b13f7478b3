//! Three-way merges of lists in which a merge key repeats.
//!
//! A strategic merge patch identifies a list item by one field. That fails for port 53 over both TCP and UDP, or for a
//! variable that is set twice: the server merges such items into one, deletes them together or reorders them. So the
//! merge runs here, on copies whose keys were made unique.

use api::Schema;
use api::schema::ListType;
use json::{Value, json};

use super::strategic;

/// Whether two items of some list in `value` have the same merge key.
pub(super) fn has_any(value: &Value, schema: &Schema) -> bool {
    match value {
        Value::Object(map) => map.iter().any(|(name, value)| schema.field(name).is_some_and(|it| has_any(value, it))),
        Value::Array(items) => {
            let mut keys = items.iter().filter_map(|item| item.get(merge_key(schema)?));
            let mut seen = std::collections::HashSet::new();
            keys.any(|key| !seen.insert(key))
                || schema.items.as_ref().is_some_and(|schema| items.iter().any(|item| has_any(item, schema)))
        }
        _ => false,
    }
}

/// `current` with what `modified` states, and without what only `original` stated. `None` if the objects are malformed.
pub(super) fn merge(original: Option<&Value>, modified: &Value, current: &Value, schema: &Schema) -> Option<Value> {
    let [original, modified, current] = [original.unwrap_or(&Value::Null), modified, current].map(|value| {
        let mut value = value.clone();
        make_unique(&mut value, schema);
        value
    });
    let patch = strategic::three_way(Some(&original), &modified, &current, schema);
    let mut merged = api::patch::strategic::apply(current, &patch, schema).ok()?;
    // A Pod's lists cannot change, so it keeps the copies that a webhook added when it was created.
    let stated: &[&Value] = if modified["kind"] == "Pod" { &[] } else { &[&original, &modified] };
    restore(&mut merged, schema, stated);
    Some(merged)
}

fn merge_key(list: &Schema) -> Option<&str> {
    Some(list.patch_merge_key.as_ref()).filter(|key| !key.is_empty())
}

/// The fields that really identify an item, such as port and protocol, with their defaults.
fn identity(item: &Value, key: &str, list: &Schema) -> Value {
    let field = |name: &str| {
        let stated = item.get(name).filter(|value| !value.is_null() && value.as_str() != Some(""));
        stated.or_else(|| list.items.as_ref()?.field(name)?.default.as_ref()).cloned().unwrap_or_default()
    };
    match &list.list_type {
        ListType::Map(names) => names.iter().map(|name| field(name)).collect::<Vec<_>>().into(),
        ListType::Atomic | ListType::Set => field(key),
    }
}

/// Replaces each merge key with `[key, identity, number of earlier items with that identity]`.
fn make_unique(value: &mut Value, schema: &Schema) {
    match value {
        Value::Object(map) => {
            for (name, value) in map {
                if let Some(schema) = schema.field(name) {
                    make_unique(value, schema);
                }
            }
        }
        Value::Array(items) => {
            let Some(item_schema) = &schema.items else { return };
            let mut seen = Vec::new();
            for item in items {
                make_unique(item, item_schema);
                let Some(key) = merge_key(schema).filter(|key| item.get(*key).is_some()) else { continue };
                let identity = identity(item, key, schema);
                let earlier = seen.iter().filter(|other| **other == identity).count();
                item[key] = json!([item[key], identity, earlier]);
                seen.push(identity);
            }
        }
        _ => {}
    }
}

/// Undoes [`make_unique`]. `stated` are the same place in the old and new manifests.
///
/// Further copies of an item that a manifest states are dropped: of two variables with one name, the later would win.
fn restore(value: &mut Value, schema: &Schema, stated: &[&Value]) {
    match value {
        Value::Object(map) => {
            for (name, value) in map {
                let Some(schema) = schema.field(name) else { continue };
                let stated: Vec<&Value> = stated.iter().filter_map(|stated| stated.get(name.as_str())).collect();
                restore(value, schema, &stated);
            }
        }
        Value::Array(items) => {
            let Some(item_schema) = &schema.items else { return };
            let Some(key) = merge_key(schema) else {
                return items.iter_mut().for_each(|item| restore(item, item_schema, &[]));
            };
            let stated = stated.iter().filter_map(|list| list.as_array()).flatten();
            items.retain_mut(|item| {
                let Some(unique) = item.get(key).cloned() else { return true };
                let same: Vec<&Value> = stated.clone().filter(|other| other[key] == unique).collect();
                restore(item, item_schema, &same);
                item[key] = unique[0].clone();
                !same.is_empty() || !stated.clone().any(|other| other[key][1] == unique[1])
            });
        }
        _ => {}
    }
}
