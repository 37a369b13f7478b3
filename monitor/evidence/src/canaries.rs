//! The API server's sum of what the nodes' proxies have counted for the canaries of a namespace.

use std::collections::BTreeMap;
use std::time::Duration;

use canary::{Comparison, REPORT_PARAMETER, Report};
use extension::{Caller, Error, Query};
use futures::StreamExt as _;
use monitor_api::evidence::INGRESS_ROUTE;
use tokio::time::Instant;

use crate::server::{ask, list_ingresses};

/// For all nodes together. A release polls several times a second, and a dead node must not hold up its verdict.
const TIMEOUT: Duration = Duration::from_millis(500);
const MAX_CONCURRENT: usize = 256;

type Counts = BTreeMap<String, Comparison>;

/// Whether a request for [`INGRESS_ROUTE`] asks for canaries. A node then responds with its counts by their IDs.
pub fn are_requested(query: &Query) -> Result<bool, Error> {
    Ok(query.parsed(REPORT_PARAMETER)?.unwrap_or(false))
}

pub(crate) async fn report(caller: &dyn Caller, namespace: &str) -> Result<Report, Error> {
    if namespace.is_empty() {
        return Err(Error::bad_request("the namespace of the canaries is required".to_owned()));
    }
    caller.authorize(list_ingresses(namespace)).await?;
    let query = Query::default().with("namespace", &namespace).with(REPORT_PARAMETER, &true);
    let (target, deadline) = (&format!("{INGRESS_ROUTE}?{query}"), Instant::now() + TIMEOUT);
    let ready = caller.nodes().into_iter().filter(|node| node.is_ready);
    let requests = futures::stream::iter(ready).map(|node| async move {
        let counts = decode(ask(caller, &node.name, target, deadline).await);
        (node.name, counts)
    });
    let (mut requests, mut report) = (requests.buffer_unordered(MAX_CONCURRENT), Report::default());
    while let Some((node, counts)) = requests.next().await {
        match counts {
            Some(counts) => counts.into_iter().for_each(|(id, own)| *report.canaries.entry(id).or_default() += &own),
            None => report.missing.push(node),
        }
    }
    report.missing.sort();
    Ok(report)
}

/// `None` if the node may have counts that it did not report.
fn decode(response: Result<Vec<u8>, Error>) -> Option<Counts> {
    match response {
        // A node of version 0.5 ignores the parameter, and lists the errors of its routes.
        Ok(bytes) if bytes.starts_with(b"[") => Some(Counts::new()),
        Ok(bytes) => serde_json::from_slice(&bytes).ok(),
        // Another kind of kubelet has no such route, and no proxy.
        Err(error) => (error.code == 404).then(Counts::new),
    }
}

#[cfg(test)]
mod tests {
    use extension::{Access, Body, Epoch, Node, Response};
    use futures::future::BoxFuture;

    use super::*;

    /// A user with rights in the namespace `shop`, in a cluster whose nodes behave as they are named.
    struct Editor;

    impl Caller for Editor {
        fn user(&self) -> &'static str {
            "jane"
        }

        fn authorize<'a>(&'a self, access: Access<'a>) -> BoxFuture<'a, Result<(), Error>> {
            let is_allowed = access.namespace == "shop";
            Box::pin(async move { is_allowed.then_some(()).ok_or(Error { code: 403, message: String::new() }) })
        }

        fn namespace<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Option<Epoch>, Error>> {
            Box::pin(async { Ok(None) })
        }

        fn object(&self, _: &str, _: &str, _: &str, _: &str) -> Option<serde_json::Value> {
            None
        }

        fn nodes(&self) -> Vec<Node> {
            let names = ["silent", "counting-1", "counting-2", "older", "foreign", "refusing", "not-ready"];
            names.map(|name| Node { name: name.to_owned(), is_ready: name != "not-ready" }).into()
        }

        fn ask_node(&self, node: &str, target: &str) -> BoxFuture<'static, Result<Body, Error>> {
            assert_eq!(target, "evidence/ingresses?namespace=shop&canaries=true");
            let response = match node {
                "counting-1" | "counting-2" => Response::json(&serde_json::json!({"a1": {"new": {"failures": 2}}})),
                "older" => Response::json(&serde_json::json!([{"name": "web"}])),
                "foreign" => Err(Error::not_found(String::new())),
                "refusing" => Err(Error::unavailable(String::new())),
                _ => return Box::pin(std::future::pending()),
            };
            Box::pin(std::future::ready(response.map(|response| response.body)))
        }
    }

    #[tokio::test]
    async fn the_nodes_are_summed_and_those_that_may_have_counts_are_missed() -> Result<(), Error> {
        let Report { canaries, missing } = report(&Editor, "shop").await?;
        assert_eq!(Vec::from_iter(canaries.iter().map(|(id, it)| (id.as_str(), it.new.failures))), [("a1", 4)]);
        assert_eq!(missing, ["refusing", "silent"]);
        for (namespace, code) in [("other", 403), ("", 400)] {
            assert_eq!(report(&Editor, namespace).await.map_err(|error| error.code), Err(code));
        }
        Ok(())
    }
}
