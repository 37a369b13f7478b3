//! Builds the Pod with which the scheduler is asked whether an app can follow its volumes to a node.

use json::{Value, json};
use views::core::v1::Pod;

/// Ends the name and the UID of a simulated Pod. No real name has a colon.
pub const SUFFIX: &str = ":replacement";
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

/// A Pod like this one that has no node yet.
pub fn replacement(pod: Pod<'_>) -> Value {
    let mut copy = pod.json().clone();
    copy["metadata"]["name"] = format!("{}{SUFFIX}", pod.metadata().name()).into();
    copy["metadata"]["uid"] = format!("{}{SUFFIX}", pod.metadata().uid()).into();
    copy["spec"]["nodeName"] = Value::Null;
    copy["status"] = json!({});
    // It gets new claims for these, which no node holds yet.
    if let Some(volumes) = copy.pointer_mut("/spec/volumes").and_then(Value::as_array_mut) {
        volumes.retain(|volume| volume["ephemeral"].is_null());
    }
    copy
}

/// Removes the claims that move, which would tie the Pod to their present node.
pub fn without_claims(mut pod: Value, moves: &dyn Fn(&str) -> bool) -> Value {
    if let Some(volumes) = pod.pointer_mut("/spec/volumes").and_then(Value::as_array_mut) {
        volumes.retain(|volume| !volume["persistentVolumeClaim"]["claimName"].as_str().is_some_and(moves));
    }
    pod
}

/// Adds a requirement on the node's name to each term of the Pod's node affinity. `operator` is `In` or `NotIn`.
pub fn restricted(mut pod: Value, operator: &str, node: &str) -> Value {
    let items = |list: &Value| list.as_array().cloned().unwrap_or_default();
    let required = &mut pod["spec"]["affinity"]["nodeAffinity"][REQUIRED];
    let mut terms = items(&required["nodeSelectorTerms"]);
    terms.extend(terms.is_empty().then(|| json!({})));
    for term in &mut terms {
        let mut fields = items(&term["matchFields"]);
        fields.push(json!({"key": "metadata.name", "operator": operator, "values": [node]}));
        term["matchFields"] = Value::Array(fields);
    }
    required["nodeSelectorTerms"] = Value::Array(terms);
    pod
}
