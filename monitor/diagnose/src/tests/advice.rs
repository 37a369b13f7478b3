//! The states beside those of `tests/topology/advice`, which must give no advice or no wider one.

use super::rounds::{app, notices, root, secret};
use super::*;

fn policy(name: &str, spec: Value) -> Value {
    object("NetworkPolicy", name, json!({"spec": spec}))
}

/// Service `db` with one Pod on a node.
fn database(node: &str, spec: Value) -> Vec<Value> {
    let spec = with(json!({"selector": {"app": "db"}, "clusterIP": "10.96.0.7", "ports": [{"port": 5432}]}), spec);
    let fields = json!({"metadata": {"labels": {"app": "db"}}, "spec": {"nodeName": node}});
    vec![object("Service", "db", json!({"spec": spec})), with(pod("db", running(600, true)), fields)]
}

fn client(status: Value) -> Vec<Value> {
    app(status, json!({}), json!({"env": [{"name": "URL", "value": "tcp://db:5432"}]}))
}

#[test]
fn a_local_service_is_a_problem_only_with_a_client_on_another_node() {
    let local = |node| database(node, json!({"internalTrafficPolicy": "Local"}));
    assert_has(&problems([client(running(600, true)), local("m2")].concat()), "Local, and no Pod on node m1");
    assert_eq!(problems([client(running(600, true)), local("m1")].concat()), "");
    assert_eq!(problems([app(running(600, true), json!({}), json!({})), local("m2")].concat()), "");
}

#[test]
fn a_namespace_selector_is_a_problem_only_if_nobody_else_may_connect() {
    let check = |peers: Value| {
        let own = policy("db", json!({"podSelector": {}, "ingress": [{"from": peers}]}));
        problems([database("m1", json!({})), vec![own]].concat())
    };
    let unknown = json!({"namespaceSelector": {"matchLabels": {"team": "web"}}});
    let text = check(json!([unknown.clone()]));
    assert_has(&text, "no namespace has the label team=web");
    assert!(!text.contains("anyone"), "{text}");
    assert_eq!(check(json!([unknown, {"podSelector": {}}])), "");
}

#[test]
fn a_rule_goes_to_the_narrowest_policy_and_replaces_no_other() {
    let of_shop = json!({"podSelector": {"matchLabels": {"app": "shop"}}, "policyTypes": ["Egress"]});
    let policies = vec![policy("all", json!({"podSelector": {}, "policyTypes": ["Egress"]})), policy("shop", of_shop)];
    let text = root(&[client(crashing(0)), database("m1", json!({})), policies].concat(), "bad address 'db'");
    assert_eq!(text.matches("cox patch").count(), 1, "{text}");
    for part in ["patch networkpolicy/shop", r#""op":"test""#, r#""port":53"#, r#""port":5432"#] {
        assert_has(&text, part);
    }
}

#[test]
fn a_databases_log_of_refused_logins_is_not_about_its_own() {
    let check = |image: &str| {
        let variable = json!({"name": "POSTGRES_PASSWORD", "valueFrom": {"secretKeyRef": {"name": "db", "key": "a"}}});
        let objects = app(running(600, true), json!({}), json!({"image": image, "env": [variable]}));
        let log = "FATAL:  password authentication failed for user \"app\"";
        notices(&[objects, vec![secret("db", "a", "made-up")]].concat(), log).contains("refuses its login")
    };
    assert!(check("shop:1"));
    assert!(!check("docker.io/library/postgres:17"));
}
