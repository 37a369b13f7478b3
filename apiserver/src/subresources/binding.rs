//! `binding`: the scheduler's decision, written into the Pod.

use api::{Object, Status, object};
use bytes::Bytes;
use json::{Value, json};

use crate::http::Response;
use crate::pipeline::attempts::{self, Attempt};
use crate::pipeline::commit::{self, Prepared};
use crate::pipeline::{Call, decode, prepare};

/// Answers `POST …/pods/NAME/binding`, and `POST …/bindings` with an empty `name`.
pub async fn handle(call: &Call<'_>, body: &Bytes, name: &str) -> Result<Response, Status> {
    let mut binding = super::decode_body(call, body)?;
    decode::settle_namespace(call, &mut binding)?;
    let binding = crate::admission::both(call, binding).await?;
    let named = object::name(&binding).to_owned();
    if !name.is_empty() && named != name {
        return Err(Status::bad_request("name in URL does not match name in Binding object"));
    }
    let name = if name.is_empty() { named.as_str() } else { name };
    let node = object::str_at(&binding, &["target", "name"]).to_owned();
    let kind = object::str_at(&binding, &["target", "kind"]);
    if !matches!(kind, "" | "Node") {
        let path = api::Path::new("target").child("kind");
        let error = api::FieldError::not_supported(&path, kind, &["Node", "<empty>"]);
        return Err(Status::unexpected(error.to_string()));
    }
    if node.is_empty() {
        let error = api::FieldError::required(&api::Path::new("target").child("name"), "");
        return Err(Status::unexpected(error.to_string()));
    }
    if let Some(why) = api::names::dns1123_subdomain(&node).into_iter().next() {
        let error = api::FieldError::invalid(&api::Path::new("target").child("name"), node.as_str(), why);
        return Err(Status::unexpected(error.to_string()));
    }
    bind(call, name, &node, &binding).await?;
    Ok(super::created(call))
}

async fn bind(call: &Call<'_>, name: &str, node: &str, binding: &Object) -> Result<(), Status> {
    let rows = call.server.rows.load();
    let row = rows.find("", "v1", "pods").cloned().ok_or_else(Status::no_such_path)?;
    drop(rows);
    let row = &*row;
    let bound = attempts::run(call, row, name, |cached| async move {
        let cached = cached.ok_or_else(|| Status::not_found("", "pods", name))?;
        let mut pod = cached.decode().map_err(Status::internal)?;
        check(&pod, name, binding)?;
        assign(&mut pod, node, binding);
        if call.params.dry_run {
            return Ok(Attempt::Unwritten(cached));
        }
        let prepared = Prepared::new(call.server, row, pod)?;
        Ok(Attempt::Sent(commit::put(call.server, row, prepared, cached.revision).await))
    });
    bound.await.map(drop)
}

fn check(pod: &Object, name: &str, binding: &Object) -> Result<(), Status> {
    let conflict = |why: &str| Status::conflict("", "pods/binding", name, why);
    for key in ["uid", "resourceVersion"] {
        let (given, stored) = (object::meta_str(binding, key), object::meta_str(pod, key));
        if !given.is_empty() && given != stored {
            let what = if key == "uid" { "UID" } else { "ResourceVersion" };
            return Err(conflict(&format!(
                "Precondition failed: {what} in precondition: {given}, {what} in object meta: {stored}"
            )));
        }
    }
    if object::is_terminating(pod) {
        return Err(conflict(&format!("pod {name} is being deleted, cannot be assigned to a host")));
    }
    let bound = object::str_at(pod, &["spec", "nodeName"]);
    if !bound.is_empty() {
        return Err(conflict(&format!("pod {name} is already assigned to node {bound:?}")));
    }
    let gates = object::at(pod, &["spec", "schedulingGates"]).and_then(Value::as_array);
    if gates.is_some_and(|g| !g.is_empty()) {
        return Err(conflict(&format!("pod {name} has non-empty .spec.schedulingGates")));
    }
    Ok(())
}

/// Writes node, annotations, labels and the PodScheduled condition.
fn assign(pod: &mut Object, node: &str, binding: &Object) {
    object::child_mut(pod, "spec").insert("nodeName", json!(node));
    for key in ["annotations", "labels"] {
        let given = object::metadata(binding).and_then(|m| m.get(key)).and_then(Value::as_object);
        if let Some(given) = given.filter(|given| !given.is_empty()) {
            object::child_mut(object::metadata_mut(pod), key).extend(given.clone());
        }
    }
    let condition = json!({"type": "PodScheduled", "status": "True", "lastProbeTime": null,
        "lastTransitionTime": api::time::rfc3339(prepare::now())});
    let status = object::child_mut(pod, "status");
    // The hint where the Pod might go has served its purpose.
    status.remove("nominatedNodeName");
    let conditions = status.entry("conditions").or_insert_with(|| json!([]));
    let Value::Array(conditions) = conditions else {
        *conditions = json!([condition]);
        return;
    };
    match conditions.iter_mut().find(|known| known["type"] == "PodScheduled") {
        Some(known) => *known = condition,
        None => conditions.push(condition),
    }
}
