//! Admission and validation, where upstream reads the store.

use std::time::Duration;

use json::{Value, json};

use super::link::State;
use super::watched::{POLICIES, match_constraints};
use super::{ACCOUNTS, NAMESPACES, PODS, RBAC, Servers, TEAM};
use super::{assert_refused, binding, create, delete, named, patch, pod, post, rule, with};
use crate::support::Cluster;
use crate::support::custom::{definition, version};

#[tokio::test]
async fn what_a_new_object_refers_to_is_found() {
    let servers = Servers::start().await;
    let Servers { a, b, .. } = &servers;
    let map = || post(b, "/api/v1/namespaces/new/configmaps", named("map"));
    servers.needs_the_store(map()).await;
    servers.race(create(a, NAMESPACES, named("new")), map()).await.expect(201);
    for (name, path, fields, spec) in [
        ("account", ACCOUNTS, json!({}), json!({"serviceAccountName": "account"})),
        (
            "gold",
            "/apis/scheduling.k8s.io/v1/priorityclasses",
            json!({"value": 1}),
            json!({"priorityClassName": "gold"}),
        ),
        ("vm", "/apis/node.k8s.io/v1/runtimeclasses", json!({"handler": "vm"}), json!({"runtimeClassName": "vm"})),
    ] {
        let add = || post(b, PODS, pod(name, spec.clone()));
        add().await.expect(403);
        servers.needs_the_store(add()).await;
        servers.race(create(a, path, with(name, fields)), add()).await.expect(201);
    }
}

#[tokio::test]
async fn pod_security_finds_a_new_namespace_without_the_lifecycle_plugin() {
    let disabled = vec!["NamespaceLifecycle".to_owned()];
    let servers = Servers::start_with(|config| config.settings.admission.disabled = disabled).await;
    let template = with("template", json!({"template": {"spec": pod("web", json!({}))["spec"]}}));
    let add = post(&servers.b, "/api/v1/namespaces/new/podtemplates", template);
    servers.race(create(&servers.a, NAMESPACES, named("new")), add).await.expect(201);
}

/// Installs a policy that sets one field in the spec of new Pods.
async fn set_in_pods(server: &Cluster, field: &str, value: &str) {
    let expression = format!("[JSONPatch{{op: 'add', path: '/spec/{field}', value: '{value}'}}]");
    let spec = json!({"matchConstraints": match_constraints("CREATE", "pods"), "reinvocationPolicy": "Never",
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": expression}}]});
    create(server, &format!("{POLICIES}/mutatingadmissionpolicies"), with(value, json!({"spec": spec}))).await;
    let binding = with(value, json!({"spec": {"policyName": value}}));
    create(server, &format!("{POLICIES}/mutatingadmissionpolicybindings"), binding).await;
}

#[tokio::test]
async fn what_a_mutation_refers_to_is_found() {
    let servers = Servers::start().await;
    let Servers { a, b, .. } = &servers;
    // The first Pod of a namespace reads the store for its LimitRanges.
    create(b, PODS, pod("first", json!({}))).await;
    for (field, name, path, fields) in [
        ("serviceAccountName", "account", ACCOUNTS, json!({})),
        ("runtimeClassName", "vm", "/apis/node.k8s.io/v1/runtimeclasses", json!({"handler": "vm"})),
    ] {
        set_in_pods(a, field, name).await;
        let created = servers.race(create(a, path, with(name, fields)), post(b, PODS, pod(name, json!({})))).await;
        assert_eq!(created.expect(201)["spec"][field], name);
    }
}

#[tokio::test]
async fn a_request_that_has_caught_up_passes_the_new_policies() {
    let servers = Servers::start().await;
    let Servers { a, b, .. } = &servers;
    create(b, PODS, pod("first", json!({}))).await;
    let change = async {
        set_in_pods(a, "hostname", "mutated").await;
        create(a, ACCOUNTS, named("robot")).await
    };
    let created = servers.race(change, post(b, PODS, pod("web", json!({"serviceAccountName": "robot"})))).await;
    assert_eq!(created.expect(201)["spec"]["hostname"], "mutated");
}

#[tokio::test]
async fn a_pod_waits_briefly_for_the_default_service_account() {
    let servers = Servers::start().await;
    let Servers { a, b, .. } = &servers;
    create(a, NAMESPACES, named("new")).await;
    let add = || post(b, "/api/v1/namespaces/new/pods", pod("web", json!({})));
    tokio::time::pause();
    assert_refused(&add().await, 403, "serviceaccount \"default\" not found");
    let controller = async {
        tokio::time::sleep(Duration::from_millis(900)).await;
        create(a, "/api/v1/namespaces/new/serviceaccounts", named("default")).await
    };
    tokio::join!(add(), controller).0.expect(201);
}

#[tokio::test]
async fn the_first_pod_of_a_namespace_gets_its_limits_and_later_writes_read_nothing() {
    let servers = Servers::start().await;
    let Servers { a, b, link } = &servers;
    let range = with("limits", json!({"spec": {"limits": [{"type": "Container", "default": {"cpu": "1"}}]}}));
    let first = post(b, PODS, pod("first", json!({})));
    let created = servers.race(create(a, &format!("{TEAM}/limitranges"), range), first).await.expect(201);
    assert_eq!(created["spec"]["containers"][0]["resources"]["limits"]["cpu"], "1");

    servers.grant("everything", "jane", rule("*", "*", "*")).await;
    servers.catch_up().await;
    let writes = async {
        create(b, PODS, pod("second", json!({}))).await;
        patch(b, &format!("{PODS}/second"), json!({"metadata": {"labels": {"app": "web"}}})).await;
        create(b, &format!("{TEAM}/configmaps"), named("map")).await;
        let service = with("web", json!({"spec": {"type": "NodePort", "ports": [{"port": 80}]}}));
        create(b, &format!("{TEAM}/services"), service).await;
        let bindings = format!("{RBAC}/clusterrolebindings");
        servers.post_as("jane", &bindings, binding("joe", "everything", "joe")).await.expect(201);
    };
    assert_eq!(link.reads_of(writes).await, 0);
}

#[tokio::test]
async fn a_server_refuses_new_objects_in_a_namespace_that_it_has_deleted() {
    let servers = Servers::start().await;
    servers.catch_up().await;
    // The deletion is acknowledged when the wait for the cache times out.
    tokio::time::pause();
    servers.link.set(State::Lagging);
    delete(&servers.b, TEAM).await;
    servers.link.set(State::LaggingUntilUsed);
    assert_refused(&post(&servers.b, &format!("{TEAM}/configmaps"), named("map")).await, 403, "being terminated");
}

#[tokio::test]
async fn nobody_grants_rights_that_they_have_just_lost() {
    let servers = Servers::start().await;
    let a = &servers.a;
    let (roles, bindings) = (format!("{RBAC}/clusterroles"), format!("{RBAC}/clusterrolebindings"));
    let secrets = || json!({"rules": [rule("get", "", "secrets")]});
    servers.grant("creator", "jane", rule("create", "rbac.authorization.k8s.io", "*")).await;
    let copy = |name: &str| servers.post_as("jane", &roles, with(name, secrets()));
    servers.race(servers.grant("secrets", "jane", rule("get", "", "secrets")), copy("first")).await.expect(201);
    let revoked = servers.race(delete(a, &format!("{bindings}/secrets")), copy("second")).await;
    assert_refused(&revoked, 403, "not currently held");
    servers.needs_the_store(copy("second")).await;

    let bind = |name: &str| servers.post_as("jane", &bindings, binding(name, "growing", "joe"));
    servers.race(create(a, &roles, named("growing")), bind("first")).await.expect(201);
    let grown = servers.race(patch(a, &format!("{roles}/growing"), secrets()), bind("second")).await;
    assert_refused(&grown, 403, "not currently held");
}

#[tokio::test]
async fn an_app_needs_the_rights_that_its_author_has_now() {
    let servers = Servers::start().await;
    let properties = json!({"serviceAccountName": {"type": "string"}});
    let mut apps = definition("apps", "App", &json!([version("v1", true, &properties)]));
    apps["metadata"]["name"] = json!("apps.delivery.coxswain.io");
    apps["spec"]["group"] = json!("delivery.coxswain.io");
    servers.a.define(&apps).await;
    servers.grant("apps", "jane", rule("create", "delivery.coxswain.io", "apps")).await;
    servers.grant("accounts", "jane", rule("impersonate", "", "serviceaccounts")).await;
    let add = |name: &str| {
        let spec = json!({"serviceAccountName": "robot"});
        let app = json!({"apiVersion": "delivery.coxswain.io/v1", "kind": "App", "spec": spec});
        servers.post_as("jane", "/apis/delivery.coxswain.io/v1/namespaces/team/apps", with(name, app))
    };
    servers.catch_up().await;
    add("first").await.expect(201);
    let binding = format!("{RBAC}/clusterrolebindings/accounts");
    assert_refused(&servers.race(delete(&servers.a, &binding), add("second")).await, 403, "impersonate");
}

#[tokio::test]
async fn an_ephemeral_container_finds_a_recreated_service_account() {
    let servers = Servers::start().await;
    let Servers { a, b, .. } = &servers;
    create(a, PODS, pod("web", json!({}))).await;
    delete(a, &format!("{ACCOUNTS}/default")).await;
    let (path, debug) = (format!("{PODS}/web/ephemeralcontainers"), json!([{"name": "debug", "image": "debug"}]));
    let add = patch(b, &path, json!({"spec": {"ephemeralContainers": debug}}));
    let changed = servers.race(create(a, ACCOUNTS, named("default")), add).await;
    assert_eq!(changed["spec"]["ephemeralContainers"][0]["name"], "debug");
}

#[tokio::test]
async fn admin_access_to_devices_needs_the_namespace_label_now() {
    let servers = Servers::start().await;
    let label = |value: Value| {
        patch(&servers.a, TEAM, json!({"metadata": {"labels": {"resource.kubernetes.io/admin-access": value}}}))
    };
    let request = json!({"name": "gpu", "exactly": {"deviceClassName": "gpu", "adminAccess": true}});
    let claim = |name: &str| {
        let claim = with(name, json!({"spec": {"devices": {"requests": [request]}}}));
        post(&servers.b, "/apis/resource.k8s.io/v1/namespaces/team/resourceclaims", claim)
    };
    servers.race(label(json!("true")), claim("first")).await.expect(201);
    assert_refused(&servers.race(label(Value::Null), claim("second")).await, 422, "admin access to devices");
}

#[tokio::test]
async fn a_policy_binding_needs_the_right_to_read_the_current_parameter_kind() {
    let servers = Servers::start().await;
    let a = &servers.a;
    servers.grant("binder", "jane", rule("create", "admissionregistration.k8s.io", "*")).await;
    servers.grant("maps", "jane", rule("get", "", "configmaps")).await;
    let policies = format!("{POLICIES}/validatingadmissionpolicies");
    let bindings = format!("{POLICIES}/validatingadmissionpolicybindings");
    let bind = |name: &str| {
        let params = json!({"name": "params", "namespace": "team", "parameterNotFoundAction": "Allow"});
        let spec = json!({"policyName": "policy", "validationActions": ["Deny"], "paramRef": params});
        servers.post_as("jane", &bindings, with(name, json!({"spec": spec})))
    };
    let spec = json!({"matchConstraints": match_constraints("CREATE", "pods"), "validations": [{"expression": "true"}],
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"}});
    servers.race(create(a, &policies, with("policy", json!({"spec": spec}))), bind("first")).await.expect(201);
    let (policy, secrets) = (format!("{policies}/policy"), json!({"spec": {"paramKind": {"kind": "Secret"}}}));
    assert_refused(&servers.race(patch(a, &policy, secrets), bind("second")).await, 422, "does not have \"get\"");
}
