//! Applies manifests one after the other, and compares the stored object with the last one.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::apply::with_memory;

fn schema(object: &Value) -> Option<Arc<Schema>> {
    let (group, version) = api::meta::split_api_version(object["apiVersion"].as_str().unwrap()).unwrap();
    api::builtin::schema_of_kind(&api::Gvk::new(group, version, object["kind"].as_str().unwrap()))
}

fn apply(current: Value, manifest: &Value) -> Value {
    Patch::three_way(schema(manifest), &with_memory(manifest), &current).result(current).unwrap()
}

fn service(ports: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "a"}, "spec": {"ports": ports}})
}

fn deployment(spec: Value) -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "a"},
        "spec": {"template": {"spec": spec}}})
}

/// Every list of one to three of the items, in every order.
fn lists(items: &Value) -> Vec<Value> {
    let items = items.as_array().unwrap();
    let mut all: Vec<Vec<Value>> = vec![Vec::new()];
    let mut next = 0;
    while let Some(list) = all.get(next).filter(|list| list.len() < 3).cloned() {
        let unused = items.iter().filter(|item| !list.contains(item));
        all.extend(unused.map(|item| [list.as_slice(), std::slice::from_ref(item)].concat()));
        next += 1;
    }
    all.into_iter().skip(1).map(Value::from).collect()
}

#[test]
fn a_list_with_repeated_keys_becomes_that_of_the_manifest() {
    let container = |field: &str, list: Value| deployment(json!({"containers": [{"name": "c", field: list}]}));
    let spread = |key: &str, when: &str| json!({"topologyKey": key, "whenUnsatisfiable": when, "maxSkew": 1});
    let cases: [(&dyn Fn(Value) -> Value, Value); 5] = [
        (&service, json!([{"port": 53}, {"port": 53, "protocol": "UDP"}, {"port": 53, "name": "n"}, {"port": 80}])),
        (
            &|list| container("ports", list),
            json!([{"containerPort": 53}, {"containerPort": 53, "protocol": "UDP"}, {"containerPort": 80}]),
        ),
        (
            &|list| container("env", list),
            json!([{"name": "A", "value": "1"}, {"name": "A", "valueFrom": {}}, {"name": "B", "value": "$(A)"}]),
        ),
        (
            &|list| deployment(json!({"topologySpreadConstraints": list})),
            json!([spread("zone", "DoNotSchedule"), spread("zone", "ScheduleAnyway"), spread("host", "DoNotSchedule")]),
        ),
        (
            &|list| deployment(json!({"hostAliases": list})),
            json!([{"ip": "::1", "hostnames": ["a"]}, {"ip": "::1", "hostnames": ["b"]}, {"ip": "::2"}]),
        ),
    ];
    for (object, items) in cases {
        let objects: Vec<Value> = lists(&items).into_iter().map(object).collect();
        for (from, to) in objects.iter().flat_map(|from| objects.iter().map(move |to| (from, to))) {
            assert_eq!(apply(with_memory(from), to), with_memory(to), "apply over {from}");
            let edit = Patch::two_way(schema(to), from, to);
            assert_eq!(edit.result(from.clone()).unwrap(), *to, "edit of {from}");
            assert_eq!(edit.is_empty(), from == to);
        }
    }
}

#[test]
fn what_others_have_set_stays_with_its_port() {
    let (tcp, udp) = (json!({"port": 53}), json!({"port": 53, "protocol": "UDP"}));
    let stored_tcp = json!({"port": 53, "protocol": "TCP", "nodePort": 30053});
    let foreign = json!({"port": 9153, "protocol": "TCP"});
    let mut current = with_memory(&service(json!([tcp])));
    current["spec"]["ports"] = json!([stored_tcp, foreign]);
    let current = apply(current, &service(json!([udp, tcp])));
    assert_eq!(current["spec"]["ports"], json!([udp, stored_tcp, foreign]));
    assert_eq!(apply(current.clone(), &service(json!([udp, tcp]))), current);
    assert_eq!(apply(current, &service(json!([tcp])))["spec"]["ports"], json!([stored_tcp, foreign]));
}

#[test]
fn one_item_loses_a_field_and_a_later_one_changes() {
    let old = deployment(json!({"containers": [{"name": "a", "tty": true}, {"name": "b", "image": "1"}]}));
    let new = deployment(json!({"containers": [{"name": "a"}, {"name": "b", "image": "2"}]}));
    assert_eq!(apply(with_memory(&old), &new), with_memory(&new));
}

#[test]
fn a_later_copy_of_a_variable_does_not_override_the_manifest() {
    let with_env = |env: Value| deployment(json!({"containers": [{"name": "c", "env": env}]}));
    let current = with_env(json!([{"name": "A", "value": "1"}, {"name": "A", "value": "2"}]));
    let manifest = with_env(json!([{"name": "A", "value": "3"}]));
    assert_eq!(apply(current, &manifest), with_memory(&manifest));
}

#[test]
fn only_a_patch_that_replaces_lists_names_the_version() {
    let mut current = with_memory(&service(json!([{"port": 53}])));
    current["metadata"]["resourceVersion"] = "7".into();
    let version = |ports: Value| {
        let patch = Patch::three_way(schema(&current), &with_memory(&service(ports)), &current);
        patch.body_for(&current)["metadata"]["resourceVersion"].clone()
    };
    assert_eq!(version(json!([{"port": 53}, {"port": 53, "protocol": "UDP"}])), "7");
    assert_eq!(version(json!([{"port": 53}, {"port": 80}])), Value::Null);
}

#[test]
fn a_null_removes_a_field_of_a_custom_resource() {
    let thing = |spec: Value| json!({"apiVersion": "a.io/v1", "kind": "Thing", "metadata": {}, "spec": spec});
    let applied = apply(thing(json!({"a": 1, "b": 2})), &thing(json!({"a": null})));
    assert_eq!(applied["spec"], json!({"b": 2}));
}
