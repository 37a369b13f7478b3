//! The tests' own API client returns what kubectl prints.

use serde_json::Value;
use testkit::Kubectl;
use testkit::shared::Shared;

use super::COX;

#[test]
#[ignore = "needs root, cluster"]
fn objects_are_read_and_awaited_without_kubectl() {
    let shared = Shared::join(COX).unwrap();
    let (real, namespace) = (shared.machines().kubectl().unwrap(), shared.namespace());
    let kubectl = |words: &[&str]| real.kubectl(&[words, &["-n", namespace]].concat()).unwrap();
    let mut entry = real.entry.clone();
    entry.push("false".to_owned());
    let without_kubectl = Kubectl { entry, ..real.clone() };

    kubectl(&["create", "role", "a:b", "--verb=get", "--resource=pods"]);
    for words in
        [&["role/a:b"][..], &["sa"], &["roles.rbac.authorization.k8s.io", "-l", "a in (b)"], &["ns", namespace]]
    {
        let printed: Value = serde_json::from_str(&kubectl(&[&["get", "-o", "json"], words].concat())).unwrap();
        assert_eq!(without_kubectl.get(&[words, &["-n", namespace]].concat()).unwrap(), printed, "{words:?}");
    }
    let late = ["configmap", "late", "-n", namespace];
    let missing = without_kubectl.get(&late).unwrap_err().to_string();
    assert_eq!(missing, "Error from server (NotFound): configmaps \"late\" not found");
    std::thread::scope(|scope| {
        scope.spawn(|| kubectl(&["create", "configmap", "late"]));
        without_kubectl.wait(&late, "to exist", |_| true).unwrap();
    });
}

#[test]
#[ignore = "needs root, cluster"]
fn new_objects_are_applied_as_kubectl_applies_them() {
    let shared = Shared::join(COX).unwrap();
    let (real, namespace) = (shared.machines().kubectl().unwrap(), shared.namespace());
    let without_kubectl = Kubectl { entry: [&real.entry[..], &["false".to_owned()]].concat(), ..real.clone() };
    let manifest = format!(
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: a, namespace: {namespace}}}\ndata: {{b: 'x > y && é'}}\n---\n\
         apiVersion: rbac.authorization.k8s.io/v1\nkind: ClusterRole\nmetadata: {{name: {namespace}}}\n"
    );
    let stored = || {
        let fields = "jsonpath={.items[*].metadata.annotations}{..data}{..manager}{..fieldsV1}";
        real.feed(&["get", "-f", "-", "--show-managed-fields", "-o", fields], &manifest).unwrap()
    };
    let expected = (real.feed(&["apply", "-f", "-"], &manifest).unwrap(), stored());
    assert!(expected.1.contains("kubectl-client-side-apply"), "{expected:?}");
    real.feed(&["delete", "-f", "-"], &manifest).unwrap();
    assert_eq!((without_kubectl.apply(&manifest).unwrap(), stored()), expected);
    assert_eq!(real.apply(&manifest).unwrap(), expected.0.replace("created", "unchanged"));
}
