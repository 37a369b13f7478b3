//! Who may have devices for administration, bind claims to devices, and say how devices do.

use std::collections::BTreeSet;

use api::object::at;
use api::{ErrorList, FieldError, Gvr, Object, Path};
use apiserver_auth::{Attributes, Objects as _, authorize};
use json::Value;

use crate::pipeline::Call;

/// A namespace whose claims may have devices that others use.
const ADMIN_LABEL: &str = "resource.kubernetes.io/admin-access";
/// What a service account's token says of the node that it is for.
const NODE_KEY: &str = "authentication.kubernetes.io/node-name";

fn list<'a>(object: &'a Object, path: &[&str]) -> &'a [Value] {
    at(object, path).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

pub fn check(call: &Call<'_>, new: &Object, old: Option<&Object>, errors: &mut ErrorList) {
    if let Some(path) = new_admin_access(call, new, old) {
        administration(call, &path, errors);
    }
    if let Some(old) = old.filter(|_| call.row.gvr.resource == "resourceclaims" && call.subresource == "status") {
        status(call, new, old, errors);
    }
}

/// The first field by which a write requests or grants admin access, which the namespace must allow.
pub fn new_admin_access(call: &Call<'_>, new: &Object, old: Option<&Object>) -> Option<Path> {
    const RESULTS: [&str; 4] = ["status", "allocation", "devices", "results"];
    let spec: &[&str] = match call.row.gvr.resource.as_str() {
        "resourceclaims" => &["spec", "devices", "requests"],
        "resourceclaimtemplates" => &["spec", "spec", "devices", "requests"],
        _ => return None,
    };
    let Some(old) = old else {
        let wants = |request: &Value| {
            [request.pointer("/exactly/adminAccess"), request.get("adminAccess")].contains(&Some(&Value::Bool(true)))
        };
        let at = list(new, spec).iter().position(wants)?;
        return Some(Path::new("spec").child("devices").child("requests").index(at).child("adminAccess"));
    };
    let granted = |claim| list(claim, &RESULTS).iter().position(|r| r.get("adminAccess") == Some(&Value::Bool(true)));
    let at = granted(new).filter(|_| call.subresource == "status" && granted(old).is_none())?;
    Some(Path::new("status").child("allocation").child("devices").child("results").index(at).child("adminAccess"))
}

fn administration(call: &Call<'_>, path: &Path, errors: &mut ErrorList) {
    let namespace = call.server.get(&Gvr::new("", "v1", "namespaces"), "", call.namespace);
    let label = namespace.as_ref().and_then(|namespace| at(namespace, &["metadata", "labels", ADMIN_LABEL]));
    if label.is_none_or(|label| label != "true") {
        let why =
            format!("admin access to devices requires the `{ADMIN_LABEL}: true` label on the containing namespace");
        errors.push(FieldError::forbidden(path, why));
    }
}

fn status(call: &Call<'_>, new: &Object, old: &Object, errors: &mut ErrorList) {
    let path = Path::new("status");
    let differs = |key: &str| at(new, &["status", key]) != at(old, &["status", key]);
    if differs("allocation") || differs("reservedFor") {
        let asked = Attributes { subresource: "binding", ..claims(call, call.verb) };
        if let Err(refusal) = authorize::check(&*call.server.access.authorizer, &asked, &**call.server) {
            let why = format!(
                "changing status.allocation or status.reservedFor requires resource=\"resourceclaims/binding\", \
                 verb={:?} permission: {}",
                call.verb, refusal.message
            );
            errors.push(FieldError::forbidden(&path.child("allocation"), why));
        }
    }
    if at(new, &["status", "allocation"]).is_some_and(|allocation| !allocation.is_null()) {
        drivers(call, new, old, &path.child("devices"), errors);
    }
}

fn claims<'a>(call: &'a Call<'_>, verb: &'a str) -> Attributes<'a> {
    let gvr = &call.row.gvr;
    Attributes { version: &gvr.version, ..Attributes::resource(call.user, verb, &gvr.group, &gvr.resource) }
}

/// Each driver says how its own devices do; one on the devices' node needs less for it than one elsewhere.
fn drivers(call: &Call<'_>, new: &Object, old: &Object, path: &Path, errors: &mut ErrorList) {
    let [after, before] = [new, old].map(|claim| list(claim, &["status", "devices"]));
    let only = |these: &'_ [Value], those: &[Value]| -> Vec<String> {
        let changed = these.iter().filter(|device| !those.contains(device));
        changed.filter_map(|device| Some(device.get("driver")?.as_str()?.to_owned())).collect()
    };
    let changed: BTreeSet<String> = only(after, before).into_iter().chain(only(before, after)).collect();
    let mut verbs = vec![format!("arbitrary-node:{}", call.verb)];
    if is_on_node(call, new) {
        verbs.insert(0, format!("associated-node:{}", call.verb));
    }
    for driver in &changed {
        let refusals = verbs.iter().map(|verb| {
            let own =
                Attributes { subresource: "driver", namespace: call.namespace, name: driver, ..claims(call, verb) };
            authorize::check(&*call.server.access.authorizer, &own, &**call.server).err()
        });
        let refusals: Vec<_> = refusals.collect();
        if let Some(Some(refusal)) = refusals.first().filter(|_| refusals.iter().all(Option::is_some)) {
            let why = format!(
                "changing status.devices requires resource=\"resourceclaims/driver\", verb=\"[{}]\" permission: {}",
                verbs.join(" "),
                refusal.message
            );
            errors.push(FieldError::forbidden(path, why));
        }
    }
}

/// Whether a service account asks whose token is for the one node that the claim's devices are on.
fn is_on_node(call: &Call<'_>, claim: &Object) -> bool {
    let terms = list(claim, &["status", "allocation", "nodeSelector", "nodeSelectorTerms"]);
    let [term] = terms else { return false };
    let fields = term.get("matchFields").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    let ([field], None) = (fields, term.get("matchExpressions")) else { return false };
    let own = call.user.extra.get(NODE_KEY).map_or(&[][..], Vec::as_slice);
    call.user.service_account_name().is_some()
        && field["key"] == "metadata.name"
        && field["operator"] == "In"
        && matches!((own, &field["values"]), ([own], Value::Array(nodes)) if nodes.len() == 1 && nodes[0] == own.as_str())
}
