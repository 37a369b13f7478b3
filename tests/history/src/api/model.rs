//! What clients sent to API servers and what they received, reduced to the fields that the clients change.
//!
//! Times are microseconds of one clock.

/// Everything that happened in one namespace, which was empty at first and had no other writer.
#[derive(Clone, Debug, Default)]
pub struct History {
    pub operations: Vec<Operation>,
    /// Each began before the first operation, and ended after the last write. Every kind that is written needs one
    /// without a selector.
    pub watches: Vec<Watch>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    ConfigMap,
    Deployment,
    Pod,
    /// A custom kind with `status` and `scale`.
    Widget,
}

/// Identifies an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    pub kind: Kind,
    pub name: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Object {
    /// A hash of the UID.
    pub uid: u64,
    /// The value of a label.
    pub value: u8,
    /// 1 for a kind without replicas.
    pub replicas: u8,
    /// A number in the status.
    pub status: u8,
    pub has_finalizer: bool,
    /// Whether it is a Pod that has a node.
    pub is_bound: bool,
    /// The grace period in seconds, if the object has a `deletionTimestamp`.
    pub grace: Option<u8>,
}

/// An object with its `resourceVersion`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored {
    pub revision: i64,
    pub object: Object,
}

#[derive(Clone, Debug)]
pub struct Operation {
    /// The server, method and path, for reports.
    pub description: String,
    pub sent_at: u64,
    /// A list ignores the name.
    pub key: Key,
    pub request: Request,
    /// `None` if the outcome is unknown. The request may then take effect at any later time, or never.
    pub response: Option<Response>,
}

#[derive(Clone, Copy, Debug)]
pub enum Request {
    Get,
    /// Lists the objects of a kind, or those with this value.
    List(Option<u8>),
    Create {
        value: u8,
        has_finalizer: bool,
        is_dry_run: bool,
    },
    Update(Update),
    Delete(Delete),
    Bind,
}

/// An update, patch or apply, of an object or its `status` or `scale`. It keeps the fields that are `None`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Update {
    pub value: Option<u8>,
    pub replicas: Option<u8>,
    pub status: Option<u8>,
    pub has_finalizer: Option<bool>,
    pub if_revision: Option<i64>,
    /// The `test` of a JSON patch.
    pub if_value: Option<u8>,
    /// Whether it creates a missing object, as an apply does.
    pub creates: bool,
    pub is_dry_run: bool,
}

/// A deletion or an eviction.
#[derive(Clone, Copy, Debug, Default)]
pub struct Delete {
    pub if_uid: Option<u64>,
    pub if_revision: Option<i64>,
    /// `gracePeriodSeconds`, which only a Pod with a node gets.
    pub grace: u8,
    pub is_eviction: bool,
}

#[derive(Clone, Debug)]
pub struct Response {
    pub received_at: u64,
    pub outcome: Outcome,
}

#[derive(Clone, Debug)]
pub enum Outcome {
    /// A status code, and nothing about the object. Every successful deletion or eviction has 200.
    Code(u16),
    /// A success with the object's `resourceVersion`. A Scale has no `object`.
    Version { code: u16, revision: i64, object: Option<Object> },
    /// All pages of a list, by name.
    Items { revision: i64, items: Vec<(u8, Stored)> },
    /// The request has finished with any result, as each deletion of a `deletecollection` has.
    Finished,
}

/// The events of one watch, across its reconnections.
#[derive(Clone, Debug)]
pub struct Watch {
    pub kind: Kind,
    /// The value that its label selector requires.
    pub value: Option<u8>,
    pub events: Vec<Event>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event {
    pub change: Change,
    pub key: Key,
    /// For a deletion, the last state with the deletion's revision.
    pub stored: Stored,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Added,
    Modified,
    Deleted,
}

impl Event {
    /// The object's state after the event.
    pub fn after(&self) -> Option<Stored> {
        (self.change != Change::Deleted).then_some(self.stored)
    }
}
