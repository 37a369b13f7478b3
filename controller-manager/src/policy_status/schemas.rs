//! Extracts a kind's schema from an OpenAPI v3 document, in the form that the CEL type checker reads.

use api::{Gvk, Object};
use json::Value;
use views::List;
use views::apidiscovery::GroupVersionKind;

/// Bounds on the expanded schema: references can repeat a definition exponentially often.
const MAX_NODES: usize = 100_000;
const MAX_DEPTH: usize = 64;

views::view! {
    struct Document<'a> {
        components: Components<'a>,
    }

    struct Components<'a> {
        schemas: &'a Value,
    }

    struct Schema<'a> {
        type_: &'a str = "type",
        reference: Option<&'a str> = "$ref",
        all_of: List<'a, Schema<'a>> = "allOf",
        kinds: List<'a, GroupVersionKind<'a>> = "x-kubernetes-group-version-kind",
    }
}

/// The types and fields of a kind, with references expanded.
pub fn resolve(document: &Value, gvk: &Gvk) -> Option<Object> {
    let definitions = Document::of(document).components().schemas().as_object()?;
    let is_kind = |kind: GroupVersionKind<'_>| {
        kind.kind() == gvk.kind && kind.version() == gvk.version && kind.group() == gvk.group
    };
    let root = definitions.values().find(|schema| Schema::of(schema).kinds().iter().any(is_kind))?;
    Some(Expansion { definitions, open: Vec::new(), nodes: 0 }.expand(root, 0))
}

struct Expansion<'d> {
    definitions: &'d Object,
    /// The definitions that are being expanded.
    open: Vec<&'d str>,
    nodes: usize,
}

impl<'d> Expansion<'d> {
    fn expand(&mut self, schema: &'d Value, depth: usize) -> Object {
        self.nodes += 1;
        if self.nodes > MAX_NODES || depth > MAX_DEPTH {
            return dynamic();
        }
        let view = Schema::of(schema);
        let reference = view.reference().or_else(|| view.all_of().first()?.reference());
        if let Some(name) = reference.and_then(|reference| reference.rsplit('/').next()) {
            let Some(target) = self.definitions.get(name).filter(|_| !self.open.contains(&name)) else {
                return dynamic();
            };
            self.open.push(name);
            let expanded = self.expand(target, depth + 1);
            self.open.pop();
            return expanded;
        }
        // Quantities and int-or-string values have no single type.
        if view.type_().is_empty() {
            return dynamic();
        }
        let mut expanded = Object::new();
        for (key, value) in schema.as_object().into_iter().flatten() {
            let value = match (key.as_str(), value) {
                ("type" | "format" | "x-kubernetes-embedded-resource", _) => value.clone(),
                ("items" | "additionalProperties", Value::Object(_)) => Value::Object(self.expand(value, depth + 1)),
                ("properties", Value::Object(fields)) => Value::Object(
                    fields
                        .iter()
                        .map(|(name, field)| (name.clone(), Value::Object(self.expand(field, depth + 1))))
                        .collect(),
                ),
                _ => continue,
            };
            expanded.insert(key.clone(), value);
        }
        expanded
    }
}

/// A schema whose CEL type is `dyn`.
fn dynamic() -> Object {
    Object::of(vec![("x-kubernetes-int-or-string".into(), true.into())])
}
