//! What controllers do while one of their watches is held back, and after it has expired.

use kube::Client;
use kube::client::Body;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::plane::Plane;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const API_SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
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
    let watches = [DEFINITIONS, API_SERVICES].map(interruption);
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

#[tokio::test(flavor = "multi_thread")]
async fn the_slice_of_a_deleted_service_is_not_recreated_from_a_stale_cache() {
    const SERVICES: &str = "/api/v1/namespaces/default/services";
    let interruption =
        || Interruption { path: "/api/v1/services", begun: CancellationToken::new(), ended: CancellationToken::new() };
    // The list after the first watch shows the Services, and the second watch shows nothing.
    let (first, second) = (interruption(), interruption());
    let (begun, ended) = (first.begun.clone(), first.ended.clone());
    let wrap = move |client| first.wrap(second.wrap(client));
    let plane = Plane::with_clients("endpointslice,serviceaccount", wrap).await;
    tokio::time::timeout(super::plane::TIMEOUT, begun.cancelled()).await.unwrap();
    for name in ["deleted", "live"] {
        let spec = json!({"selector": {"app": name}, "ports": [{"port": 80}]});
        plane.create(SERVICES, json!({"metadata": {"name": name, "finalizers": ["a.b/c"]}, "spec": spec})).await;
    }
    ended.cancel();

    let slices_of = |service: &str| format!("{SLICES}?labelSelector=kubernetes.io/service-name%3D{service}");
    let delete_slice = async |service: &str| {
        let list = plane.wait_for(&slices_of(service), |list| list["items"][0].is_object()).await;
        plane.delete(&format!("{SLICES}/{}", list["items"][0]["metadata"]["name"].as_str().unwrap())).await;
    };
    plane.wait_for(&slices_of("deleted"), |list| list["items"][0].is_object()).await;
    plane.delete(&format!("{SERVICES}/deleted")).await;
    // The other Service's slice comes back twice, which gives the controller time for the first.
    for service in ["deleted", "live", "live", "live"] {
        delete_slice(service).await;
    }
    assert_eq!(plane.wait_for(&slices_of("deleted"), Value::is_object).await["items"], json!([]));
    plane.stop().await;
}
