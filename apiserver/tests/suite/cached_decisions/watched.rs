//! Decisions that follow the watch, as upstream's follow an informer. No other cache may delay them further.

use json::{Value, json};
use tokio::net::TcpListener;

use super::allocation::set_quota;
use super::authentication::{review, token_of_new_pod};
use super::link::State;
use super::{PODS, RBAC, Servers, TEAM, create, delete, named, patch, pod, post, rule, with};
use crate::support::custom::{DEFINITIONS, definition, version};
use crate::support::{Answer, Cluster};

pub const POLICIES: &str = "/apis/admissionregistration.k8s.io/v1";

/// `matchConstraints` for a resource of the core group.
pub fn match_constraints(operation: &str, resource: &str) -> Value {
    let rule = json!({"operations": [operation], "apiGroups": [""], "apiVersions": ["v1"], "resources": [resource]});
    json!({"resourceRules": [rule]})
}

/// Installs a policy that denies requests unless `expression` holds. Its parameter is the Namespace `team`.
pub async fn deny(server: &Cluster, operation: &str, resource: &str, expression: &str) {
    let spec = json!({"matchConstraints": match_constraints(operation, resource),
        "validations": [{"expression": expression}], "paramKind": {"apiVersion": "v1", "kind": "Namespace"}});
    create(server, &format!("{POLICIES}/validatingadmissionpolicies"), with(resource, json!({"spec": spec}))).await;
    let spec = json!({"policyName": resource, "validationActions": ["Deny"],
        "paramRef": {"name": "team", "parameterNotFoundAction": "Deny"}});
    let bindings = format!("{POLICIES}/validatingadmissionpolicybindings");
    create(server, &bindings, with(resource, json!({"spec": spec}))).await;
}

fn contains(response: &Answer, text: &str) -> bool {
    String::from_utf8_lossy(&response.bytes).contains(text)
}

/// Asserts that the response to `request` contains `effect` as soon as B's watch has delivered `change`. While B is cut
/// off, it keeps its earlier decision or returns the store's error.
async fn follows(servers: &Servers, change: impl Future, request: impl AsyncFn() -> Answer, effect: &str) {
    servers.catch_up().await;
    let before = request().await;
    assert!(before.code.is_success() && !contains(&before, effect), "{effect}: {before:?}");
    servers.link.set(State::Cut);
    change.await;
    let cut = request().await;
    assert!((cut.code == before.code && !contains(&cut, effect)) || contains(&cut, "ServerTimeout"), "{cut:?}");
    servers.link.set(State::LaggingUntilUsed);
    let lagging = request().await;
    assert!(lagging.code == before.code || contains(&lagging, effect), "{effect}: {lagging:?}");
    servers.catch_up().await;
    let after = request().await;
    assert!(contains(&after, effect), "{effect}: {after:?}");
}

#[tokio::test]
async fn authorization_follows_the_watch() {
    let servers = Servers::start().await;
    let Servers { a, b, .. } = &servers;
    servers.grant("maps", "jane", rule("create", "", "configmaps")).await;
    let add = async || servers.post_as("jane", &format!("{TEAM}/configmaps?dryRun=All"), named("map")).await;
    follows(&servers, delete(a, &format!("{RBAC}/clusterrolebindings/maps")), add, "Forbidden").await;

    let review = async |resource: &str, name: &str| {
        let asked = json!({"verb": "get", "resource": resource, "namespace": "team", "name": name});
        let spec = json!({"user": "system:node:n1", "groups": ["system:nodes"], "resourceAttributes": asked});
        post(b, "/apis/authorization.k8s.io/v1/subjectaccessreviews", json!({"spec": spec})).await
    };
    let secret = async || review("secrets", "pull").await;
    create(a, "/api/v1/nodes", named("n1")).await;
    let web = || pod("web", json!({"nodeName": "n1", "imagePullSecrets": [{"name": "pull"}]}));
    follows(&servers, create(a, PODS, web()), &secret, r#""allowed":true"#).await;
    follows(&servers, delete(a, &format!("{PODS}/web")), &secret, r#""allowed":false"#).await;
    create(a, PODS, web()).await;
    follows(&servers, delete(a, "/api/v1/nodes/n1"), &secret, "is not registered").await;
}

#[tokio::test]
async fn the_end_of_a_token_follows_the_watch() {
    let servers = Servers::start().await;
    let Servers { a, b, .. } = &servers;
    let token = token_of_new_pod(&servers, "web").await;
    follows(&servers, delete(a, &format!("{PODS}/web")), async || review(b, &token).await, "invalidated").await;

    let secrets = "/api/v1/namespaces/kube-system/secrets";
    let data =
        json!({"token-id": "abcdef", "token-secret": "0123456789abcdef", "usage-bootstrap-authentication": "true"});
    let secret = with("bootstrap-token-abcdef", json!({"type": "bootstrap.kubernetes.io/token", "stringData": data}));
    let bootstrap = async || review(b, &json!("abcdef.0123456789abcdef")).await;
    follows(&servers, create(a, secrets, secret), &bootstrap, "system:bootstrap:abcdef").await;
    follows(&servers, delete(a, &format!("{secrets}/bootstrap-token-abcdef")), &bootstrap, "invalid bearer").await;
}

#[tokio::test]
async fn built_in_admission_follows_the_watch() {
    let servers = Servers::start().await;
    let Servers { a, b, .. } = &servers;
    let dry_run = async |plural: &str, object: Value| post(b, &format!("{TEAM}/{plural}?dryRun=All"), object).await;
    let add_pod = async || dry_run("pods", pod("web", json!({}))).await;
    let class = with("gold", json!({"value": 1, "globalDefault": true}));
    follows(&servers, create(a, "/apis/scheduling.k8s.io/v1/priorityclasses", class), &add_pod, "gold").await;
    let restricted = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}});
    follows(&servers, patch(a, TEAM, restricted), &add_pod, "violates PodSecurity").await;

    let class = json!({"provisioner": "example.com/disk",
        "metadata": {"name": "fast", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}});
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let add_claim = async || dry_run("persistentvolumeclaims", with("data", json!({"spec": spec}))).await;
    follows(&servers, create(a, "/apis/storage.k8s.io/v1/storageclasses", class), add_claim, "fast").await;

    let quota = async {
        create(a, &format!("{TEAM}/resourcequotas"), named("maps")).await;
        set_quota(a, 0, 0).await;
    };
    follows(&servers, quota, async || dry_run("configmaps", named("map")).await, "exceeded quota").await;
    follows(&servers, delete(a, TEAM), async || dry_run("secrets", named("secret")).await, "being terminated").await;
}

#[tokio::test]
async fn policies_their_parameters_and_webhooks_follow_the_watch() {
    let servers = Servers::start().await;
    let Servers { a, b, .. } = &servers;
    let add = async |plural: &str| post(b, &format!("{TEAM}/{plural}?dryRun=All"), named("new")).await;
    follows(&servers, deny(a, "CREATE", "secrets", "false"), async || add("secrets").await, "denied request").await;
    deny(a, "CREATE", "configmaps", "!('closed' in params.metadata.labels)").await;
    let closed = json!({"metadata": {"labels": {"closed": "true"}}});
    follows(&servers, patch(a, TEAM, closed), async || add("configmaps").await, "denied request").await;

    // A webhook that closes each connection.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let hook = json!({"name": "hook.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": {"url": format!("https://{}/", listener.local_addr().unwrap())},
        "rules": match_constraints("CREATE", "serviceaccounts")["resourceRules"]});
    tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    let configurations = format!("{POLICIES}/validatingwebhookconfigurations");
    let install = create(a, &configurations, with("hook", json!({"webhooks": [hook]})));
    follows(&servers, install, async || add("serviceaccounts").await, "failed calling webhook").await;
}

#[tokio::test]
async fn the_schema_and_the_deletion_of_a_custom_resource_follow_the_watch() {
    let servers = Servers::start().await;
    let Servers { a, b, .. } = &servers;
    let versions = |kind: &str| json!([version("v1", true, &json!({"size": {"type": kind}}))]);
    a.define(&definition("widgets", "Widget", &versions("integer"))).await;
    let widget = with("widget", json!({"apiVersion": "example.com/v1", "kind": "Widget", "spec": {"size": 1}}));
    let add = || post(b, "/apis/example.com/v1/namespaces/team/widgets?dryRun=All", widget.clone());
    // The resource table changes a moment after the cache, and discovery waits for that.
    let add_later = async || {
        b.get("/apis").await.expect(200);
        add().await
    };
    let path = format!("{DEFINITIONS}/widgets.example.com");
    let set_type = |kind: &str| patch(a, &path, json!({"spec": {"versions": versions(kind)}}));
    follows(&servers, set_type("string"), &add_later, "must be of type string").await;
    set_type("integer").await;
    let remove = async {
        let mut watch = a.watch(&format!("{DEFINITIONS}?watch=true")).await;
        delete(a, &path).await;
        while watch.next().await.unwrap()["type"] != "DELETED" {}
    };
    follows(&servers, remove, &add_later, "not found").await;
}
