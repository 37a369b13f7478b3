//! The demo's API objects: manifests/hello.yaml, adapted to the demo's namespace, image and node.

use anyhow::{Context as _, Result, bail};
use json::{Value, json};
use views::core::v1::Namespace;

const HELLO: &str = include_str!("../../../manifests/hello.yaml");

/// The namespace of all demo objects.
pub const NAMESPACE: &str = "cox-demo";
/// The name of the Deployment and the Service.
pub const NAME: &str = "hello";
/// The demo's field manager, and the value of the label that marks its namespace.
pub const MANAGER: &str = "cox-demo";
const MANAGED_BY: &str = "app.kubernetes.io/managed-by";

/// API paths of the demo's objects.
pub const NAMESPACE_PATH: &str = "/api/v1/namespaces/cox-demo";
pub const DEPLOYMENT_PATH: &str = "/apis/apps/v1/namespaces/cox-demo/deployments/hello";
pub const SERVICE_PATH: &str = "/api/v1/namespaces/cox-demo/services/hello";

/// An object and the API path to apply it to.
pub struct Object {
    pub path: &'static str,
    pub body: Value,
}

/// Whether `cox demo` created this Namespace.
pub fn is_managed(namespace: Namespace<'_>) -> bool {
    namespace.metadata().labels().get(MANAGED_BY) == Some(MANAGER)
}

/// The objects to apply, in order. The Pods are restricted to `node`, the only node that has `image`.
pub fn objects(image: &str, node: &str) -> Result<Vec<Object>> {
    let metadata = json!({"name": NAMESPACE, "labels": {MANAGED_BY: MANAGER}});
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
    let mut objects = vec![Object { path: NAMESPACE_PATH, body: namespace }];
    for document in api::yaml::parse_all(HELLO.as_bytes()).context("parse the built-in manifest")? {
        let mut body = document.value;
        let path = match views::Object::of(&body).kind() {
            "Deployment" => {
                adapt_deployment(&mut body["spec"], image, node);
                DEPLOYMENT_PATH
            }
            "Service" => SERVICE_PATH,
            kind => bail!("the built-in manifest has an unexpected kind {kind}"),
        };
        objects.push(Object { path, body });
    }
    Ok(objects)
}

fn adapt_deployment(spec: &mut Value, image: &str, node: &str) {
    // Outdated images are removed, so a rollback could not work.
    spec["revisionHistoryLimit"] = json!(0);
    spec["paused"] = json!(false);
    let pod = &mut spec["template"]["spec"];
    pod["containers"][0]["image"] = json!(image);
    // Unlike `nodeName`, affinity goes through the scheduler, which respects cordons and reports why a Pod cannot run.
    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
    pod["affinity"] =
        json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}});
}
