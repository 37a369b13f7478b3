//! Rules of single kinds that need more than the object itself: who asks, what else there is, certificates. They come
//! after the kind's `validate` hook and add to its errors, as upstream's strategies do.
//!
//! Here belongs what compiles expressions of device selectors.

mod admission;
mod certificates;
mod devices;
mod pod_certificates;
mod secrets;

use api::{ErrorList, Object};
use apiserver_auth::{Attributes, Decision};

use crate::pipeline::Call;

/// Adds what is wrong with an object as it will be stored.
pub fn check(call: &Call<'_>, new: &Object, old: Option<&Object>, errors: &mut ErrorList) {
    match call.row.gvr.group.as_str() {
        "admissionregistration.k8s.io" => admission::check(call, new, old, errors),
        "certificates.k8s.io" => certificates::check(call, new, old, errors),
        "resource.k8s.io" => devices::check(call, new, old, errors),
        _ => {}
    }
}

/// Whether [`check`] grants a right by what another object says, so that the caches must be current.
pub fn reads_other_objects(call: &Call<'_>, new: &Object, old: Option<&Object>) -> bool {
    match call.row.gvr.group.as_str() {
        "admissionregistration.k8s.io" => admission::reads_policy(call, new, old),
        "resource.k8s.io" => devices::new_admin_access(call, new, old).is_some(),
        _ => false,
    }
}

/// What a valid object is warned of besides what its kind's `warnings` hook says.
pub fn warning(call: &Call<'_>, new: &Object) -> Option<String> {
    let gvr = &call.row.gvr;
    if gvr.group.is_empty() && gvr.resource == "secrets" { secrets::warning(new) } else { None }
}

/// Whether whoever makes the request may do something else too.
fn may(call: &Call<'_>, attributes: &Attributes<'_>) -> Decision {
    call.server.access.authorizer.authorize(attributes, &**call.server)
}
