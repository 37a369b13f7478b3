//! Taking over what Helm or kubectl has installed.

use std::io::Write as _;

use base64::prelude::{BASE64_STANDARD, Engine as _};

use super::workloads::workload;
use super::*;

impl Lab {
    /// Creates an object as another tool would.
    async fn create_as(&self, manager: &str, plural: &str, manifest: &str) {
        self.call("POST", &format!("{plural}?fieldManager={manager}"), release("", &[manifest]).objects.remove(0))
            .await;
    }

    async fn store_helm_release(&self, version: u32, status: &str, manifest: &str) {
        let record = json!({"version": version, "manifest": manifest, "config": {"size": version}});
        let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        packed.write_all(record.to_string().as_bytes()).unwrap();
        let labels = json!({"owner": "helm", "name": "shop", "status": status, "version": version.to_string()});
        let metadata = json!({"name": format!("sh.helm.release.v1.shop.v{version}"), "labels": labels});
        let data = json!({"release": BASE64_STANDARD.encode(packed.finish().unwrap())});
        self.call("POST", "secrets", json!({"metadata": metadata, "stringData": data})).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_helm_release_is_continued() {
    let mut lab = Lab::start().await;
    lab.spec.adopt = true;
    let owned = "annotations: {meta.helm.sh/release-name: shop, meta.helm.sh/release-namespace: team}";
    for name in [format!("a, {owned}"), format!("old, {owned}"), "reused".to_owned(), "password".to_owned()] {
        lab.create_as("helm", "configmaps", &config_map(&name, "1")).await;
    }
    let manifest = ["a", "old", "reused"].map(|name| config_map(name, "1")).join("\n---\n");
    lab.store_helm_release(9, "deployed", &manifest).await;
    lab.store_helm_release(10, "pending-upgrade", "").await;
    let hook = |name: &str, phase: &str| config_map(&format!("{name}, annotations: {{helm.sh/hook: {phase}}}"), "2");
    let documents = [&*config_map("a", "2"), &hook("password", "pre-install"), &hook("upgraded", "pre-upgrade")];
    assert_has(&failed(lab.deploy("early", &documents).await).message, "it is pending-upgrade");
    lab.call("PATCH", "secrets/sh.helm.release.v1.shop.v10", json!({"metadata": {"labels": {"status": "failed"}}}))
        .await;

    let baseline = async |lab: &Lab| {
        let it = crate::baseline(&lab.client, &lab.id, &lab.spec).await.unwrap();
        (it.is_upgrade, it.helm_revision, it.inherited_values.map(|values| values.to_string()).unwrap_or_default())
    };
    assert_eq!(baseline(&lab).await, (true, 10, r#"{"size":9}"#.to_owned()));
    lab.live("1", &documents).await;
    assert_eq!(lab.names("configmaps").await, ["a", "password", "reused", "upgraded"]);
    assert_eq!(lab.get("configmaps/password").await["data"]["v"], "1");
    assert_eq!(baseline(&lab).await, (true, 11, r#"{"size":9}"#.to_owned()));

    lab.spec.values_files = vec!["values.yaml".into()];
    lab.live("2", &documents[..1]).await;
    lab.spec.values_files.clear();
    assert_eq!(baseline(&lab).await.2, "");
    assert!(lab.get("configmaps/upgraded").await.is_object(), "Helm keeps a hook that is no longer rendered");
}

#[tokio::test(flavor = "multi_thread")]
async fn fields_follow_the_manifest_after_an_adoption() {
    let mut lab = Lab::start().await;
    lab.spec.adopt = true;
    let map = |name: &str, data: &str| config_map(name, "1").replace("v: '1'", data);
    let managers = ["kubectl-client-side-apply", "helm", "kubectl-create"];
    for manager in managers {
        lab.create_as(manager, "configmaps", &map(manager, "a: x, later: x, before: x")).await;
        lab.call("PATCH", &format!("configmaps/{manager}?fieldManager=operator"), json!({"data": {"z": "x"}})).await;
    }
    let probed = |handler: &str| workload("Deployment", &format!("i, livenessProbe: {{{handler}}}"));
    lab.create_as("helm", "deployments", &probed("httpGet: {port: 80}")).await;
    lab.call(
        "PATCH",
        "deployments/web/status",
        json!({"status": {"observedGeneration": 9, "replicas": 1,
        "updatedReplicas": 1, "readyReplicas": 1}}),
    )
    .await;
    let install = job("name: install, annotations: {helm.sh/hook: pre-install}", "i");
    for (run, data) in [("1", "a: x, later: x"), ("2", "a: x")] {
        let maps = managers.map(|name| map(name, data)).join("\n---\n");
        lab.live(run, &[&maps, &probed("exec: {command: [ok]}"), &install]).await;
    }
    for (name, expected) in managers.into_iter().zip(["a z", "a z", "a before z"]) {
        let live = lab.get(&format!("configmaps/{name}")).await;
        let keys: Vec<&str> = live["data"].as_object().unwrap().keys().map(|key| key.as_str()).collect();
        assert_eq!(keys.join(" "), expected, "{live}");
    }
    assert!(crate::correct_drift(&lab.client, &lab.id, &lab.spec).await.unwrap().restored.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_charts_crd_that_exists_is_left_alone() {
    let mut lab = Lab::start().await;
    lab.live("other", &[super::applying::DEFINITION, "{apiVersion: example.com/v1, kind: Thing, metadata: {name: o}}"])
        .await;
    lab.id.name = "second".into();
    let changed = super::applying::DEFINITION.replace("a: {type: string}", "b: {type: string}");
    assert_has(&failed(lab.deploy("1", &[&changed]).await).message, "belongs to App");
    let marked = changed.replace("com},", "com, annotations: {delivery.coxswain.io/install-only: 'true'}},");
    let thing = "{apiVersion: example.com/v1, kind: Thing, metadata: {name: t}, a: x}";
    lab.live("2", &[&marked, thing]).await;
    lab.act_with(json!([{"apiGroups": ["", "example.com"], "resources": ["*"], "verbs": ["*"]}])).await;
    lab.live("3", &[&marked, thing]).await;
    assert_eq!(lab.get("things/t").await["a"], "x");
}
