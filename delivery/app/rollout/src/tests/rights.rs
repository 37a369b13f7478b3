//! Missing rights are listed before anything is applied, and granting the list is enough.

use super::applying::DEFINITION;
use super::*;

const RBAC: &str = "apiVersion: rbac.authorization.k8s.io/v1";

#[tokio::test(flavor = "multi_thread")]
async fn the_listed_rights_are_enough() {
    let mut lab = Lab::start().await;
    lab.act_with(json!([{"apiGroups": [""], "resources": ["secrets", "configmaps"], "verbs": ["*"]}])).await;
    let rules =
        "[{apiGroups: [''], resources: [nodes], verbs: [get, list]}, {nonResourceURLs: [/metrics], verbs: [get]}]";
    let binding = |kind: &str, role: &str| {
        let role = format!("{{apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {role}}}");
        format!("{{{RBAC}, kind: {kind}, metadata: {{name: b}}, roleRef: {role}, subjects: [{{kind: User, name: u}}]}}")
    };
    let documents = [
        &*config_map("a", "1"),
        &config_map("b, namespace: default", "1"),
        DEFINITION,
        "{apiVersion: example.com/v1, kind: Thing, metadata: {name: t}}",
        &format!("{{{RBAC}, kind: ClusterRole, metadata: {{name: reader}}, rules: {rules}}}"),
        &binding("ClusterRoleBinding", "reader"),
        &binding("RoleBinding", "system:heapster"),
    ];
    let failure = failed(lab.deploy("1", &documents).await);
    assert!(lab.names("configmaps").await.is_empty());
    assert_eq!(
        Vec::from_iter(failure.missing_rights.iter().map(ToString::to_string)),
        [
            "get /metrics",
            "get,list nodes",
            "create,get,patch customresourcedefinitions.apiextensions.k8s.io named things.example.com",
            "create,delete,get,patch clusterrolebindings.rbac.authorization.k8s.io named b",
            "create,delete,get,patch clusterroles.rbac.authorization.k8s.io named reader",
            "create,delete,get,patch configmaps named b in default",
            "create,delete,get,patch things.example.com in team",
            "bind clusterroles.rbac.authorization.k8s.io named system:heapster in team",
            "create,delete,get,patch rolebindings.rbac.authorization.k8s.io in team",
        ]
    );
    assert_has(&failure.message, "get,list nodes; ");

    for (index, right) in failure.missing_rights.iter().enumerate() {
        let names = Vec::from_iter(Some(right.name.as_str()).filter(|name| !name.is_empty()));
        let rule = match right.resource.starts_with('/') {
            true => json!({"nonResourceURLs": [right.resource], "verbs": right.verbs}),
            false => json!({"apiGroups": [right.group], "resources": [right.resource], "resourceNames": names,
                "verbs": right.verbs}),
        };
        let (root, name) = ("/apis/rbac.authorization.k8s.io/v1", format!("grant{index}"));
        let role = json!({"metadata": {"name": name}, "rules": [rule]});
        lab.admin.create(&format!("{root}/clusterroles"), &role).await.unwrap();
        let binding = json!({"metadata": {"name": name}, "roleRef": {"kind": "ClusterRole", "name": name},
            "subjects": [{"kind": "User", "name": "app"}]});
        let bindings = match right.namespace.as_str() {
            "" => format!("{root}/clusterrolebindings"),
            namespace => format!("{root}/namespaces/{namespace}/rolebindings"),
        };
        lab.admin.create(&bindings, &binding).await.unwrap();
    }
    // The authorizer learns of bindings in their order, a moment after they are stored.
    let (user, deadline) = (Objects::new(lab.client.clone()), Instant::now() + TIMEOUT);
    for path in [&*url("rolebindings/b"), "/apis/rbac.authorization.k8s.io/v1/clusterroles/reader"] {
        while user.get_opt(path).await.is_err() {
            assert!(Instant::now() < deadline, "the bindings have no effect");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    lab.live("2", &documents).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollout_that_cannot_be_watched_does_not_start() {
    let mut lab = Lab::start().await;
    lab.act_with(json!([{"apiGroups": ["", "batch"], "resources": ["secrets", "jobs"], "verbs": ["*"]}])).await;
    let failure = failed(lab.deploy("1", &[&job("name: work", "i")]).await);
    assert_has(&failure.message, "list,watch pods in team; get pods/log in team");
    assert!(lab.names("jobs").await.is_empty());
}
