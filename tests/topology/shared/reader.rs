//! The tests' own API client returns what kubectl prints.

use serde_json::Value;
use testkit::Kubectl;
use testkit::shared::Shared;

use super::COX;

#[test]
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
