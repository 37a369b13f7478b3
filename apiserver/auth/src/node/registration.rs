//! What a node may request while it has no Node: only what it takes to register one.
//!
//! The rule comes before every authorizer, so neither a role of `system:nodes` nor a webhook can widen it.

use super::LEASE_NAMESPACE;
use crate::authorize::{Attributes, Decision};
use crate::objects::{NODES, Objects};
use crate::user::GROUP_MASTERS;

/// The first segments of the paths for health and discovery, which a join token reads too.
const OPEN_PATHS: [&str; 7] = ["api", "apis", "healthz", "livez", "openapi", "readyz", "version"];

/// The Node that must exist for this request. `None` if the user is not a node, or the request is part of registering.
pub fn required_node<'a>(request: &Attributes<'a>) -> Option<&'a str> {
    let node = request.user.node_name()?;
    (!is_for_registering(node, request) && !request.user.in_group(GROUP_MASTERS)).then_some(node)
}

/// The decision on a request whose [`required_node`] does not exist.
pub fn denial(node: &str) -> Decision {
    Decision::Deny(format!("node '{node}' is not registered, so it may only create its Node object"))
}

/// The denial of a request, if the rule applies to it.
pub fn check(request: &Attributes<'_>, objects: &dyn Objects) -> Option<Decision> {
    required_node(request).filter(|node| objects.get(&NODES, "", node).is_none()).map(denial)
}

fn is_for_registering(node: &str, request: &Attributes<'_>) -> bool {
    let Attributes { verb, group, resource, subresource, namespace, name, path, .. } = *request;
    if !request.is_resource {
        return verb == "get" && path.split('/').nth(1).is_some_and(|first| OPEN_PATHS.contains(&first));
    }
    match (group, resource, subresource, verb) {
        // NodeRestriction checks the name.
        ("", "nodes", "", "create") => true,
        // A kubelet learns from these that its Node is missing.
        ("", "nodes", "" | "status", "get" | "list" | "watch" | "update" | "patch") => name == node,
        // Upstream's kubelet asks for these two at its start, and accepts 404.
        ("coordination.k8s.io", "leases", "", "get") => namespace == LEASE_NAMESPACE && name == node,
        ("storage.k8s.io", "csinodes", "", "get") => name == node,
        // The cluster's address ranges, which an agent needs before it starts its kubelet.
        ("", "configmaps", "", "get") => namespace == "kube-system" && name == "cox-cluster",
        ("authentication.k8s.io", "selfsubjectreviews", "", "create") => true,
        ("authorization.k8s.io", "selfsubjectaccessreviews", "", "create") => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::UserInfo;

    #[test]
    fn only_registering_needs_no_node() {
        let (node, person) = (UserInfo::node("n"), UserInfo::new("jane", &[]));
        for (verb, group, resource, namespace, name, needs_node) in [
            ("create", "", "nodes", "", "", false),
            ("watch", "", "nodes", "", "n", false),
            ("patch", "", "nodes/status", "", "n", false),
            ("get", "coordination.k8s.io", "leases", LEASE_NAMESPACE, "n", false),
            ("get", "storage.k8s.io", "csinodes", "", "n", false),
            ("get", "", "configmaps", "kube-system", "cox-cluster", false),
            ("watch", "", "nodes", "", "", true),
            ("list", "", "nodes", "", "other", true),
            ("create", "", "nodes/proxy", "", "n", true),
            ("get", "metrics.k8s.io", "nodes", "", "n", true),
            ("patch", "coordination.k8s.io", "leases", LEASE_NAMESPACE, "n", true),
            ("get", "", "configmaps", "default", "cox-cluster", true),
            ("list", "", "secrets", "cox-ingress", "", true),
            ("create", "", "serviceaccounts/token", "default", "default", true),
            ("create", "certificates.k8s.io", "certificatesigningrequests", "", "", true),
        ] {
            let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
            let request =
                Attributes { subresource, namespace, name, ..Attributes::resource(&node, verb, group, resource) };
            assert_eq!(required_node(&request).is_some(), needs_node, "{request:?}");
            assert_eq!(required_node(&Attributes { user: &person, ..request }), None);
        }
        for (path, needs_node) in [("/livez", false), ("/apis/apps/v1", false), ("/metrics", true), ("/cox/x", true)] {
            assert_eq!(required_node(&Attributes::path(&node, "get", path)).is_some(), needs_node, "{path}");
        }
    }
}
