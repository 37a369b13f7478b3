//! The API server's sum of what the nodes' proxies have counted for the canaries of a namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use canary::{Comparison, REPORT_PARAMETER, Report};
use extension::{Caller, Error, Query};
use futures::StreamExt as _;
use monitor_api::evidence::INGRESS_ROUTE;
use tokio::time::{Instant, timeout_at};

use crate::server::{ask, list_ingresses};

/// For all nodes together. Each request opens a TLS connection, which takes a distant node several round trips.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout once the counts so far fail every canary, so that a dead node does not hold up the rollback.
const FAILING_TIMEOUT: Duration = Duration::from_millis(500);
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
    let (target, start) = (&format!("{INGRESS_ROUTE}?{query}"), Instant::now());
    let mut missing: BTreeSet<String> = caller.nodes().into_iter().filter(|it| it.is_ready).map(|it| it.name).collect();
    let requests = futures::stream::iter(missing.clone()).map(|node| async move {
        let counts = decode(ask(caller, &node, target, start + TIMEOUT).await);
        (node, counts)
    });
    let (mut requests, mut report) = (requests.buffer_unordered(MAX_CONCURRENT), Report::default());
    while let Ok(Some((node, counts))) = timeout_at(start + timeout(&report.canaries), requests.next()).await {
        let Some(counts) = counts else { continue };
        counts.into_iter().for_each(|(id, own)| *report.canaries.entry(id).or_default() += &own);
        missing.remove(&node);
    }
    report.missing.extend(missing);
    Ok(report)
}

fn timeout(so_far: &Counts) -> Duration {
    if !so_far.is_empty() && so_far.values().all(Comparison::is_failing) { FAILING_TIMEOUT } else { TIMEOUT }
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
    struct Editor {
        /// What each counting node reports.
        counts: serde_json::Value,
    }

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
            let names = ["silent", "counting", "distant", "older", "foreign", "refusing", "not-ready"];
            names.map(|name| Node { name: name.to_owned(), is_ready: name != "not-ready" }).into()
        }

        fn ask_node(&self, node: &str, target: &str) -> BoxFuture<'static, Result<Body, Error>> {
            assert_eq!(target, "evidence/ingresses?namespace=shop&canaries=true");
            let response = match node {
                "counting" | "distant" => Response::json(&self.counts),
                "older" => Response::json(&serde_json::json!([{"name": "web"}])),
                "foreign" => Err(Error::not_found(String::new())),
                "refusing" => Err(Error::unavailable(String::new())),
                _ => return Box::pin(std::future::pending()),
            };
            let time = Duration::from_millis(if node == "distant" { 1200 } else { 1 });
            Box::pin(async move {
                tokio::time::sleep(time).await;
                response.map(|response| response.body)
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_nodes_are_summed_and_those_that_may_have_counts_are_missed() -> Result<(), Error> {
        let editor = Editor { counts: serde_json::json!({"a1": {"new": {"failures": 2}}}) };
        let Report { canaries, missing } = report(&editor, "shop").await?;
        assert_eq!(Vec::from_iter(canaries.iter().map(|(id, it)| (id.as_str(), it.new.failures))), [("a1", 4)]);
        assert_eq!(missing, ["refusing", "silent"]);
        for (namespace, code) in [("other", 403), ("", 400)] {
            assert_eq!(report(&editor, namespace).await.map_err(|error| error.code), Err(code));
        }
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn slow_nodes_are_waited_for_unless_every_canary_is_failing() -> Result<(), Error> {
        let mut failing = Comparison::default();
        for _ in 0..20 {
            failing.new.count(Duration::ZERO, true);
            failing.old.count(Duration::ZERO, false);
        }
        let alone = Editor { counts: serde_json::json!({"a1": failing}) };
        assert_eq!(report(&alone, "shop").await?.missing, ["distant", "refusing", "silent"]);
        let with_another = Editor { counts: serde_json::json!({"a1": failing, "b2": {}}) };
        assert_eq!(report(&with_another, "shop").await?.missing, ["refusing", "silent"]);
        Ok(())
    }
}
