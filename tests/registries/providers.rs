//! Credential providers that get service account tokens, and errors in the kubelet's settings.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use serde_json::{Value, json};
use testkit::Cluster;
use testkit::net::run;

use crate::mock::Image;
use crate::node::{listen, wait_for_event};

const COX: &str = env!("CARGO_BIN_EXE_cox");
const VERSION: &str = "credentialprovider.kubelet.k8s.io/v1";

/// Lets nodes request tokens for the provider's audience.
const AUDIENCE_ROLE: &str = "
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: audience}
rules: [{verbs: [request-serviceaccounts-token-audience], apiGroups: [''], resources: [registry]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: audience}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: audience}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: Group, name: 'system:nodes'}]
";

#[test]
#[ignore = "needs root, 1 node"]
fn a_provider_from_a_directory_pulls_for_a_service_account() {
    let cluster = Cluster::prepare(COX, &[]).unwrap();
    let image = Image::new(1);
    let registry = listen(&cluster, move |request| image.private_reply(request));
    let dir = cluster.home().join("providers");
    fs::create_dir(&dir).unwrap();
    let attributes = json!({"serviceAccountTokenAudience": "registry", "cacheType": "ServiceAccount",
        "requireServiceAccount": true, "requiredServiceAccountAnnotationKeys": ["example.com/role"]});
    let config = json!({"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig", "providers": [{
        "name": "login", "apiVersion": VERSION, "matchImages": [registry.address], "defaultCacheDuration": "1h",
        "tokenAttributes": attributes}]});
    fs::write(dir.join("10-login.json"), config.to_string()).unwrap();
    let start = |words: &[&str]| {
        let mut command = cluster.cox(words);
        command.args(["--node-name=node-1", "--node-ip", &cluster.network.ip]);
        let flag = |name| format!("--kubelet-arg=image-credential-provider-{name}={}", dir.display());
        run(command.args(["config", "bin-dir"].map(flag)))
    };
    let fails = |words: &[&str], expected: &str| {
        let error = format!("{:#}", start(words).unwrap_err());
        assert!(error.contains(expected), "{error}");
    };
    let missing = "10-login.json: provider \"login\": plugin binary executable";
    fails(&["up", "--detach"], missing);
    fails(&["agent", "--server=https://127.0.0.1:6443"], missing);
    let response = json!({"apiVersion": VERSION, "kind": "CredentialProviderResponse", "cacheKeyType": "Registry",
        "auth": {&registry.address: {"username": "me", "password": "secret"}}});
    fs::write(dir.join("login"), format!("#!/bin/sh\n(cat; echo) >> \"$0.requests\"\necho '{response}'\n")).unwrap();
    fs::set_permissions(dir.join("login"), fs::Permissions::from_mode(0o755)).unwrap();
    fails(&["up", "--detach", "--kubelet-arg=client-ca-file=/absent"], "invalid clientCAFile");
    fails(&["kubelet", "--kube-reserved=cpu=100000"], "Expected capacity >= reservation");
    start(&["up", "--detach"]).unwrap();

    let annotations = json!({"example.com/role": "puller", "unlisted": "x"});
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount",
        "metadata": {"name": "robot", "annotations": annotations}});
    cluster.apply(&account.to_string()).unwrap();
    let create_pod = |name: &str, account: &str, expected: &str| {
        let overrides = format!("--overrides={}", json!({"spec": {"serviceAccountName": account}}));
        cluster.kubectl(&["run", name, &format!("--image={}/app:1", registry.address), &overrides]).unwrap();
        wait_for_event(&cluster, name, expected);
    };
    create_pod("early", "robot", "is not authorized to request tokens for this audience");
    cluster.kubectl(&["delete", "pod", "early"]).unwrap();
    cluster.apply(AUDIENCE_ROLE).unwrap();
    create_pod("first", "robot", "Successfully pulled");
    create_pod("second", "robot", "already present on machine");
    // Another service account gets neither the credentials nor the image that is now on the node.
    create_pod("other", "default", "Failed to pull image");

    let request: Value = fs::read_to_string(dir.join("login.requests")).unwrap().parse().expect("one request");
    assert_eq!(request["image"], format!("{}/app", registry.address));
    assert_eq!(request["serviceAccountAnnotations"], json!({"example.com/role": "puller"}));
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview",
        "spec": {"token": request["serviceAccountToken"], "audiences": ["registry"]}});
    let review = cluster.feed(&["create", "--validate=false", "-o", "json", "-f", "-"], &review.to_string());
    let user = &review.unwrap().parse::<Value>().unwrap()["status"]["user"];
    assert_eq!(user["username"], "system:serviceaccount:default:robot");
    assert_eq!(user["extra"]["authentication.kubernetes.io/pod-name"], json!(["first"]));
}
