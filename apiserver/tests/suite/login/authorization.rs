//! Authorization webhooks, at each place that authorizes.

use apiserver_login::AuthorizationOptions;

use super::*;

const REVIEWS: &str = "/apis/authorization.k8s.io/v1";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Decides by the user's name.
fn decide(spec: &Value) -> Result<Value, u16> {
    let verb = spec["resourceAttributes"]["verb"].as_str().unwrap_or_default();
    match spec["user"].as_str().unwrap() {
        "allowed" => Ok(json!({"allowed": true, "reason": "by name"})),
        "creator" => Ok(json!({"allowed": verb == "create"})),
        "unknown" => Ok(json!({"allowed": false})),
        "both" => Ok(json!({"allowed": true, "denied": true})),
        "broken" => Err(403),
        "hanging" => Err(0),
        _ => Ok(json!({"allowed": false, "denied": true, "reason": "not today"})),
    }
}

async fn access_review(api: &Listening, user: &str, attributes: Value) -> Value {
    let review = json!({"spec": {"user": user, "resourceAttributes": attributes}});
    post(&api.admin(), &format!("{REVIEWS}/subjectaccessreviews"), review).await.1["status"].take()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_webhook_of_the_flags_is_consulted_everywhere() {
    let (webhook, dir) = (Webhook::start(decide).await, tempfile::tempdir().unwrap());
    let authorization = AuthorizationOptions {
        modes: ["Node", "RBAC", "Webhook"].map(str::to_owned).into(),
        webhook_config_file: Some(write(dir.path(), "kubeconfig", &webhook.server.kubeconfig("/authorize"))),
        authorized_ttl: Some(Duration::from_secs(3600)),
        unauthorized_ttl: Some(Duration::ZERO),
        webhook_version: None,
    };
    let api = start(&Options { authorization, ..Options::default() }).await;
    let [allowed, creator, denied] = ["allowed", "creator", "denied"].map(|name| api.client(name, &["dev"]));

    let selected = format!("{CONFIG_MAPS}?labelSelector=a%3Db&fieldSelector=metadata.name!%3Dc");
    for _ in 0..2 {
        assert_eq!((get(&allowed, &selected).await.0, get(&denied, &selected).await.0), (200, 403));
    }
    let reviews = webhook.take();
    assert_eq!(reviews.len(), 3, "only the permission is cached");
    assert_eq!(reviews[0]["apiVersion"], "authorization.k8s.io/v1beta1");
    assert_eq!(reviews[0]["spec"]["group"], json!(["dev", "system:authenticated"]));
    let mut attributes = json!({
        "namespace": "default", "verb": "list", "version": "v1", "resource": "configmaps",
        "labelSelector": {"requirements": [{"key": "a", "operator": "In", "values": ["b"]}]},
        "fieldSelector": {"requirements": [{"key": "metadata.name", "operator": "NotIn", "values": ["c"]}]},
    });
    assert_eq!(reviews[0]["spec"]["resourceAttributes"], attributes);
    assert_eq!(access_review(&api, "allowed", attributes.clone()).await, json!({"allowed": true, "reason": "by name"}));
    assert_eq!(webhook.take()[0]["spec"]["resourceAttributes"], attributes);
    attributes["verb"] = json!("watch");
    assert_eq!(access_review(&api, "denied", attributes.clone()).await["denied"], true);
    assert_contains(&access_review(&api, "broken", attributes.clone()).await["evaluationError"], "webhook");
    let own = json!({"spec": {"resourceAttributes": attributes}});
    assert_eq!(post(&allowed, &format!("{REVIEWS}/selfsubjectaccessreviews"), own).await.1["status"]["allowed"], true);
    let rules = post(&denied, &format!("{REVIEWS}/selfsubjectrulesreviews"), json!({"spec": {"namespace": "a"}})).await;
    assert_eq!(rules.1["status"]["incomplete"], true);

    assert_eq!(get(&allowed, "/metrics").await.0, 200);
    assert_contains(&get(&denied, "/metrics").await.1["message"], "cannot get path \\\"/metrics\\\": not today");
    for (user, code) in [("unknown", 403), ("both", 500), ("broken", 500)] {
        assert_eq!(get(&api.client(user, &[]), CONFIG_MAPS).await.0, code, "{user}");
    }
    assert_contains(problems(&api), "the last call to the authorization webhook \"default\" failed");

    for (client, user, code) in [(&allowed, "allowed", 200), (&allowed, "denied", 403), (&creator, "allowed", 403)] {
        let request = Request::get(CONFIG_MAPS).header("impersonate-user", user).header("impersonate-group", "a");
        assert_eq!(send(client, request, &Value::Null).await.0, code, "as {user}");
    }

    // The escalation check is an admission plugin, which waits for the webhook on its thread.
    let role =
        json!({"metadata": {"name": "all"}, "rules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}]});
    let (code, refusal) = post(&creator, &format!("{RBAC}/clusterroles"), role.clone()).await;
    assert_eq!(code, 403);
    assert_contains(refusal, "permissions not currently held");
    assert_eq!(post(&allowed, &format!("{RBAC}/clusterroles"), role).await.0, 201);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_file_sets_order_conditions_and_failure_policy_and_spares_components() {
    let (webhook, dir) = (Webhook::start(decide).await, tempfile::tempdir().unwrap());
    let kubeconfig = write(dir.path(), "kubeconfig", &webhook.server.kubeconfig("/"));
    let save = |policy: &str, timeout: &str| {
        let conditions = ["request.resourceAttributes.namespace != 'kube-public'", "request.user != 'exempt'"];
        let webhook = json!({
            "timeout": timeout,
            "failurePolicy": policy,
            "cacheAuthorizedRequests": false,
            "subjectAccessReviewVersion": "v1",
            "matchConditionSubjectAccessReviewVersion": "v1",
            "matchConditions": conditions.map(|expression| json!({"expression": expression})),
            "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": kubeconfig},
        });
        let authorizers = json!([
            {"type": "Webhook", "name": "first", "webhook": webhook},
            {"type": "Node", "name": "node"},
            {"type": "RBAC", "name": "rbac"},
        ]);
        let version = "apiserver.config.k8s.io/v1";
        let file = json!({"apiVersion": version, "kind": "AuthorizationConfiguration", "authorizers": authorizers});
        write(dir.path(), "authorization.yaml", &file.to_string())
    };
    let api = start(&Options { authorization_config: Some(save("Deny", "30s")), ..Options::default() }).await;
    let binding = json!({
        "metadata": {"name": "dev"},
        "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "Group", "name": "dev"}],
    });
    assert_eq!(post(&api.admin(), &format!("{RBAC}/clusterrolebindings"), binding).await.0, 201);
    let code = async |user: &str, path: &str| get(&api.client(user, &["dev"]), path).await.0;
    for (user, path, expected, calls) in [
        ("denied", CONFIG_MAPS, 403, 1),
        ("denied", "/api/v1/namespaces/kube-public/configmaps", 200, 0),
        ("unknown", CONFIG_MAPS, 200, 1),
        ("allowed", CONFIG_MAPS, 200, 1),
        ("allowed", CONFIG_MAPS, 200, 1),
        ("broken", CONFIG_MAPS, 500, 1),
        // The first condition fails on a path. That counts only if no other condition is false.
        ("allowed", "/version", 500, 0),
        ("exempt", "/version", 200, 0),
    ] {
        assert_eq!((code(user, path).await, webhook.take().len()), (expected, calls), "{user} {path}");
    }

    assert_eq!(post(&api.admin(), "/api/v1/nodes", json!({"metadata": {"name": "a"}})).await.0, 201);
    for (user, group, expected) in [
        ("system:node:a", "system:nodes", 200),
        ("system:kube-scheduler", "none", 200),
        ("system:serviceaccount:kube-system:deployment-controller", "dev", 200),
        ("kubernetes-admin", "cox:cluster-admins", 200),
        ("system:serviceaccount:kube-system:other", "dev", 403),
        ("system:serviceaccount:default:deployment-controller", "dev", 403),
    ] {
        assert_eq!(get(&api.client(user, &[group]), "/api/v1/services").await.0, expected, "{user}");
    }
    assert_eq!(webhook.take()[0]["spec"]["groups"], json!(["dev", "system:authenticated"]));

    save("NoOpinion", "100ms");
    eventually("the new file is in force", async || code("allowed", "/version").await == 200).await;
    assert_eq!(code("hanging", CONFIG_MAPS).await, 200);
    assert_contains(problems(&api), "the last call to the authorization webhook \"first\" failed");
    assert_eq!(get(&api.client("hanging", &[]), CONFIG_MAPS).await.0, 500);
}
