//! Rules and selectors against requests.

#![allow(clippy::unwrap_used)]

use apiserver_auth::UserInfo;
use apiserver_auth::testing::{Cluster, object};
use json::json;

use super::*;

/// Matches `OPERATION group/version/resource[/subresource] [namespace/]name`, whose objects have the label `app=web`.
/// Returns `exact`, the equivalent version and kind, an error message, or nothing.
fn matched(criteria: &Criteria, line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let operation = match words[0] {
        "CREATE" => Operation::Create,
        "UPDATE" => Operation::Update,
        "DELETE" => Operation::Delete,
        _ => Operation::Connect,
    };
    let path: Vec<&str> = words[1].split('/').collect();
    let gvr = Gvr::new(path[0], path[1], path[2]);
    let (namespace, name) = words[2].split_once('/').unwrap_or(("", words[2]));
    let labelled = object(json!({"metadata": {"name": name, "labels": {"app": "web"}}}));
    let (gvk, user, options) = (api::builtin().get(&gvr).unwrap().gvk(), UserInfo::new("u", &[]), Object::new());
    let request = Request {
        operation,
        gvr: &gvr,
        gvk: &gvk,
        subresource: path.get(3).unwrap_or(&""),
        namespace,
        name: if operation == Operation::Create { "" } else { name },
        object: (operation != Operation::Delete).then(|| labelled.clone()),
        old: matches!(operation, Operation::Update | Operation::Delete).then_some(&labelled),
        user: &user,
        dry_run: false,
        options: &options,
        warnings: Default::default(),
    };
    let mut cluster = Cluster::default();
    cluster.put(&NAMESPACES, json!({"metadata": {"name": "prod", "labels": {"env": "prod"}}}));
    cluster.put(&NAMESPACES, json!({"metadata": {"name": "dev"}}));
    let found = criteria.matches(&request, &api::builtin(), &cluster);
    if matches!(found, Ok(Some(_))) {
        assert!(criteria.may_match(operation, &gvr, request.subresource), "{line}");
        assert!(criteria.resources().is_none_or(|names| names.contains(&path[2])), "{line}");
    }
    match found {
        Ok(None) => String::new(),
        Ok(Some(Matched::Exact)) => "exact".to_owned(),
        Ok(Some(Matched::Equivalent { gvr, gvk })) => format!("{} {}", gvr.api_version(), gvk.kind),
        Err(status) => status.message,
    }
}

/// A rule for all operations on `group/version/resource[/subresource]`, with further fields.
fn rule(target: &str, more: Value) -> Value {
    let parts: Vec<&str> = target.splitn(3, '/').collect();
    let mut rule = object(
        json!({"operations": ["*"], "apiGroups": [parts[0]], "apiVersions": [parts[1]], "resources": [parts[2]]}),
    );
    rule.append(&mut object(more));
    Value::Object(rule)
}

#[test]
fn rules_match_resources_scopes_and_names() {
    let none = || json!({});
    for (target, more, request, expected) in [
        ("/v1/pods", none(), "CREATE /v1/pods dev/a", "exact"),
        ("/v1/pods", none(), "UPDATE /v1/pods/status dev/a", ""),
        ("*/*/*", none(), "UPDATE /v1/pods/status dev/a", ""),
        ("*/*/*/*", none(), "UPDATE /v1/pods dev/a", "exact"),
        ("/v1/pods/*", none(), "CONNECT /v1/pods/exec dev/a", "exact"),
        ("*/*/*/scale", none(), "UPDATE apps/v1/deployments/scale dev/a", "exact"),
        ("/v1/deployments", none(), "CREATE apps/v1/deployments dev/a", ""),
        ("/v1/pods", json!({"operations": ["CREATE", "UPDATE"]}), "DELETE /v1/pods dev/a", ""),
        ("*/*/*", json!({"scope": "Cluster"}), "CREATE /v1/pods dev/a", ""),
        ("*/*/*", json!({"scope": "Cluster"}), "UPDATE /v1/namespaces dev/dev", "exact"),
        ("*/*/*", json!({"scope": "Namespaced"}), "UPDATE /v1/namespaces dev/dev", ""),
        ("*/*/*", json!({"scope": "Namespaced"}), "CREATE /v1/nodes a", ""),
        ("/v1/pods", json!({"resourceNames": ["a"]}), "CREATE /v1/pods dev/a", "exact"),
        ("/v1/pods", json!({"resourceNames": ["a"]}), "DELETE /v1/pods dev/b", ""),
        ("/v1/events", none(), "CREATE events.k8s.io/v1/events dev/a", "v1 Event"),
        (
            "autoscaling/v1/horizontalpodautoscalers/status",
            none(),
            "UPDATE autoscaling/v2/horizontalpodautoscalers/status dev/a",
            "autoscaling/v1 HorizontalPodAutoscaler",
        ),
        ("apps/v1beta1/deployments", none(), "CREATE apps/v1/deployments dev/a", ""),
    ] {
        let rule = rule(target, more);
        let with = |resources: Value| matched(&Criteria::of_policy(MatchResources::of(&resources)), request);
        assert_eq!(with(json!({"resourceRules": [rule]})), expected, "{rule} {request}");
        let exactly = if expected == "exact" { expected } else { "" };
        assert_eq!(with(json!({"resourceRules": [rule], "matchPolicy": "Exact"})), exactly, "{rule} {request}");
        let unless_excluded = if expected.is_empty() { "exact" } else { "" };
        assert_eq!(with(json!({"excludeResourceRules": [rule]})), unless_excluded, "{rule} {request}");
    }
    assert_eq!(matched(&Criteria::of_webhook(MutatingWebhook::of(&json!({}))), "CREATE /v1/pods dev/a"), "");
    assert_eq!(matched(&Criteria::of_policy(MatchResources::of(&Value::Null)), "CREATE /v1/pods dev/a"), "exact");
}

#[test]
fn selectors_match_namespaces_and_objects() {
    for (selector, labels, request, expected) in [
        ("namespaceSelector", json!({"env": "prod"}), "CREATE /v1/pods prod/a", "exact"),
        ("namespaceSelector", json!({"env": "prod"}), "CREATE /v1/pods dev/a", ""),
        ("namespaceSelector", json!({"env": "prod"}), "CREATE /v1/pods gone/a", "namespaces \"gone\" not found"),
        ("namespaceSelector", json!({"env": "prod"}), "CREATE /v1/nodes a", "exact"),
        ("namespaceSelector", json!({"env": "prod"}), "UPDATE /v1/namespaces prod", ""),
        ("namespaceSelector", json!({"env": "prod"}), "UPDATE /v1/namespaces/finalize prod", "exact"),
        ("namespaceSelector", json!({"app": "web"}), "CREATE /v1/namespaces new", "exact"),
        ("objectSelector", json!({"app": "web"}), "DELETE /v1/pods dev/a", "exact"),
        ("objectSelector", json!({"app": "db"}), "UPDATE /v1/pods dev/a", ""),
        ("objectSelector", json!({"app": "web"}), "CONNECT /v1/pods/exec dev/a", ""),
        ("objectSelector", json!({}), "CONNECT /v1/pods/exec dev/a", "exact"),
    ] {
        let webhook = json!({"rules": [rule("*/*/*/*", json!({}))], selector: {"matchLabels": labels}});
        assert_eq!(
            matched(&Criteria::of_webhook(MutatingWebhook::of(&webhook)), request),
            expected,
            "{webhook} {request}"
        );
    }
}
