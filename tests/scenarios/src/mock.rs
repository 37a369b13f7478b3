//! What the API server calls during scenarios: a validating webhook, and the resource and external metrics APIs.

use std::time::Duration;

use anyhow::{Context, Result};
use jiff::Timestamp;
use reference::https::Server;
use serde_json::{Value, json};

use crate::api::USER;
use crate::object::{Kind, Object as _};
use crate::world::World;

/// The webhook is called only for namespaces with this label.
pub const WEBHOOK_LABEL: &str = "webhook";
const METRICS_GROUPS: [&str; 2] = ["metrics.k8s.io", "external.metrics.k8s.io"];

/// Starts the server and registers it with the API server.
pub async fn start(world: &World) -> Result<Server> {
    let shared = world.clone();
    let server = Server::start(move |uri, body| {
        let world = shared.clone();
        async move {
            let response = match uri.path() {
                "/validate" => review(&world, &serde_json::from_slice(&body).ok()?).await,
                path => metrics(&world, path),
            };
            Some(response?.to_string())
        }
    });
    let server = server.await?;
    let resources = ["pods", "pods/binding", "replicasets", "replicasets/status", "endpointslices", "jobs/status"];
    let webhook = json!({
        "name": "scenarios.example.com", "clientConfig": server.client_config("/validate"),
        "admissionReviewVersions": ["v1"], "sideEffects": "None", "timeoutSeconds": 30,
        "namespaceSelector": {"matchLabels": {WEBHOOK_LABEL: "true"}},
        "rules": [{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": resources}],
    });
    let service = json!({"type": "ExternalName", "externalName": "localhost"});
    let mut objects = vec![
        (
            "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
            json!({"metadata": {"name": "scenarios"}, "webhooks": [webhook]}),
        ),
        ("/api/v1/namespaces/default/services", json!({"metadata": {"name": "metrics"}, "spec": service})),
    ];
    for group in METRICS_GROUPS {
        let spec = json!({"group": group, "version": "v1beta1", "groupPriorityMinimum": 100, "versionPriority": 100,
            "insecureSkipTLSVerify": true, "service": {"namespace": "default", "name": "metrics", "port": server.port}});
        let object = json!({"metadata": {"name": format!("v1beta1.{group}")}, "spec": spec});
        objects.push(("/apis/apiregistration.k8s.io/v1/apiservices", object));
    }
    for (path, object) in objects {
        world.api.post(path, &object).await?.json().with_context(|| format!("create {path}"))?;
    }
    Ok(server)
}

async fn review(world: &World, review: &Value) -> Option<Value> {
    let request = &review["request"];
    let resource = format!("{}/{}", request.text("/resource/resource"), request.text("/subResource"));
    let write = format!("{} {}", request.text("/operation"), resource.trim_end_matches('/'));
    let scope = world.scope(request.text("/namespace"))?;
    let rule = scope.state.lock().rules.iter().find(|rule| rule.write == write).cloned();
    let mut response = json!({"uid": request["uid"], "allowed": true});
    match rule.filter(|_| request.text("/userInfo/username") != USER).map(|rule| rule.delay) {
        Some(Some(delay)) => tokio::time::sleep(Duration::from_millis(delay)).await,
        Some(None) => response = json!({"uid": request["uid"], "allowed": false, "status": {"code": 403}}),
        None => {}
    }
    Some(json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response}))
}

fn metrics(world: &World, path: &str) -> Option<Value> {
    let parts: Vec<&str> = path.split('/').skip(1).collect();
    let (group, rest) = match parts.as_slice() {
        ["apis", group, "v1beta1", rest @ ..] => (*group, rest),
        _ => return None,
    };
    let is_external = group == METRICS_GROUPS[1];
    let (name, kind) = if is_external { ("load", "ExternalMetricValueList") } else { ("pods", "PodMetrics") };
    let version = format!("{group}/v1beta1");
    let ["namespaces", namespace, _] = rest else {
        let resource = json!({"name": name, "singularName": "", "namespaced": true, "kind": kind, "verbs": ["get"]});
        return Some(
            json!({"apiVersion": "v1", "kind": "APIResourceList", "groupVersion": version, "resources": [resource]}),
        );
    };
    let (scope, now) = (world.scope(namespace)?, format!("{:.0}", Timestamp::now()));
    let state = scope.state.lock();
    if is_external {
        let item = json!({"metricName": name, "metricLabels": {}, "timestamp": now, "value": state.load.to_string()});
        return Some(json!({"apiVersion": version, "kind": kind, "metadata": {}, "items": [item]}));
    }
    let ready: Vec<&Value> = state.objects.of(Kind::Pod).filter(|pod| pod.is_ready() && pod.is_active()).collect();
    let share = state.load / ready.len().max(1) as u64;
    let sample = |pod: &&Value| {
        let usage = json!({"cpu": format!("{share}m"), "memory": format!("{share}Mi")});
        let metadata = json!({"name": pod.name(), "namespace": namespace, "labels": pod["metadata"]["labels"]});
        json!({"metadata": metadata, "timestamp": now, "window": "1s", "containers": [{"name": "app", "usage": usage}]})
    };
    let items: Vec<Value> = ready.iter().map(sample).collect();
    Some(json!({"apiVersion": version, "kind": "PodMetricsList", "metadata": {}, "items": items}))
}
