//! Tests of the plans, on small states.

#![allow(clippy::unwrap_used)]

use backup::registry::{self, NODES, PODS};
use config::mode::Mode;
use config::record::Record;
use config::setting::{Setting, Source};
use json::{Value, json};
use lab::Role;
use store::core::state::State;

use super::{nodes, objects, settings};

fn state_of(objects: Vec<(&str, Value)>) -> State {
    let mut state = State::default();
    for (prefix, object) in objects {
        let key = format!("{prefix}{}", views::Object::of(&object).metadata().name());
        state.mvcc.advance();
        state.mvcc.put(0, &key.into(), object.to_string().into(), 0);
    }
    state
}

#[test]
fn nodes_keep_their_roles_and_what_their_pods_need() {
    let sysctls = json!({"sysctls": [{"name": "net.core.somaxconn"}, {"name": "vm.swappiness"}]});
    let state = state_of(vec![
        (NODES, json!({"metadata": {"name": "a"}, "status": {"capacity": {"pods": "250"}}})),
        (NODES, json!({"metadata": {"name": "b", "labels": {"kubernetes.io/hostname": "other"}}})),
        (NODES, json!({"metadata": {"name": "c"}})),
        (PODS, json!({"spec": {"nodeName": "c", "securityContext": sysctls}, "status": {"phase": "Running"}})),
    ]);
    let specs = nodes::specs(&state, "c", &["b".to_owned(), "deleted".to_owned()]);
    let found: Vec<_> = specs.iter().map(|it| (it.name.as_str(), it.role, it.args.join(" "))).collect();
    let expected = [
        ("c", Role::Server, "--kubelet-arg=allowed-unsafe-sysctls=net.core.somaxconn".to_owned()),
        ("a", Role::Agent, "--kubelet-arg=max-pods=250".to_owned()),
        ("b", Role::Server, "--node-label=kubernetes.io/hostname=other".to_owned()),
    ];
    assert_eq!(found, expected);
}

#[test]
fn no_pod_or_node_is_ready_and_finished_pods_stay_finished() {
    let ready = json!({"phase": "Running", "podIP": "10.244.0.2", "conditions": [{"type": "Ready", "status": "True"}]});
    let taints = json!([{"key": "node.kubernetes.io/unreachable"}, {"key": "dedicated"}]);
    let mut state = state_of(vec![
        (NODES, json!({"metadata": {"name": "n"}, "spec": {"taints": taints}, "status": ready.clone()})),
        (PODS, json!({"metadata": {"name": "a"}, "status": ready})),
        (PODS, json!({"metadata": {"name": "b"}, "status": {"phase": "Succeeded"}})),
        (PODS, json!({"metadata": {"name": "c", "annotations": {"kubernetes.io/config.mirror": "hash"}}})),
    ]);
    objects::detach(&mut state, &[].into(), jiff::Timestamp::UNIX_EPOCH);
    let statuses: Vec<_> = registry::objects(&state, PODS).map(|pod| pod.value["status"].clone()).collect();
    assert_eq!(statuses, [json!({"phase": "Pending", "conditions": []}), json!({"phase": "Succeeded"})]);
    let node = registry::objects(&state, NODES).next().unwrap().value;
    assert_eq!((&node["status"], &node["spec"]["taints"]), (&json!({}), &json!([{"key": "dedicated"}])));
}

#[test]
fn no_setting_with_a_path_or_an_address_of_the_original_is_kept() {
    let names = "api-address audit-log-path backup-retention backup-to controllers etcd-servers etcd-snapshot-dir \
                 ingress-metrics-address load-balancer-range registry-mirror";
    let setting = Setting { values: vec!["v".to_owned()], source: Source::Flag };
    let saved = Record::of_start(Mode::Server, &names.split(' ').map(|it| (it.to_owned(), setting.clone())).collect());
    assert!(settings::of_cluster(&State::default(), &saved, "s").unwrap().entries.keys().eq(["controllers"]));
    let of_server = serde_json::json!({"backup-schedule": "off", "registry-mirror": "v"});
    assert_eq!(settings::of_node(&saved, Role::Server), of_server);
    let dropped = "--audit-log-path, --backup-retention, --backup-to, --etcd-servers, --etcd-snapshot-dir, \
                   --ingress-metrics-address";
    assert_eq!(settings::dropped(&saved).unwrap(), dropped);

    let setting = Setting { values: vec!["dns".to_owned(), "network-policy".to_owned()], source: Source::Flag };
    let saved = Record::of_start(Mode::Server, &[("disable".to_owned(), setting)].into());
    assert_eq!(settings::dropped(&saved).unwrap(), "--disable=network-policy");
}
