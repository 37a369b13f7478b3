//! Garbage collection and namespace deletion for a custom resource whose preferred version needs a conversion webhook.

use std::net::TcpListener;

use apiserver_webhook::testing::{Server, json as respond};
use bytes::Bytes;
use serde_json::{Value, json};
use testkit::cluster::Cluster;

use crate::{COX, field, wait};

/// `server` in v1 is `host` in v2.
fn convert(request: &http::Request<Bytes>) -> http::Response<Bytes> {
    let mut review: Value = serde_json::from_slice(request.body()).unwrap();
    let mut request = review["request"].take();
    let desired = request["desiredAPIVersion"].take();
    let (from, to) = if desired == "example.com/v2" { ("server", "host") } else { ("host", "server") };
    for object in request["objects"].as_array_mut().unwrap() {
        object[to] = object[from].take();
        object["apiVersion"] = desired.clone();
    }
    review["response"] =
        json!({"uid": request["uid"], "result": {"status": "Success"}, "convertedObjects": request["objects"]});
    respond(200, review.to_string())
}

fn definition(server: &Server) -> Value {
    let version = |name: &str, field: &str| {
        json!({"name": name, "served": true, "storage": name == "v1",
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {field: {"type": "string"}}}}})
    };
    let client_config = json!({"caBundle": server.ca_bundle(), "service": {"namespace": "default", "name": "hook"}});
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "foos.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "foos", "kind": "Foo"},
            "versions": [version("v1", "server"), version("v2", "host")],
            "conversion": {"strategy": "Webhook",
                "webhook": {"conversionReviewVersions": ["v1"], "clientConfig": client_config}}}})
}

fn foo(namespace: &str, name: &str, owners: &[Value]) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Foo", "server": "one",
        "metadata": {"namespace": namespace, "name": name, "ownerReferences": owners}})
}

#[test]
#[ignore = "needs root, 1 node"]
fn controllers_delete_converted_objects_and_report_a_missing_webhook() {
    let (cluster, runtime) = (Cluster::up(COX, &[]).unwrap(), tokio::runtime::Runtime::new().unwrap());
    let apply = |object: &Value| drop(cluster.apply(&object.to_string()).unwrap());
    let (namespace, ip) = (cluster.network.open().unwrap(), cluster.network.ip.clone());
    let bind = move || testkit::load::enter(&namespace).map(|()| TcpListener::bind((ip, 0)).unwrap());
    let builder =
        Server::builder().name("hook.default.svc").listener(std::thread::spawn(bind).join().unwrap().unwrap());
    let server = runtime.block_on(builder.start(|request| std::future::ready(convert(&request))));
    apply(&json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "team"}},
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "hook"}, "spec": {"ports": [{"port": 443}]}},
        definition(&server),
    ]}));
    wait(&cluster, &["crd/foos.example.com", "--for=condition=Established"]);

    // The Service has no endpoints yet. Objects can be written in v1, but the controllers read v2.
    apply(&foo("default", "owner", &[]));
    let uid = field(&cluster, "foos.v1.example.com/owner", "{.metadata.uid}");
    let owner = json!({"apiVersion": "example.com/v1", "kind": "Foo", "name": "owner", "uid": uid});
    apply(&foo("default", "child", &[owner]));
    apply(&foo("team", "a", &[]));
    cluster.kubectl(&["delete", "namespace", "team", "--wait=false"]).unwrap();
    wait(&cluster, &["namespace/team", "--for=condition=NamespaceDeletionContentFailure"]);
    let message = field(&cluster, "namespace/team", "{.status.conditions[*].message}");
    assert!(message.contains(r#"no endpoints available for service "hook""#), "{message}");

    apply(&json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": "hook", "labels": {"kubernetes.io/service-name": "hook"}},
        "endpoints": [{"addresses": [cluster.network.ip]}], "ports": [{"port": server.port()}]}));
    assert_eq!(field(&cluster, "foos/child", "{.apiVersion} {.host}"), "example.com/v2 one");
    wait(&cluster, &["namespace/team", "--for=delete"]);
    cluster.kubectl(&["delete", "foos/owner"]).unwrap();
    wait(&cluster, &["foos/child", "--for=delete"]);
}
