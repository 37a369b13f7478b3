//! The garbage collector finds an API that was added while its watch of the APIs was interrupted.

use kube::Client;
use kube::client::Body;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::plane::Plane;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const THINGS: &str = "/apis/example.com/v1/namespaces/default/things";

/// Holds back the watches of one collection, and then ends them with 410.
#[derive(Clone)]
struct Interruption {
    path: &'static str,
    begun: CancellationToken,
    ended: CancellationToken,
}

impl Interruption {
    fn wrap(&self, client: Client) -> Client {
        let interruption = self.clone();
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let (client, Self { path, begun, ended }) = (client.clone(), interruption.clone());
            async move {
                let is_watch = request.uri().query().is_some_and(|query| query.contains("watch=true"));
                if !is_watch || request.uri().path() != path || ended.is_cancelled() {
                    return client.send(request).await;
                }
                begun.cancel();
                ended.cancelled().await;
                let status = json!({"kind": "Status", "status": "Failure", "code": 410, "reason": "Expired"});
                Ok(http::Response::builder().status(410).body(Body::from(status.to_string().into_bytes())).unwrap())
            }
        });
        Client::new(service, "default")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kind_that_no_watch_has_shown_is_collected() {
    let ended = CancellationToken::new();
    let interruption = |path| Interruption { path, begun: CancellationToken::new(), ended: ended.clone() };
    let watches = [DEFINITIONS, SERVICES].map(interruption);
    let wrappers = watches.clone();
    let wrap = move |client| wrappers.iter().fold(client, |client, watch| watch.wrap(client));
    let plane = Plane::with_clients("garbagecollector,serviceaccount", wrap).await;
    for watch in &watches {
        tokio::time::timeout(super::plane::TIMEOUT, watch.begun.cancelled()).await.unwrap();
    }

    let version = json!({"name": "v1", "served": true, "storage": true,
        "schema": {"openAPIV3Schema": {"type": "object"}}});
    let spec = json!({"group": "example.com", "scope": "Namespaced", "versions": [version],
        "names": {"plural": "things", "kind": "Thing"}});
    plane.create(DEFINITIONS, json!({"metadata": {"name": "things.example.com"}, "spec": spec})).await;
    plane.wait_for(THINGS, Value::is_object).await;
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "gone", "uid": "gone"});
    let metadata = json!({"name": "orphan", "ownerReferences": [owner]});
    plane.create(THINGS, json!({"apiVersion": "example.com/v1", "kind": "Thing", "metadata": metadata})).await;

    ended.cancel();
    plane.wait_for(THINGS, |list| list["items"] == json!([])).await;
    plane.stop().await;
}
