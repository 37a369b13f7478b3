//! Adapts ownership to a CustomResourceDefinition that has made a list or map atomic.
//!
//! A manager that owned some of its items now owns all of it. Otherwise the next apply would replace those items
//! without a conflict.

use json::Value;

use super::managed::Managed;
use super::{Write, set, walk};
use crate::schema::{ListType, Type};
use crate::{Object, Schema};

impl Write<'_> {
    /// Changes the entries whose version has a known schema.
    pub(super) fn own_atomic_values_whole(&self, managed: &mut Managed) {
        if !self.schema.custom {
            return;
        }
        for entry in &mut managed.0 {
            let version = entry.manager.api_version.as_str();
            let own = (version == self.api_version).then_some(self.schema);
            if let Some(schema) = own.or_else(|| self.versions?.schema(version)) {
                collapse(&mut entry.fields, schema);
            }
        }
    }
}

fn collapse(fields: &mut Object, parent: &Schema) {
    for (key, node) in fields {
        let Value::Object(node) = node else { continue };
        if !set::has_below(node) {
            continue;
        }
        let schema = key.strip_prefix("f:").map_or_else(|| walk::item(parent), |name| walk::field(parent, name));
        if schema.atomic_map || (schema.ty == Type::Array && schema.list_type == ListType::Atomic) {
            *node = Object::new();
        } else {
            collapse(node, schema);
        }
    }
}
