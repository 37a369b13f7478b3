//! Which IP families a Service has, before it gets its addresses (upstream's `initIPFamilyFields`). They are the
//! cluster's; only a headless Service without a selector, which has no address of its own, may have any.

use json::{Value, json};

use super::validate::addresses;
use crate::Object;
use crate::field::{ErrorList, FieldError, Path};
use crate::kinds::json::{get, list, object, same, text, texts};
use crate::names;

/// Fills in `ipFamilyPolicy` and `ipFamilies` of a spec, or says why they cannot be had. `cluster` lists the
/// cluster's families, the primary one first.
pub fn settle(spec: &mut Object, old: Option<&Object>, cluster: &[&str]) -> ErrorList {
    if text(spec, "type") == "ExternalName" || old.is_some_and(|old| prefers_both_as_before(spec, old)) {
        return ErrorList::new();
    }
    let has_selector = object(spec, "selector").is_some_and(|selector| !selector.is_empty());
    let is_free = text(spec, "clusterIP") == "None" && !has_selector;
    if get(spec, "ipFamilyPolicy").is_none() {
        let before = old.and_then(|old| get(old, "ipFamilyPolicy")).cloned();
        let usual = if is_free { "RequireDualStack" } else { "SingleStack" };
        spec.insert("ipFamilyPolicy", before.unwrap_or_else(|| usual.into()));
    }
    let mut errors = ErrorList::new();
    addresses(spec, old, &Path::new("spec"), &mut errors);
    if errors.is_empty() {
        reduce(spec, old, &mut errors);
        infer(spec, cluster, &mut errors);
    }
    if !errors.is_empty() {
        return errors;
    }
    if list(spec, "ipFamilies").is_empty() {
        spec.insert("ipFamilies", json!([cluster.first().copied().unwrap_or("IPv4")]));
    }
    if !is_free {
        served(spec, cluster, &mut errors);
    }
    let other = if texts(spec, "ipFamilies").any(|(_, family)| family == "IPv4") { "IPv6" } else { "IPv4" };
    if (is_free || cluster.len() > 1)
        && text(spec, "ipFamilyPolicy") != "SingleStack"
        && let Some(Value::Array(families)) = spec.get_mut("ipFamilies")
        && families.len() < 2
    {
        families.push(other.into());
    }
    errors
}

/// Whether nothing is asked anew of a Service that takes what the cluster has: it keeps that also when the cluster
/// has another family by now.
fn prefers_both_as_before(spec: &Object, old: &Object) -> bool {
    let prefers = |spec: &Object| text(spec, "ipFamilyPolicy") == "PreferDualStack";
    let all_same = ["type", "clusterIPs", "ipFamilies"].iter().all(|key| same(spec, old, key));
    prefers(spec) && (prefers(old) || get(old, "ipFamilyPolicy").is_none()) && all_same
}

/// A second address or family is given up by the policy only, and then with it.
fn reduce(spec: &mut Object, old: Option<&Object>, errors: &mut ErrorList) {
    let policy = spec.get("ipFamilyPolicy").cloned().unwrap_or_default();
    let path = Path::new("spec").child("ipFamilyPolicy");
    let is_single = policy == "SingleStack";
    for (key, one, several) in [("clusterIPs", "cluster IP", "cluster IPs"), ("ipFamilies", "IP family", "IP families")]
    {
        let (now, before) = (list(spec, key).len(), old.map_or(0, |old| list(old, key).len()));
        if !is_single && now > 0 && now < before {
            let detail = format!("must be 'SingleStack' to release the secondary {one}");
            errors.push(FieldError::invalid(&path, policy.clone(), detail));
        }
        if is_single && now > 1 {
            if old.is_some_and(|old| same(spec, old, key))
                && let Some(Value::Array(all)) = spec.get_mut(key)
            {
                all.truncate(1);
            } else {
                let detail =
                    format!("must be 'RequireDualStack' or 'PreferDualStack' when multiple {several} are specified");
                errors.push(FieldError::invalid(&path, policy.clone(), detail));
            }
        }
    }
}

/// An address says its family where that is not named.
fn infer(spec: &mut Object, cluster: &[&str], errors: &mut ErrorList) {
    let mut families = list(spec, "ipFamilies").to_vec();
    for (i, address) in texts(spec, "clusterIPs") {
        if address == "None" {
            return;
        }
        if i < families.len() {
            continue;
        }
        let family = if names::parse_ip(address).is_some_and(|ip| ip.is_ipv6()) { "IPv6" } else { "IPv4" };
        if !cluster.contains(&family) {
            let path = Path::new("spec").child("clusterIPs").index(i);
            let detail = format!("{family} is not configured on this cluster");
            errors.push(FieldError::invalid(&path, list(spec, "clusterIPs").to_vec(), detail));
        } else {
            families.push(family.into());
        }
    }
    if !families.is_empty() {
        spec.insert("ipFamilies", families.into());
    }
}

/// What is asked for must be there.
fn served(spec: &Object, cluster: &[&str], errors: &mut ErrorList) {
    let path = Path::new("spec");
    let policy = text(spec, "ipFamilyPolicy");
    if policy == "RequireDualStack" && cluster.len() < 2 {
        let detail = "this cluster is not configured for dual-stack services";
        errors.push(FieldError::invalid(&path.child("ipFamilyPolicy"), policy, detail));
    }
    for (i, family) in texts(spec, "ipFamilies").filter(|(_, family)| !cluster.contains(family)) {
        let path = path.child("ipFamilies").index(i);
        errors.push(FieldError::invalid(&path, family, "not configured on this cluster"));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]
    use super::*;

    fn settled(spec: Value, old: Option<Value>) -> Result<(String, Value), String> {
        let object = |value: Value| match value {
            Value::Object(object) => object,
            _ => panic!("an object"),
        };
        let mut spec = object(spec);
        let errors = settle(&mut spec, old.map(object).as_ref(), &["IPv4"]);
        match errors.first() {
            Some(error) => Err(error.to_string()),
            None => Ok((text(&spec, "ipFamilyPolicy").to_owned(), spec.get("ipFamilies").cloned().unwrap())),
        }
    }

    #[test]
    fn families_follow_policy_and_addresses() {
        let single = || Ok(("SingleStack".to_owned(), json!(["IPv4"])));
        assert_eq!(settled(json!({"type": "ClusterIP"}), None), single());
        let headless = json!({"type": "ClusterIP", "clusterIP": "None", "clusterIPs": ["None"]});
        let both = |first, second| Ok(("RequireDualStack".to_owned(), json!([first, second])));
        assert_eq!(settled(headless.clone(), None), both("IPv4", "IPv6"));
        let mut six = headless.clone();
        six["ipFamilies"] = json!(["IPv6"]);
        assert_eq!(settled(six, None), both("IPv6", "IPv4"));
        let mut chosen = headless;
        chosen["selector"] = json!({"a": "b"});
        assert_eq!(settled(chosen, None), single());
        let address = json!({"type": "ClusterIP", "clusterIP": "fd00::1", "clusterIPs": ["fd00::1"]});
        let refused = settled(address, None).unwrap_err();
        assert!(refused.ends_with("IPv6 is not configured on this cluster"), "{refused}");
        let refused = settled(json!({"type": "ClusterIP", "ipFamilyPolicy": "RequireDualStack"}), None).unwrap_err();
        assert!(refused.ends_with("this cluster is not configured for dual-stack services"), "{refused}");
        let refused = settled(json!({"type": "ClusterIP", "ipFamilyPolicy": ""}), None).unwrap_err();
        assert!(refused.starts_with("spec.ipFamilyPolicy: Unsupported value: \"\""), "{refused}");
    }
}
