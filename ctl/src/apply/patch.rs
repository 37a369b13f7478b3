//! Chooses the patch that `apply`, `edit` and the other verbs send.
//!
//! Custom resources take a JSON merge patch. Built-in kinds take a strategic one, unless its result would be wrong.

use std::sync::Arc;

use api::Schema;
use json::{Value, json};

use super::{last_applied, merge, repeated, strategic};

/// The body of a PATCH request.
pub(crate) struct Patch {
    pub body: Value,
    form: Form,
}

enum Form {
    Strategic(Arc<Schema>),
    Merge,
    /// A merge patch that stands in for a strategic one. It replaces whole lists, so it would undo a concurrent change.
    Replacing,
}

impl Patch {
    /// Makes `current` what the manifest `wanted` states, and removes what only the last applied manifest stated.
    /// `schema` is that of a built-in kind.
    pub(crate) fn three_way(schema: Option<Arc<Schema>>, wanted: &Value, current: &Value) -> Self {
        let original = last_applied(current);
        let original = original.as_ref();
        let Some(schema) = schema else {
            return Self { body: merge::three_way(original, wanted, current), form: Form::Merge };
        };
        let has_repeats = [wanted, current].into_iter().chain(original).any(|it| repeated::has_any(it, &schema));
        let exact = has_repeats.then(|| repeated::merge(original, wanted, current, &schema)).flatten();
        let body = strategic::three_way(original, wanted, current, &schema);
        let mut patch = Self { body, form: Form::Strategic(schema) }.corrected(current, exact.as_ref());
        if let Some(original) = original {
            super::derived::remove(&mut patch.body, original, wanted, current);
        }
        patch
    }

    /// Turns one state of an object into another.
    pub(crate) fn two_way(schema: Option<Arc<Schema>>, from: &Value, to: &Value) -> Self {
        let Some(schema) = schema else { return Self { body: merge::two_way(from, to), form: Form::Merge } };
        let has_repeats = repeated::has_any(from, &schema) || repeated::has_any(to, &schema);
        let body = strategic::two_way(from, to, &schema);
        Self { body, form: Form::Strategic(schema) }.corrected(from, has_repeats.then_some(to))
    }

    /// This patch, or a merge patch if this one does not turn `current` into `exact`.
    fn corrected(self, current: &Value, exact: Option<&Value>) -> Self {
        match exact {
            Some(exact) if self.result(current.clone()).ok().as_ref() != Some(exact) => {
                Self { body: merge::two_way(current, exact), form: Form::Replacing }
            }
            _ => self,
        }
    }

    pub(crate) fn content_type(&self) -> &'static str {
        match self.form {
            Form::Strategic(_) => "application/strategic-merge-patch+json",
            Form::Merge | Form::Replacing => "application/merge-patch+json",
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.body.as_object().is_some_and(json::Map::is_empty)
    }

    /// Whether the patch is safe only for the version of the object that it was computed from.
    pub(crate) fn needs_version(&self) -> bool {
        matches!(self.form, Form::Replacing)
    }

    /// The body to send. If it [needs a version](Self::needs_version), it names that of `current`.
    pub(crate) fn body_for(&self, current: &Value) -> Value {
        const VERSION: &str = "/metadata/resourceVersion";
        let mut body = self.body.clone();
        if let Some(version) = current.pointer(VERSION).filter(|_| self.needs_version())
            && body.pointer(VERSION).is_none()
        {
            body["metadata"]["resourceVersion"] = json!(version);
        }
        body
    }

    /// What the server makes of `current`, before it sets defaults.
    ///
    /// # Errors
    /// The server would refuse the patch.
    pub(crate) fn result(&self, current: Value) -> Result<Value, api::Status> {
        match &self.form {
            Form::Strategic(schema) => api::patch::strategic::apply(current, &self.body, schema),
            Form::Merge | Form::Replacing => Ok(api::patch::merge::apply(current, &self.body)),
        }
    }
}

#[cfg(test)]
mod tests;
