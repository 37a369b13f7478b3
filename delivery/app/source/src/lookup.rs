//! The reads of Helm's `lookup`. The child process has no API client, so its caller makes them.
//!
//! A [`Query`] can only express a get or a list. So a chart cannot write, watch or reach a subresource.

use std::time::Duration;

use app::Right;
use futures::future::LocalBoxFuture;
use http::{StatusCode, header};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use serde::{Deserialize, Serialize};
use util::percent::encode;

use crate::validate::is_name;

/// For one run, which renders a chart several times.
const MAX_REQUESTS: usize = 2000;
const MAX_TOTAL_BYTES: usize = 64 << 20;
const MAX_RESPONSE_BYTES: usize = 8 << 20;
const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_NAME: usize = 253;

/// A get, or a list if `name` is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub struct Query {
    pub api_version: String,
    pub plural: String,
    /// Empty for the whole cluster.
    pub namespace: String,
    pub name: String,
}

impl Query {
    /// `None` if no object can have these names.
    fn path(&self) -> Option<String> {
        let is_segment =
            |name: &str| name.len() <= MAX_NAME && !name.contains(['/', '%']) && !matches!(name, "." | "..");
        // Below a group version, these two are verbs.
        let is_resource = is_name(&self.plural) && !matches!(self.plural.as_str(), "watch" | "proxy");
        let is_valid = self.api_version.splitn(2, '/').all(is_name)
            && is_resource
            && (self.namespace.is_empty() || is_name(&self.namespace))
            && is_segment(&self.name);
        let namespace = Some(self.namespace.as_str()).filter(|namespace| !namespace.is_empty());
        let collection = client::objects::collection(&self.api_version, namespace, &self.plural);
        is_valid.then(|| if self.name.is_empty() { collection } else { format!("{collection}/{}", encode(&self.name)) })
    }

    /// The right that it needs.
    pub fn right(&self) -> Right {
        Right {
            namespace: self.namespace.clone(),
            group: self.api_version.split_once('/').map_or("", |(group, _)| group).to_owned(),
            resource: self.plural.clone(),
            name: self.name.clone(),
            verbs: vec![if self.name.is_empty() { "list" } else { "get" }.to_owned()],
        }
    }
}

/// The result of a [`Query`]. Its messages quote nothing of the query or of an object.
#[derive(Clone, Deserialize, Serialize)]
pub enum Reply {
    /// An object or a list, in JSON.
    Found(String),
    NotFound,
    Forbidden,
    OverLimit(String),
    /// The API server failed.
    Failed(String),
}

/// The child's way to the cluster.
pub trait Reader {
    fn read<'a>(&'a self, query: &'a Query) -> LocalBoxFuture<'a, Reply>;
}

/// The caller's end, which counts what one run reads.
pub struct Relay<'a> {
    client: &'a kube::Client,
    requests: usize,
    bytes: usize,
}

impl<'a> Relay<'a> {
    pub fn new(client: &'a kube::Client) -> Self {
        Self { client, requests: 0, bytes: 0 }
    }

    pub async fn read(&mut self, query: &Query) -> Reply {
        self.requests += 1;
        if self.requests > MAX_REQUESTS || self.bytes > MAX_TOTAL_BYTES {
            let mebibytes = MAX_TOTAL_BYTES >> 20;
            return Reply::OverLimit(format!("a run may make {MAX_REQUESTS} lookups, and read {mebibytes} MiB"));
        }
        let Some(path) = query.path() else { return Reply::NotFound };
        let reply = tokio::time::timeout(TIMEOUT, get(self.client, &path)).await.unwrap_or_else(|_| {
            Reply::Failed(format!("the API server did not respond within {} s", TIMEOUT.as_secs()))
        });
        if let Reply::Found(body) = &reply {
            self.bytes += body.len();
        }
        reply
    }
}

async fn get(client: &kube::Client, path: &str) -> Reply {
    let unreachable = || Reply::Failed("the connection to the API server failed".to_owned());
    let request = http::Request::get(path).header(header::ACCEPT, "application/json").body(Vec::new().into());
    let Ok(request) = request else { return Reply::NotFound };
    let Ok(response) = client.send(request).await else { return unreachable() };
    match response.status() {
        StatusCode::OK => {}
        StatusCode::NOT_FOUND => return Reply::NotFound,
        StatusCode::FORBIDDEN => return Reply::Forbidden,
        status => return Reply::Failed(format!("the API server responded with {status}")),
    }
    match Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await {
        Ok(body) => Reply::Found(String::from_utf8_lossy(&body.to_bytes()).into_owned()),
        Err(error) if error.is::<LengthLimitError>() => {
            Reply::OverLimit(format!("the result is larger than {} MiB", MAX_RESPONSE_BYTES >> 20))
        }
        Err(_) => unreachable(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[tokio::test]
    async fn replies_are_bounded_and_quote_no_error() {
        // An object's name is the status and the size of its response.
        let server = tower::service_fn(|request: http::Request<kube::client::Body>| async move {
            let (status, size) = request.uri().path().rsplit('/').next().unwrap().split_once('-').unwrap();
            let body = kube::client::Body::from(vec![b'x'; size.parse().unwrap()]);
            http::Response::builder().status(status).body(body)
        });
        let client = kube::Client::new(server, "default");
        let mut relay = Relay::new(&client);
        let query = |name: &str| Query {
            api_version: "v1".into(),
            plural: "nodes".into(),
            name: name.into(),
            ..Query::default()
        };
        assert!(matches!(relay.read(&query("200-2")).await, Reply::Found(body) if body == "xx"));
        assert!(matches!(relay.read(&query("403-2")).await, Reply::Forbidden));
        assert!(matches!(relay.read(&query("404-2")).await, Reply::NotFound));
        assert!(matches!(relay.read(&query("500-2")).await, Reply::Failed(cause) if !cause.contains("xx")));
        assert!(matches!(relay.read(&query("200-9000000")).await, Reply::OverLimit(_)));
        relay.requests = MAX_REQUESTS;
        assert!(matches!(relay.read(&query("200-2")).await, Reply::OverLimit(_)));
    }

    #[test]
    fn a_query_names_only_an_object_or_a_collection() {
        for ([api_version, plural, namespace, name], expected) in [
            (["v1", "secrets", "shop", "db"], Some("/api/v1/namespaces/shop/secrets/db")),
            (["apps/v1", "deployments", "", ""], Some("/apis/apps/v1/deployments")),
            (["v1", "pods", "shop", "a?watch=1"], Some("/api/v1/namespaces/shop/pods/a%3Fwatch%3D1")),
            (["v1", "pods", "shop", "web/log"], None),
            (["v1", "pods", "shop", ".."], None),
            (["v1", "pods/web", "shop", "log"], None),
            (["v1", "watch", "", "pods"], None),
            (["v1", "proxy", "shop/pods/web", ""], None),
            (["apps/v1/watch", "deployments", "", ""], None),
        ] {
            let [api_version, plural, namespace, name] = [api_version, plural, namespace, name].map(str::to_owned);
            assert_eq!(Query { api_version, plural, namespace, name }.path().as_deref(), expected);
        }
    }
}
