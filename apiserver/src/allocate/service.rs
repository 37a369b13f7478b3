//! What a Service's spec gets: cluster addresses (upstream's `service/storage/alloc.go`).

use api::object::child_mut;
use api::{FieldError, Gvk, Object, Path, Status, object};
use json::{Value, json};

use super::pool::{Refused, address_of, number_of};
use super::{State, Taken, node_ports};

/// Fills a Service in. What is taken newly is added to `held`, also when the whole fails.
pub fn give(
    state: &mut State,
    new: &mut Object,
    old: Option<&Object>,
    is_dry_run: bool,
    held: &mut Taken,
) -> Result<(), Status> {
    let old_spec = old.and_then(|old| old.get("spec")).and_then(Value::as_object);
    let errors = api::kinds::settle_service_families(child_mut(new, "spec"), old_spec, &state.families);
    if !errors.is_empty() {
        return Err(invalid(new, &errors));
    }
    // An address stays as long as the Service has one: that it does not change is for the validation to say.
    if !is(new, "ExternalName") {
        let kept = old.filter(|old| !is(old, "ExternalName")).map_or(0, |old| texts(old, "clusterIPs").len());
        addresses(state, new, kept, held)?;
    }
    node_ports::give(&mut state.ports, new, old, is_dry_run, &mut held.ports)
}

pub(super) fn invalid(service: &Object, errors: &[FieldError]) -> Status {
    Status::invalid(&Gvk::new("", "v1", "Service"), object::name(service), errors)
}

pub(super) fn is(service: &Object, wanted: &str) -> bool {
    object::str_at(service, &["spec", "type"]) == wanted
}

fn texts(service: &Object, field: &str) -> Vec<String> {
    let items = object::at(service, &["spec", field]).and_then(Value::as_array).into_iter().flatten();
    items.filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Allocates an address for each of the Service's families but the first `kept`, which have theirs.
fn addresses(state: &mut State, new: &mut Object, kept: usize, held: &mut Taken) -> Result<(), Status> {
    let (mut all, families) = (texts(new, "clusterIPs"), texts(new, "ipFamilies"));
    if object::str_at(new, &["spec", "clusterIP"]) == "None" || all.len() < kept || families.len() <= kept {
        return Ok(());
    }
    for (index, family) in families.iter().enumerate().skip(kept) {
        if let Some(asked) = all.get(index) {
            chosen(state, asked, held).map_err(|why| {
                let (path, shown) = (Path::new("spec").child("clusterIPs"), texts(new, "clusterIPs"));
                let detail = format!("failed to allocate IP {asked}: {why}");
                invalid(new, &[FieldError::invalid(&path, list(&shown), detail)])
            })?;
            continue;
        }
        let Some(number) = state.addresses.pick_address(uuid::Uuid::new_v4().as_u128(), family) else {
            let name = api::field::go_quote(object::name(new));
            let why = format!("failed to allocate a serviceIP for Service {name}: range is full");
            return Err(Status::internal(why));
        };
        held.addresses.push(number);
        all.push(address_of(number).to_string());
    }
    let spec = child_mut(new, "spec");
    spec.insert("clusterIP", json!(all[0]));
    spec.insert("clusterIPs", list(&all));
    Ok(())
}

fn list(texts: &[String]) -> Value {
    texts.iter().map(|text| Value::from(text.as_str())).collect::<Vec<Value>>().into()
}

fn chosen(state: &mut State, asked: &str, held: &mut Taken) -> Result<(), &'static str> {
    // Validation refuses what is not an address.
    let Ok(number) = asked.parse().map(number_of) else { return Ok(()) };
    match state.addresses.reserve(number) {
        Ok(()) => {
            held.addresses.push(number);
            Ok(())
        }
        Err(Refused::OutOfRange) => Err("the provided network does not match the current range"),
        Err(Refused::InUse) => Err("provided IP is already allocated"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]
    use std::collections::HashMap;

    use super::super::pool::Pool;
    use super::super::records::Records;
    use super::*;

    fn state() -> State {
        state_of(&["10.96.0.0/12"])
    }

    fn state_of(networks: &[&str]) -> State {
        let networks: Vec<_> = networks.iter().map(|text| util::cidr::parse(text).unwrap()).collect();
        State {
            addresses: Pool::addresses(&networks),
            families: networks.iter().map(|network| super::super::family_of(network.addr())).collect(),
            ports: Pool::ports((30000, 32767)),
            services: HashMap::new(),
            networks: HashMap::new(),
            records: Records::default(),
            claimed: HashMap::new(),
        }
    }

    fn service(spec: Value) -> Object {
        match json!({"metadata": {"name": "s"}, "spec": spec}) {
            Value::Object(object) => object,
            _ => panic!("an object"),
        }
    }

    fn create(state: &mut State, spec: Value) -> Result<Object, Status> {
        let mut new = service(spec);
        give(state, &mut new, None, false, &mut Taken::default()).map(|()| new)
    }

    #[test]
    fn a_service_gets_an_address_and_families() {
        let mut new = service(json!({"type": "ClusterIP", "selector": {"a": "b"}, "ports": [{"port": 80}]}));
        let mut held = Taken::default();
        give(&mut state(), &mut new, None, false, &mut held).unwrap();
        let spec = &new["spec"];
        assert_eq!(spec["clusterIPs"][0], spec["clusterIP"]);
        assert_eq!((&spec["ipFamilies"], &spec["ipFamilyPolicy"]), (&json!(["IPv4"]), &json!("SingleStack")));
        assert_eq!(held.addresses.len(), 1);
        assert!(spec["ports"][0].get("nodePort").is_none());
    }

    #[test]
    fn node_ports_are_shared_by_protocols_and_kept() {
        let mut state = state();
        let ports =
            json!([{"port": 53, "protocol": "UDP"}, {"port": 53, "protocol": "TCP"}, {"port": 80, "protocol": "TCP"}]);
        let new = create(&mut state, json!({"type": "NodePort", "ports": ports})).unwrap();
        let given = &new["spec"]["ports"];
        assert_eq!(given[0]["nodePort"], given[1]["nodePort"]);
        assert_ne!(given[0]["nodePort"], given[2]["nodePort"]);
        let mut replaced = new.clone();
        give(&mut state, &mut replaced, Some(&new), false, &mut Taken::default()).unwrap();
        assert_eq!(replaced["spec"], new["spec"]);
    }

    #[test]
    fn refuses_what_is_taken_or_outside() {
        let mut state = state();
        let chosen = json!({"type": "NodePort", "clusterIP": "10.96.0.10", "clusterIPs": ["10.96.0.10"],
            "ports": [{"port": 1, "nodePort": 30001}]});
        create(&mut state, chosen.clone()).unwrap();
        let refused = |state: &mut State, spec: Value| create(state, spec).unwrap_err().message;
        let expected = "Service \"s\" is invalid: spec.clusterIPs: Invalid value: [\"10.96.0.10\"]: failed to allocate \
                        IP 10.96.0.10: provided IP is already allocated";
        assert_eq!(refused(&mut state, chosen), expected);
        let outside = json!({"type": "NodePort", "ports": [{"port": 1, "nodePort": 80}]});
        let message = refused(&mut state, outside.clone());
        assert!(message.contains("spec.ports[0].nodePort: Invalid value: 80: provided port is not in"), "{message}");
        give(&mut state, &mut service(outside), None, true, &mut Taken::default()).unwrap();
        let health = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": 30001});
        let message = refused(&mut state, health);
        assert!(message.ends_with("requested HealthCheck NodePort 30001: provided port is already allocated"));
    }

    const FOUR: &str = "10.96.0.0/12";
    const SIX: &str = "fd00:96::/64";

    #[test]
    fn a_service_gets_an_address_of_each_of_its_families() {
        let prefer = || json!({"ipFamilyPolicy": "PreferDualStack"});
        for (cluster, spec, expected) in [
            (&[FOUR, SIX][..], json!({}), "IPv4"),
            (&[SIX, FOUR], json!({}), "IPv6"),
            (&[FOUR, SIX], json!({"ipFamilies": ["IPv6"]}), "IPv6"),
            (&[FOUR, SIX], prefer(), "IPv4 IPv6"),
            (&[SIX, FOUR], prefer(), "IPv6 IPv4"),
            (&[SIX], prefer(), "IPv6"),
            (&[FOUR, SIX], json!({"ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv6"]}), "IPv6 IPv4"),
            (&[FOUR, SIX], json!({"clusterIP": "fd00:96::a", "clusterIPs": ["fd00:96::a"]}), "IPv6"),
        ] {
            let new = create(&mut state_of(cluster), spec).unwrap();
            assert_eq!(texts(&new, "ipFamilies").join(" "), expected, "{cluster:?}");
            let family = |ip: &String| super::super::family_of(ip.parse().unwrap());
            assert_eq!(texts(&new, "clusterIPs").iter().map(family).collect::<Vec<_>>().join(" "), expected);
        }
        let refused = create(&mut state_of(&[SIX]), json!({"ipFamilies": ["IPv4"]})).unwrap_err().message;
        assert!(refused.ends_with("not configured on this cluster"), "{refused}");
    }

    #[test]
    fn a_service_gains_and_loses_its_secondary_address_by_its_policy() {
        let mut state = state_of(&[FOUR, SIX]);
        let mut with_policy = |old: &Object, policy: &str| {
            let (mut new, mut held) = (old.clone(), Taken::default());
            child_mut(&mut new, "spec").insert("ipFamilyPolicy", json!(policy));
            give(&mut state, &mut new, Some(old), false, &mut held).unwrap();
            (new, held.addresses.len())
        };
        let single = create(&mut state_of(&[FOUR]), json!({"type": "ClusterIP"})).unwrap();
        let (dual, allocated) = with_policy(&single, "RequireDualStack");
        assert_eq!((texts(&dual, "clusterIPs").len(), allocated), (2, 1));
        assert_eq!(with_policy(&dual, "RequireDualStack"), (dual.clone(), 0));
        assert_eq!(with_policy(&dual, "SingleStack"), (single, 0));
    }
}
