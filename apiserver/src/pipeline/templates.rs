//! Remembers the `managedFields` of recently created Pods, which all Pods of one template have in common.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use api::apply::Write;
use api::{Object, object};
use json::Value;
use parking_lot::Mutex;

const SLOTS: usize = 16;
/// Pods that share a prefix can still differ, as a DaemonSet's do. Only every so many of them replace the template.
const MISSES_PER_COPY: u32 = 16;
/// Larger requests are not remembered, which bounds the memory.
pub const MAX_BODY_BYTES: usize = 16 << 10;

struct Template {
    manager: String,
    /// As it was decoded and defaulted.
    pod: Object,
    /// The only entry of its `managedFields`.
    entry: Object,
}

#[derive(Default)]
struct Slot {
    template: Option<Arc<Template>>,
    misses: u32,
}

/// The latest template for each hash of `generateName`.
#[derive(Default)]
pub struct Templates([Mutex<Slot>; SLOTS]);

impl Templates {
    /// Has the effect of `write.update(None, pod)`.
    pub fn note(&self, write: &Write<'_>, pod: &mut Object) {
        if object::metadata(pod).is_none_or(|metadata| metadata.contains_key("managedFields")) {
            return write.update(None, pod);
        }
        let prefix = object::meta_str(pod, "generateName");
        let slot = &self.0[BuildHasherDefault::<DefaultHasher>::new().hash_one(prefix) as usize % SLOTS];
        let known = slot.lock().template.clone();
        if let Some(known) = known.as_ref().filter(|known| known.manager == write.manager && is_alike(&known.pod, pod))
        {
            let mut entry = known.entry.clone();
            entry.insert("time", api::time::rfc3339(write.now).into());
            object::metadata_mut(pod).insert("managedFields", Value::Array(vec![entry.into()]));
            return;
        }
        let is_due = known.is_none_or(|known| object::meta_str(&known.pod, "generateName") != prefix) || {
            let mut slot = slot.lock();
            slot.misses = (slot.misses + 1) % MISSES_PER_COPY;
            slot.misses == 0
        };
        let before = is_due.then(|| pod.clone());
        write.update(None, pod);
        let entries = object::at(pod, &["metadata", "managedFields"]).and_then(Value::as_array);
        if let (Some(pod), Some([Value::Object(entry)])) = (before, entries.map(Vec::as_slice)) {
            let template = Template { manager: write.manager.to_owned(), pod, entry: entry.clone() };
            slot.lock().template = Some(Arc::new(template));
        }
    }
}

/// Whether two Pods differ at most in their name, which no manager owns.
fn is_alike(a: &Object, b: &Object) -> bool {
    fn without<'a>(map: &'a Object, key: &'a str) -> impl Iterator<Item = (&'a json::Key, &'a Value)> {
        map.iter().filter(move |(name, _)| name.as_str() != key)
    }
    let metadata = object::metadata(a).zip(object::metadata(b));
    metadata.is_some_and(|(a, b)| without(a, "name").eq(without(b, "name")))
        && without(a, "metadata").eq(without(b, "metadata"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use json::json;

    use super::*;

    #[test]
    fn the_result_is_that_of_computing_it() {
        let (templates, schema) = (Templates::default(), api::builtin::schema("io.k8s.api.core.v1.Pod").unwrap());
        for number in 0..400_i64 {
            let metadata = match number / 20 % 4 {
                0 => json!({"name": format!("p{number}")}),
                1 => json!({"generateName": "web-", "labels": {format!("l{}", number / 7): "x"}}),
                2 => json!({"generateName": format!("p{}-", number / 3)}),
                _ => json!({"managedFields": [{}]}),
            };
            let spec = json!({"containers": [{"name": format!("c{}", number / 50)}]});
            let mut pod = json!({"metadata": metadata, "spec": spec}).as_object().cloned().unwrap();
            let write = Write {
                schema: &schema,
                api_version: "v1",
                kind: "Pod",
                subresource: "",
                manager: if number % 11 == 0 { "a" } else { "b" },
                status_apart: true,
                now: number,
                versions: None,
            };
            let mut expected = pod.clone();
            write.update(None, &mut expected);
            templates.note(&write, &mut pod);
            assert_eq!(pod, expected);
        }
        assert!(templates.0.iter().any(|slot| slot.lock().template.is_some()));
    }
}
