//! What a handler in the API server knows about the user, and how it reaches nodes.

use std::sync::Arc;

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::{Body, Error, Request, Response};

/// Serves the API server's extension routes. It is called for every authenticated user, so it must authorize.
pub type Handler = Box<dyn Fn(Arc<dyn Caller>, Request) -> BoxFuture<'static, Result<Response, Error>> + Send + Sync>;

/// A right, as RBAC names it. An empty namespace means all namespaces, or a cluster-scoped resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Access<'a> {
    pub verb: &'a str,
    pub group: &'a str,
    pub resource: &'a str,
    pub subresource: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
}

/// When a namespace was created. It tells its own objects from those of an earlier namespace of the same name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Epoch {
    /// `creationTimestamp`, in seconds since 1970.
    pub created: i64,
    /// The store's revision of the creation.
    pub revision: i64,
}

/// How far the clocks of two servers may differ, in seconds.
const CLOCK_SKEW: i64 = 60;

impl Epoch {
    /// Whether an object belongs to this namespace, given its `creationTimestamp` (or the time of a write to it) in
    /// seconds, and any `resourceVersion` that it has had.
    ///
    /// Times have whole seconds and come from several clocks, so revisions decide close to the creation. Times decide
    /// otherwise, because a restore can turn revisions back.
    pub fn contains(self, time: i64, revision: i64) -> bool {
        if time.abs_diff(self.created) <= CLOCK_SKEW.unsigned_abs() {
            return revision >= self.revision;
        }
        time > self.created
    }
}

/// How much of a namespace's history a user may see.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Visible {
    /// That of the namespace that has the name now.
    Since(Epoch),
    /// All of it: no namespace has the name now, or none was named, and the user has the right in all namespaces.
    All,
}

impl Visible {
    /// As [`Epoch::contains`].
    pub fn contains(self, time: i64, revision: i64) -> bool {
        match self {
            Self::Since(epoch) => epoch.contains(time, revision),
            Self::All => true,
        }
    }
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub name: String,
    pub is_ready: bool,
}

/// The user of one request, after impersonation, and the API server that received it.
pub trait Caller: Send + Sync {
    fn user(&self) -> &str;

    /// Checks everything that a request for `access` would pass: impersonation, the authorizers and, for a write to a
    /// named object, admission. The error has the status and message that such a request would get.
    fn authorize<'a>(&'a self, access: Access<'a>) -> BoxFuture<'a, Result<(), Error>>;

    /// As [`Self::authorize`], for undoing an action. It ignores an admission webhook that fails to respond, which may
    /// be the very effect to undo.
    fn authorize_undo<'a>(&'a self, access: Access<'a>) -> BoxFuture<'a, Result<(), Error>> {
        self.authorize(access)
    }

    /// The namespace that has this name now, read from the store. It does not authorize.
    fn namespace<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Epoch>, Error>>;

    /// A built-in kind's object as JSON, from the server's cache. It does not authorize.
    fn object(&self, group: &str, resource: &str, namespace: &str, name: &str) -> Option<serde_json::Value>;

    /// All nodes, by name. It does not authorize.
    fn nodes(&self) -> Vec<Node>;

    /// Sends `GET /monitor/ROUTE?QUERY` to a node's kubelet, as the API server. It does not authorize.
    ///
    /// It fails if connecting takes 10 s, or the response's head takes 30 s. A kubelet without the route gives 404, and
    /// one that cannot be reached 503. The body has no timeout; dropping it closes the connection.
    fn ask_node(&self, node: &str, route_and_query: &str) -> BoxFuture<'static, Result<Body, Error>>;

    /// As [`Self::ask_node`], with a `POST`, for a request that changes something.
    fn post_to_node(&self, node: &str, _route_and_query: &str) -> BoxFuture<'static, Result<Body, Error>> {
        Box::pin(std::future::ready(Err(Error::unavailable(format!("cannot send a POST to node {node}")))))
    }
}

impl dyn Caller {
    /// Authorizes a read of history, and returns how much of it may be shown.
    ///
    /// The history of a namespace that is gone needs the right in all namespaces.
    pub async fn visible(&self, access: Access<'_>) -> Result<Visible, Error> {
        if access.namespace.is_empty() {
            return self.authorize(access).await.map(|()| Visible::All);
        }
        self.authorize(access).await?;
        // Read second: if the namespace is recreated in between, the user sees one that has no history yet.
        match self.namespace(access.namespace).await? {
            Some(epoch) => Ok(Visible::Since(epoch)),
            None => self.authorize(Access { namespace: "", ..access }).await.map(|()| Visible::All),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revisions_decide_near_the_creation_and_times_otherwise() {
        let epoch = Epoch { created: 1000, revision: 50 };
        for (time, revision, expected) in [
            (1000, 49, false),
            (1000, 51, true),
            // Another server's clock is ahead, or behind.
            (1030, 49, false),
            (990, 51, true),
            // A restore turned the revisions back.
            (100, 900, false),
            (5000, 7, true),
        ] {
            assert_eq!(epoch.contains(time, revision), expected, "{time} {revision}");
        }
    }
}
