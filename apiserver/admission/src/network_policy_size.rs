//! NetworkPolicySize: a node writes a rule's peers once for each of its ports, so their product needs a limit.

use api::{Gvr, Object, Status, object};
use apiserver_auth::Objects;
use json::Value;

use crate::{Operation, Plugin, Request};

/// The most values of peers that one policy may have repeated.
const MAX_REPEATED: usize = 100_000;

/// It cannot be disabled. A stored policy may keep its size.
pub struct NetworkPolicySize;

fn count_values(value: &Value) -> usize {
    match value {
        Value::Array(items) => items.iter().map(count_values).sum::<usize>().max(1),
        Value::Object(fields) => fields.values().map(count_values).sum::<usize>().max(1),
        _ => 1,
    }
}

fn repeated(policy: &Object) -> usize {
    let of_direction = |(direction, peers): (&str, &str)| -> usize {
        let rules = object::at(policy, &["spec", direction]).and_then(Value::as_array).into_iter().flatten();
        let further_ports = |rule: &Value| rule["ports"].as_array().map_or(0, |ports| ports.len().saturating_sub(1));
        rules.map(|rule| count_values(&rule[peers]) * further_ports(rule)).sum()
    };
    [("ingress", "from"), ("egress", "to")].into_iter().map(of_direction).sum()
}

impl Plugin for NetworkPolicySize {
    fn name(&self) -> &'static str {
        "NetworkPolicySize"
    }

    fn handles(&self, operation: Operation, gvr: &Gvr, _: &str) -> bool {
        matches!(operation, Operation::Create | Operation::Update)
            && gvr.group == "networking.k8s.io"
            && gvr.resource == "networkpolicies"
    }

    fn validate(&self, request: &Request<'_>, _: &dyn Objects) -> Result<(), Status> {
        let size = request.object.as_ref().map_or(0, repeated);
        if size <= MAX_REPEATED || request.old.is_some_and(|old| size <= repeated(old)) {
            return Ok(());
        }
        Err(request.forbidden(&format!(
            "its rules repeat {size} values of their peers for their ports, and the limit is {MAX_REPEATED}; \
             join ports with endPort, or list fewer peers"
        )))
    }
}

#[cfg(test)]
mod tests {
    use apiserver_auth::testing::Cluster;
    use json::json;

    use super::*;
    use crate::testing::{Ask, refusal};

    #[test]
    fn only_the_product_of_peers_and_ports_is_limited() {
        const POLICIES: &str = "networking.k8s.io/networkpolicies";
        let policy = |blocks: usize, ports: usize| {
            let (to, ports) = (vec![json!({"ipBlock": {"cidr": "::/0"}}); blocks], vec![json!({"port": 80}); ports]);
            json!({"spec": {"egress": [{"to": to, "ports": ports}]}})
        };
        for (ask, is_refused) in [
            (Ask::create(POLICIES, policy(1000, 101)), false),
            (Ask::create(POLICIES, policy(1000, 102)), true),
            (Ask::create(POLICIES, policy(0, 5000)), false),
            (Ask::update(POLICIES, policy(1000, 200), policy(1000, 200)), false),
            (Ask::update(POLICIES, policy(1000, 201), policy(1000, 200)), true),
        ] {
            assert_eq!(refusal(&NetworkPolicySize, ask, &Cluster::default()).contains("endPort"), is_refused);
        }
    }
}
