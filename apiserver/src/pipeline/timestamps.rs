//! Keeps an update that changes nothing but the times in `managedFields` from being written.
//!
//! An apply is merged before defaults are set, so it looks like a change whenever it leaves out a default inside an
//! atomic field. Writing it would wake every watcher, including the controller that has just applied it.

use api::Object;
use api::object::metadata;
use json::Value;

/// Restores the stored `managedFields` if their times are all that differs between the two objects.
pub fn keep_if_unchanged(new: &mut Object, old: &Object) {
    let (Some(own), Some(stored)) = (metadata(new), metadata(old)) else { return };
    let (Some(own_entries), Some(stored_entries)) = (entries(own), entries(stored)) else { return };
    let is_same_entry = |(own, stored): (&Value, &Value)| {
        own.as_object().zip(stored.as_object()).is_some_and(|(own, stored)| is_equal_without("time", own, stored))
    };
    let is_unchanged = own_entries.len() == stored_entries.len()
        && is_equal_without("metadata", new, old)
        && is_equal_without("managedFields", own, stored)
        && own_entries.iter().zip(stored_entries).all(is_same_entry);
    if is_unchanged {
        new.insert("metadata", Value::Object(stored.clone()));
    }
}

fn entries(metadata: &Object) -> Option<&Vec<Value>> {
    views::meta::v1::ObjectMeta::of_map(metadata).managed_fields().json().as_array()
}

fn is_equal_without(key: &str, a: &Object, b: &Object) -> bool {
    a.iter().filter(|(name, _)| name.as_str() != key).eq(b.iter().filter(|(name, _)| name.as_str() != key))
}
