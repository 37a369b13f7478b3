//! The ServiceCIDR of the server's own network says that it is ready, unless somebody knows better (upstream's
//! `defaultservicecidr`).

use std::sync::Arc;

use api::{Object, object, time};
use json::{Value, json};

use super::writer::{Writer, read};
use crate::bootstrap::{Failure, SERVICE_NETWORK};
use crate::pipeline::prepare;
use crate::server::Shared;

const WRITER: &str = "kubernetes-service-cidr-controller";

/// Writes the condition where there is none.
pub async fn settle(server: &Arc<Shared>) -> Result<(), Failure> {
    let rows = server.rows.load_full();
    let Some(row) = rows.find("networking.k8s.io", "v1", "servicecidrs") else { return Ok(()) };
    let network = row.cache.get(&row.key("", SERVICE_NETWORK)).and_then(|cached| read(&cached));
    let own = server.settings.service_cidrs();
    let Some(network) = network.filter(|network| !object::is_terminating(network)) else { return Ok(()) };
    if object::at(&network, &["spec", "cidrs"]) != Some(&own) {
        tracing::warn!(%own, "ServiceCIDR {SERVICE_NETWORK} differs from the configured Service network");
        return Ok(());
    }
    if is_told(&network) {
        return Ok(());
    }
    let condition = json!({"type": "Ready", "status": "True", "reason": "",
        "message": "Kubernetes default Service CIDR is ready", "lastTransitionTime": time::rfc3339(prepare::now())});
    let status = json!({"apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR",
        "metadata": {"name": SERVICE_NETWORK}, "status": {"conditions": [condition]}});
    Writer::new(server, row, WRITER).apply_status(SERVICE_NETWORK, &status).await
}

/// Whether somebody has said that it is ready, or that it is not.
fn is_told(network: &Object) -> bool {
    let conditions = object::at(network, &["status", "conditions"]).and_then(Value::as_array).into_iter().flatten();
    conditions.filter(|condition| condition["type"] == "Ready").any(|condition| condition["status"] != "Unknown")
}
