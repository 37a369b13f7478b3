//! What one server asks of another's history. Servers of different versions exchange these, so only add to them.

use extension::Visible;
use json::Value;
use monitor_api::changes::Change;
use serde::{Deserialize, Serialize};

use crate::coverage::Gap;
use crate::record::{Age, Scope};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Wanted {
    /// The scopes that match `filter` and have history in the time range.
    #[default]
    Scopes,
    Changes,
    /// The last change to one object up to `to`, and the first one after it.
    Neighbors,
    Events,
}

/// What the user may see of a scope.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Grant {
    pub scope: Scope,
    pub visible: Visible,
}

/// A read of one server's history, which the asking server has authorized.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Read {
    pub(crate) wanted: Wanted,
    pub(crate) filter: Scope,
    pub(crate) grants: Vec<Grant>,
    /// Of the changed object, or of an event's involved object. Empty for all.
    pub(crate) name: String,
    /// Of an event's involved object.
    pub(crate) kind: String,
    pub(crate) event_type: String,
    pub(crate) from: i64,
    pub(crate) to: i64,
    pub(crate) derived: bool,
    /// How many of the newest to return.
    pub(crate) limit: usize,
    /// Whose share the read takes. Older servers leave it empty.
    pub(crate) user: String,
}

/// An object just before or after a change.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Version {
    /// Of the change.
    pub time: i64,
    pub revision: i64,
    /// `None` if the object did not exist.
    pub content: Option<Value>,
    pub age: Age,
    /// The `local-path` volume that a claim had before the change.
    pub volume: Option<String>,
}

/// One state of an event.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Occurrence {
    pub time: i64,
    pub revision: i64,
    pub event: Value,
}

/// One server's response to a [`Read`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Part {
    pub(crate) scopes: Vec<Scope>,
    pub(crate) changes: Vec<Change>,
    pub(crate) events: Vec<Occurrence>,
    /// Whether older changes or events were left out.
    pub(crate) is_cut: bool,
    /// The object after the previous change.
    pub(crate) previous: Option<Version>,
    /// The object before the next change.
    pub(crate) next: Option<Version>,
    /// The earliest time that this server's history covers.
    pub(crate) begins: i64,
    pub(crate) gaps: Vec<Gap>,
    pub(crate) warnings: Vec<String>,
}
