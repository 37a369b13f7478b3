//! Controllers that depend on an extension API server: autoscaling, garbage collection and namespace deletion.

use std::net::TcpListener;
use std::sync::{Arc, OnceLock};

use apiserver_webhook::testing::{Server, json as respond};
use bytes::Bytes;
use serde_json::{Value, json};
use testkit::cluster::Cluster;

use crate::{cluster, field, wait};

const CUSTOM: &str = "/apis/custom.metrics.k8s.io/v1beta2";
const EXTERNAL: &str = "/apis/external.metrics.k8s.io/v1beta1";
const WARDLE: &str = "/apis/wardle.example.com/v1";

/// Serves three metrics with the value 100, and a resource without objects. `pod` has the metric of type `Pods`.
fn handle(request: &http::Request<Bytes>, pod: Option<&String>) -> http::Response<Bytes> {
    let values = |name: Option<&String>| {
        let item = json!({"describedObject": {"name": name.map_or("", String::as_str)}, "value": "100"});
        json!({"items": [item]})
    };
    let resources = |name: &str, kind: &str, verbs: Value| {
        let resource = json!({"name": name, "namespaced": true, "kind": kind, "verbs": verbs});
        json!({"resources": [resource]})
    };
    let path = request.uri().path();
    let is_autoscaler = request.headers()["x-remote-user"].as_bytes().ends_with(b":horizontal-pod-autoscaler");
    let body = match path.split_once("/namespaces/default/").unwrap_or((path, "")) {
        (CUSTOM, "") => resources("pods/requests", "MetricValueList", json!(["get"])),
        (EXTERNAL, "") => resources("queue", "ExternalMetricValueList", json!(["get"])),
        (WARDLE, "") => resources("flunders", "Flunder", json!(["get", "list", "delete"])),
        (CUSTOM, "pods/*/requests") if is_autoscaler => values(pod),
        (CUSTOM, "services/adapter/hits") | (EXTERNAL, "queue") if is_autoscaler => values(None),
        _ if path.ends_with("/flunders") => json!({"metadata": {}, "items": []}),
        _ => return respond(404, json!({"status": "Failure", "reason": "NotFound", "code": 404}).to_string()),
    };
    respond(200, body.to_string())
}

/// Starts the server on the node's address, and registers it through a Service without a selector.
fn start(cluster: &Cluster, runtime: &tokio::runtime::Runtime, pod: Arc<OnceLock<String>>) -> Server {
    let (namespace, ip) = (cluster.network.open().unwrap(), cluster.network.ip.clone());
    let bind = move || testkit::load::enter(&namespace).map(|()| TcpListener::bind((ip, 0)).unwrap());
    let listener = std::thread::spawn(bind).join().unwrap().unwrap();
    let ca = std::fs::read_to_string(cluster.dir.join("pki/front-proxy-ca.crt")).unwrap();
    let builder = Server::builder().name("adapter.default.svc").client_ca(ca).listener(listener);
    let server = runtime.block_on(builder.start(move |request| std::future::ready(handle(&request, pod.get()))));
    let mut objects = vec![
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "adapter"},
            "spec": {"ports": [{"name": "https", "port": 443}]}}),
        json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
            "metadata": {"name": "adapter", "labels": {"kubernetes.io/service-name": "adapter"}},
            "endpoints": [{"addresses": [cluster.network.ip]}], "ports": [{"name": "https", "port": server.port()}]}),
    ];
    for root in [CUSTOM, EXTERNAL, WARDLE] {
        let (group, version) = root["/apis/".len()..].split_once('/').unwrap();
        objects.push(json!({"apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
            "metadata": {"name": format!("{version}.{group}")},
            "spec": {"group": group, "version": version, "groupPriorityMinimum": 100, "versionPriority": 100,
                "caBundle": server.ca_bundle(), "service": {"namespace": "default", "name": "adapter"}}}));
    }
    apply(cluster, &objects);
    server
}

fn apply(cluster: &Cluster, objects: &[Value]) {
    cluster.apply(&json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string()).unwrap();
}

fn deployment(name: &str) -> Value {
    let container = json!({"name": "main", "image": "shell:dev", "command": ["sleep", "3600"]});
    let template = json!({"metadata": {"labels": {"app": name}}, "spec": {"containers": [container]}});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
        "spec": {"selector": {"matchLabels": {"app": name}}, "template": template}})
}

/// An autoscaler of the Deployment with the same name as the metric's field, such as `pods`.
fn autoscaler(type_: &str, source: Value) -> Value {
    let name = type_.to_lowercase();
    json!({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": name},
        "spec": {"scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": name},
            "maxReplicas": 2, "metrics": [{"type": type_, name.as_str(): source}]}})
}

#[test]
#[ignore = "needs root, 1 node"]
fn controllers_use_an_extension_server_and_cope_when_it_is_down() {
    let (cluster, runtime, pod) = (cluster(), tokio::runtime::Runtime::new().unwrap(), Arc::new(OnceLock::new()));
    let _server = start(&cluster, &runtime, Arc::clone(&pod));
    let targets = ["deployment/pods", "deployment/object", "deployment/external"];
    let owner = json!({"apiVersion": "wardle.example.com/v1", "kind": "Flunder", "name": "gone", "uid": "1"});
    let orphan =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "orphan", "ownerReferences": [owner]}});
    apply(&cluster, &[deployment("pods"), deployment("object"), deployment("external"), orphan]);
    wait(&cluster, &["apiservices", "--all", "--for=condition=Available"]);
    wait(&cluster, &[&targets[..], &["--for=jsonpath={.status.readyReplicas}=1"]].concat());
    let pods = cluster.get(&["pods", "-l", "app=pods"]).unwrap();
    pod.set(pods["items"][0]["metadata"]["name"].as_str().unwrap().to_owned()).unwrap();

    let (average, value) =
        (json!({"type": "AverageValue", "averageValue": "10"}), json!({"type": "Value", "value": "10"}));
    let service = json!({"apiVersion": "v1", "kind": "Service", "name": "adapter"});
    let autoscalers = [
        autoscaler("Pods", json!({"metric": {"name": "requests"}, "target": average})),
        autoscaler("Object", json!({"metric": {"name": "hits"}, "describedObject": service, "target": value})),
        autoscaler("External", json!({"metric": {"name": "queue"}, "target": value})),
    ];
    apply(&cluster, &autoscalers);
    wait(&cluster, &[&targets[..], &["--for=jsonpath={.spec.replicas}=2"]].concat());
    // The garbage collector asks the extension server for the owner.
    wait(&cluster, &["configmap/orphan", "--for=delete"]);

    // While the server is down, a namespace is emptied, and waits only for the API that could have objects in it.
    cluster.kubectl(&["delete", "endpointslice/adapter"]).unwrap();
    let remote = ["v1.wardle.example.com", "v1beta2.custom.metrics.k8s.io", "v1beta1.external.metrics.k8s.io"];
    wait(&cluster, &[&["apiservices"], &remote[..], &["--for=condition=Available=false"]].concat());
    cluster.kubectl(&["create", "namespace", "team"]).unwrap();
    cluster.kubectl(&["create", "configmap", "content", "-n", "team"]).unwrap();
    cluster.kubectl(&["delete", "namespace", "team", "--wait=false"]).unwrap();
    wait(&cluster, &["namespace/team", "--for=condition=NamespaceDeletionDiscoveryFailure"]);
    let message = field(&cluster, "namespace/team", "{.status.conditions[0].message}");
    assert!(message.contains("1 failing") && message.contains("wardle.example.com/v1"), "{message}");
    wait(&cluster, &["configmap/content", "-n", "team", "--for=delete"]);
    cluster.kubectl(&["delete", "apiservice", remote[0]]).unwrap();
    wait(&cluster, &["namespace/team", "--for=delete"]);
}
