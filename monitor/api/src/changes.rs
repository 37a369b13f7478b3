//! The routes `changes`, `object` and `events`: who changed what, an object as it was, and past events.

use extension::Query;
use kube::Client;
use serde::{Deserialize, Serialize};

use crate::{Error, Warning};

pub const ROUTE: &str = "changes";
pub const OBJECT_ROUTE: &str = "object";
pub const EVENTS_ROUTE: &str = "events";

/// Which changes to return. An empty field selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    pub namespace: String,
    /// Counts only together with `resource`.
    pub group: String,
    /// In the plural, such as `deployments`.
    pub resource: String,
    pub name: String,
    pub from: i64,
    /// `None` for the present.
    pub to: Option<i64>,
    /// Also return what controllers derive from other objects.
    pub derived: bool,
    /// Only this many of the newest; 0 for the server's limit.
    pub limit: u32,
}

impl Request {
    pub fn query(&self) -> Query {
        let mut query = Query::default().with("namespace", &self.namespace).with("group", &self.group);
        query = query.with("resource", &self.resource).with("name", &self.name).with("from", &self.from);
        if let Some(to) = self.to {
            query = query.with("to", &to);
        }
        query.with("derived", &self.derived).with("limit", &self.limit)
    }
}

/// The changes that the user may see, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Response {
    pub changes: Vec<Change>,
    pub warnings: Vec<Warning>,
}

/// One write to an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Change {
    pub time: i64,
    pub revision: i64,
    pub user: String,
    /// `created`, `updated` or `deleted`.
    pub action: String,
    pub group: String,
    pub resource: String,
    pub kind: String,
    pub namespace: String,
    pub name: String,
    /// Of an update. Always empty for a Secret.
    pub fields: Vec<Field>,
    /// How many changed fields are not in `fields`.
    pub omitted: u32,
    /// The subresource that was written, such as `scale` or `eviction`.
    pub subresource: String,
    /// Whether a controller derived it from another object.
    pub derived: bool,
}

/// A field that an update changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Field {
    /// Such as `spec.template.spec.containers[web].image`.
    pub path: String,
    /// The value as text; `None` if the field was absent. Of a text with several lines, only those that changed.
    pub old: Option<String>,
    pub new: Option<String>,
}

pub async fn get(client: &Client, request: &Request) -> Result<Response, Error> {
    crate::get_json(client, ROUTE, &request.query()).await
}

/// An object, and a time at which to show it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectRequest {
    pub group: String,
    pub resource: String,
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    pub name: String,
    /// In nanoseconds since 1970.
    pub at: i64,
}

/// What history knows of an object at one time. Times are in nanoseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ObjectResponse {
    /// Ready to apply. `None` if it did not exist, or if the time is before `history_begins`.
    pub object: Option<json::Value>,
    /// Set only if that is after the requested time.
    pub history_begins: Option<i64>,
    /// When an absent object had been deleted, if that is known.
    pub deleted: Option<i64>,
    /// When an absent object was created afterwards, if it was.
    pub created: Option<i64>,
    /// The `local-path` volume of a claim, which `object` does not name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// With any of these, the result may be wrong.
    pub warnings: Vec<Warning>,
}

/// An object as it was.
pub async fn object(client: &Client, request: &ObjectRequest) -> Result<ObjectResponse, Error> {
    let query = Query::default().with("group", &request.group).with("resource", &request.resource);
    let query = query.with("namespace", &request.namespace).with("name", &request.name).with("at", &request.at);
    crate::get_json(client, OBJECT_ROUTE, &query).await
}

/// Which events to return. An empty field selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventsRequest {
    pub namespace: String,
    /// Of the involved object.
    pub kind: String,
    pub name: String,
    /// `Normal` or `Warning`.
    pub event_type: String,
    pub from: i64,
}

/// Events of the core API, each in its latest state, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct EventsResponse {
    pub events: Vec<json::Value>,
    pub warnings: Vec<Warning>,
}

/// The events that occurred or recurred since a time, also those that have expired from the API.
pub async fn events(client: &Client, request: &EventsRequest) -> Result<EventsResponse, Error> {
    let query = Query::default().with("namespace", &request.namespace).with("kind", &request.kind);
    let query = query.with("name", &request.name).with("type", &request.event_type).with("from", &request.from);
    crate::get_json(client, EVENTS_ROUTE, &query).await
}
