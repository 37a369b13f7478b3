//! Prepares a [`World`] for chains that leave the cluster.
//!
//! An App's status and events quote containers, hooks, builds, git and helm. They are reduced to a list of fields that
//! cannot, so neither a new rule nor a new field can pass such output on. A Pod's output is evidence, which
//! [`Evidence::withholds_output`](crate::Evidence::withholds_output) keeps out.

use std::sync::Arc;

use json::Value;
use views::core::v1::Event;

use crate::sources::APP;
use crate::world::{Change, Object, World};

/// The fields that stay in an App's status, at any depth.
const STATUS_FIELDS: [&str; 16] = [
    "conditions",
    "failure",
    "fault",
    "lastAppliedRevision",
    "lastTransitionTime",
    "observedGeneration",
    "outcome",
    "reason",
    "revision",
    "runs",
    "specHash",
    "startedAt",
    "status",
    "step",
    "steps",
    "type",
];

impl World {
    /// Removes all free text from the statuses of Apps, and their events. Call it again after any change.
    pub fn remove_app_output(&mut self) {
        let apps = self.list(APP, None).map(|app| {
            let mut value = Value::clone(app);
            value.get_mut("status").into_iter().for_each(keep_listed_fields);
            Change::Upsert(Arc::new(Object::new(APP, value)))
        });
        let events = self.list("Event", None).filter(|event| Event::of(event).involved_object().kind() == APP);
        let changes: Vec<Change> = apps.chain(events.map(|event| Change::Remove(event.key.clone()))).collect();
        changes.into_iter().for_each(|change| self.apply(change));
    }
}

fn keep_listed_fields(value: &mut Value) {
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|name, _| STATUS_FIELDS.contains(&name.as_str()));
        fields.values_mut().for_each(keep_listed_fields);
    }
    value.as_array_mut().into_iter().flatten().for_each(keep_listed_fields);
}
