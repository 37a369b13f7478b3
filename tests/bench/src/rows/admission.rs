//! Creating Pods through an admission webhook, and through CEL policies.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::api::{creating, object, path};
use crate::http::Verb;
use crate::load::{self, CLIENTS};
use crate::meter::Figure;
use crate::side::Target;
use crate::webhook::{self, LABEL};

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
const POLICIES: &str = include_str!("policies.yaml");
/// How long a configuration may take to come into force.
const TIMEOUT: Duration = Duration::from_secs(60);

/// What a row configures, and how it sees that this is in force.
#[derive(Default)]
struct Setup {
    /// Each object with its resource.
    objects: Vec<(&'static str, Value)>,
    /// Pods, each with a text that the response to its creation must contain.
    probes: Vec<(Value, String)>,
}

/// Pods created per second through a mutating webhook that adds a label. The API server must be on this machine.
pub async fn webhook(target: &Target) -> Result<Figure> {
    let (namespace, server) = (target.namespace().await?, webhook::start().await?);
    let webhook = json!({
        "name": "label.bench.example", "clientConfig": server.client_config("/mutate"), "rules": rules(),
        "namespaceSelector": selector(&namespace), "sideEffects": "None", "admissionReviewVersions": ["v1"],
    });
    let configuration = json!({"metadata": {"name": namespace}, "webhooks": [webhook]});
    let setup = Setup {
        objects: vec![("mutatingwebhookconfigurations", configuration)],
        probes: vec![(pod()?, format!(r#""{LABEL}":"true""#))],
    };
    measure(target, &namespace, setup).await
}

/// Pods created per second through the ten ValidatingAdmissionPolicies of `policies.yaml`.
pub async fn policies(target: &Target) -> Result<Figure> {
    let (namespace, mut setup) = (target.namespace().await?, Setup::default());
    for policy in serde_saphyr::from_str::<Vec<Value>>(POLICIES).context("parse policies.yaml")? {
        let name = format!("{namespace}-{}", policy["name"].as_str().context("a policy has no name")?);
        let containers = "object.spec.containers + object.spec.?initContainers.orValue([])";
        let spec = json!({
            "matchConstraints": {"resourceRules": rules()},
            "variables": [{"name": "containers", "expression": containers}],
            "validations": [{"expression": policy["expression"], "message": format!("violates {name}")}],
        });
        setup.objects.push(("validatingadmissionpolicies", json!({"metadata": {"name": name}, "spec": spec})));
        let matched = json!({"namespaceSelector": selector(&namespace)});
        let spec = json!({"policyName": name, "validationActions": ["Deny"], "matchResources": matched});
        setup.objects.push(("validatingadmissionpolicybindings", json!({"metadata": {"name": name}, "spec": spec})));
        let mut violating = pod()?;
        match policy["violation"].get("container") {
            Some(patch) => merge(&mut violating["spec"]["containers"][0], patch),
            None => merge(&mut violating, &policy["violation"]),
        }
        setup.probes.push((violating, format!("violates {name}")));
    }
    measure(target, &namespace, setup).await
}

fn pod() -> Result<Value> {
    Ok(serde_json::from_str(&object("pods", "probe"))?)
}

fn rules() -> Value {
    json!([{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"], "operations": ["CREATE"]}])
}

fn selector(namespace: &str) -> Value {
    json!({"matchLabels": {"kubernetes.io/metadata.name": namespace}})
}

fn merge(value: &mut Value, patch: &Value) {
    match patch.as_object() {
        Some(fields) => fields.iter().for_each(|(name, patch)| merge(&mut value[name], patch)),
        None => *value = patch.clone(),
    }
}

/// Measures with the setup in force, and removes it even if that fails.
async fn measure(target: &Target, namespace: &str, setup: Setup) -> Result<Figure> {
    let access = target.access()?;
    let rate = async {
        let mut connection = access.connect().await?;
        for (resource, object) in &setup.objects {
            connection.json(Verb::Post, &format!("{GROUP}/{resource}"), object.to_string().as_bytes()).await?;
        }
        let (dry_run, start) = (format!("{}?dryRun=All", path(namespace, "pods")), Instant::now());
        for (pod, expected) in &setup.probes {
            loop {
                let mut body = Vec::new();
                connection.request(Verb::Post, &dry_run, pod.to_string().as_bytes(), Some(&mut body)).await?;
                let body = String::from_utf8_lossy(&body);
                if body.contains(expected) {
                    break;
                }
                ensure!(start.elapsed() < TIMEOUT, "admission is not in force: expected {expected} in {body}");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        load::metered(target, CLIENTS, creating(namespace, "pods")).await
    };
    let rate = rate.await;
    let mut connection = access.connect().await?;
    for (resource, object) in setup.objects.iter().rev() {
        let path = format!("{GROUP}/{resource}/{}", object["metadata"]["name"].as_str().unwrap_or_default());
        let (code, _) = connection.request(Verb::Delete, &path, b"", None).await?;
        ensure!(matches!(code, 200 | 404), "delete {path}: status {code}");
    }
    rate
}
