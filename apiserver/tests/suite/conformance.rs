//! API behaviours that became conformance in Kubernetes 1.37. docs/internals/upstream-tests.md maps them to upstream's.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use json::{Value, json};
use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, IsCa, KeyPair, date_time_ymd};

use crate::support::{Cluster, cluster};

const SELECTOR: &str = "labelSelector=suite%3Dconformance";
const APPLY: &str = "application/apply-patch+yaml";
const JSON_PATCH: &str = "application/json-patch+json";
/// The content type of each kind of patch, and `None` for a PUT.
const WRITES: [Option<&str>; 5] = [
    None,
    Some("application/strategic-merge-patch+json"),
    Some("application/merge-patch+json"),
    Some(APPLY),
    Some(JSON_PATCH),
];

/// A JSON pointer, and the value to write there.
type Change = (&'static str, Value);

struct Resource {
    group: &'static str,
    kind: &'static str,
    namespaced: bool,
    spec: Value,
    change: Change,
    /// Empty if there is no status subresource.
    status: Vec<Change>,
}

impl Resource {
    fn plural(&self) -> String {
        format!("{}s", self.kind.to_lowercase())
    }

    fn in_all_namespaces(&self) -> String {
        format!("/apis/{}/v1/{}", self.group, self.plural())
    }

    fn collection(&self) -> String {
        let namespace = if self.namespaced { "/namespaces/default" } else { "" };
        format!("/apis/{}/v1{namespace}/{}", self.group, self.plural())
    }

    async fn create(&self, api: &Cluster) -> Value {
        let object = json!({"apiVersion": format!("{}/v1", self.group), "kind": self.kind,
            "metadata": {"name": "a", "labels": {"suite": "conformance"}}, "spec": self.spec});
        api.post(&format!("{}?fieldValidation=Strict", self.collection()), &object.to_string()).await.expect(201)
    }

    async fn assert_discovered(&self, api: &Cluster) {
        let has = |list: &Value, name: &str| list.as_array().unwrap().iter().any(|item| item["name"] == name);
        assert!(has(&api.get("/apis").await.expect(200)["groups"], self.group));
        let group = api.get(&format!("/apis/{}", self.group)).await.expect(200);
        assert_eq!(group["preferredVersion"]["version"], "v1");
        let version = api.get(&format!("/apis/{}/v1", self.group)).await.expect(200);
        assert!(has(&version["resources"], &self.plural()));
        assert_eq!(has(&version["resources"], &format!("{}/status", self.plural())), !self.status.is_empty());
    }

    /// Changes a new object, and then its status, with each kind of write, while a watch follows.
    async fn assert_all_verbs(&self) {
        let api = cluster().await;
        self.assert_discovered(&api).await;
        let (path, everywhere) = (format!("{}/a", self.collection()), self.in_all_namespaces());
        let empty = api.get(&format!("{everywhere}?{SELECTOR}")).await.expect(200);
        let from = empty["metadata"]["resourceVersion"].as_str().unwrap();
        let mut watch = api.watch(&format!("{everywhere}?{SELECTOR}&watch=true&resourceVersion={from}")).await;
        for content_type in WRITES {
            let mut object = self.create(&api).await;
            assert_eq!(watch.brief().await, "ADDED a");
            for (subresource, changes) in [("", std::slice::from_ref(&self.change)), ("/status", &self.status[..])] {
                if !changes.is_empty() {
                    object = write(&api, &format!("{path}{subresource}"), content_type, &object, changes).await;
                    assert_eq!(watch.brief().await, "MODIFIED a");
                }
            }
            api.delete(&path).await.expect(200);
            assert_eq!(watch.brief().await, "DELETED a");
        }
        let created = self.create(&api).await;
        for collection in [self.collection(), everywhere] {
            let list = api.get(&format!("{collection}?{SELECTOR}")).await.expect(200);
            let uids: Vec<_> = list["items"].as_array().unwrap().iter().map(|item| &item["metadata"]["uid"]).collect();
            assert_eq!(uids, [&created["metadata"]["uid"]], "{collection}");
        }
        api.delete(&format!("{}?{SELECTOR}", self.collection())).await.expect(200);
        assert_eq!([watch.brief().await, watch.brief().await], ["ADDED a", "DELETED a"]);
        api.get(&path).await.expect(404);
    }
}

/// Writes the changes, asserts that they were stored, and returns the stored object.
async fn write(api: &Cluster, path: &str, content_type: Option<&str>, old: &Value, changes: &[Change]) -> Value {
    let changed = |mut object: Value| {
        for (pointer, value) in changes {
            *pointer.split('/').skip(1).fold(&mut object, |parent, key| &mut parent[key]) = value.clone();
        }
        object
    };
    let target = format!("{path}?fieldValidation=Strict&fieldManager=test");
    let response = match content_type {
        None => api.put(&target, &changed(old.clone()).to_string()).await,
        Some(JSON_PATCH) => {
            let add = |(pointer, value): &Change| json!({"op": "add", "path": pointer, "value": value});
            api.patch(&target, JSON_PATCH, &changes.iter().map(add).collect::<Value>().to_string()).await
        }
        Some(content_type) => {
            let metadata = json!({"name": "a", "uid": old["metadata"]["uid"]});
            let patch = changed(json!({"apiVersion": old["apiVersion"], "kind": old["kind"], "metadata": metadata}));
            let force = if content_type == APPLY { "&force=true" } else { "" };
            api.patch(&format!("{target}{force}"), content_type, &patch.to_string()).await
        }
    };
    let version = |object: &Value| object["metadata"]["resourceVersion"].as_str().unwrap().parse::<u64>().unwrap();
    assert!(version(&response.expect(200)) > version(old), "{path} {content_type:?}");
    let stored = api.get(path).await.expect(200);
    for (pointer, value) in changes {
        assert_eq!(stored.pointer(pointer), Some(value), "{path} {content_type:?} {pointer}");
    }
    stored
}

fn label() -> Change {
    ("/metadata/labels/changed", json!("yes"))
}

fn condition(name: &str) -> Change {
    let condition = json!({"type": name, "status": "True", "reason": "By_a_test", "message": "by the test",
        "lastTransitionTime": "2026-01-01T00:00:00Z"});
    ("/status/conditions", json!([condition]))
}

/// A CA as Go makes it from a template without dates: its serial number is 0, and it expired in the year 1.
fn undated_ca() -> String {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.serial_number = Some(0_u64.into());
    params.not_before = date_time_ymd(1, 1, 1);
    params.not_after = params.not_before;
    params.self_signed(&KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap()).unwrap().pem()
}

#[tokio::test]
async fn trust_bundles_support_all_verbs() {
    let bundles = Resource {
        group: "certificates.k8s.io",
        kind: "ClusterTrustBundle",
        namespaced: false,
        spec: json!({"trustBundle": undated_ca()}),
        change: ("/spec/trustBundle", json!(undated_ca())),
        status: Vec::new(),
    };
    bundles.assert_all_verbs().await;
}

#[tokio::test]
async fn pod_certificate_requests_support_all_verbs() {
    let (key, mut params) =
        (KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(), CertificateParams::default());
    params.distinguished_name = DistinguishedName::new();
    let stub = STANDARD.encode(params.serialize_request(&key).unwrap().der());
    let start = jiff::Timestamp::now().as_second();
    params.not_before = date_time_ymd(1970, 1, 1) + Duration::from_secs(start.unsigned_abs());
    params.not_after = params.not_before + Duration::from_secs(3600);
    let after = |seconds: i64| json!(api::time::rfc3339(start + seconds));
    let requests = Resource {
        group: "certificates.k8s.io",
        kind: "PodCertificateRequest",
        namespaced: true,
        // The Pod, its account and its node need not exist, unless a node asks.
        spec: json!({"signerName": "example.com/test", "stubPKCS10Request": stub, "podName": "a", "podUID": "1",
            "serviceAccountName": "b", "serviceAccountUID": "2", "nodeName": "c", "nodeUID": "3"}),
        change: label(),
        status: vec![
            condition("Issued"),
            ("/status/certificateChain", json!(params.self_signed(&key).unwrap().pem())),
            ("/status/notBefore", after(0)),
            ("/status/beginRefreshAt", after(900)),
            ("/status/notAfter", after(3600)),
        ],
    };
    requests.assert_all_verbs().await;
}

#[tokio::test]
async fn device_taint_rules_support_all_verbs() {
    let rules = Resource {
        group: "resource.k8s.io",
        kind: "DeviceTaintRule",
        namespaced: false,
        spec: json!({"taint": {"key": "a", "effect": "None"}}),
        change: ("/spec/taint/effect", json!("NoExecute")),
        status: vec![condition("Checked")],
    };
    rules.assert_all_verbs().await;
}

#[tokio::test]
async fn storage_version_migrations_support_all_verbs() {
    let migrations = Resource {
        group: "storagemigration.k8s.io",
        kind: "StorageVersionMigration",
        namespaced: false,
        spec: json!({"resource": {"group": "", "resource": "absent"}}),
        change: label(),
        status: vec![condition("Checked")],
    };
    migrations.assert_all_verbs().await;
}

#[tokio::test]
async fn a_pods_certificate_lasts_from_one_hour_to_91_days() {
    let api = cluster().await;
    api.post("/api/v1/namespaces/default/serviceaccounts", r#"{"metadata":{"name":"default"}}"#).await.expect(201);
    for (seconds, bound) in [(3599, Some(">= 3600")), (3600, None), (7_862_400, None), (7_862_401, Some("<= 7862400"))]
    {
        let source = json!({"signerName": "example.com/test", "keyType": "ECDSAP256", "keyPath": "key",
            "maxExpirationSeconds": seconds});
        let pod = json!({"metadata": {"generateName": "a-"}, "spec": {"containers": [{"name": "c", "image": "nginx"}],
            "volumes": [{"name": "tls", "projected": {"sources": [{"podCertificate": source}]}}]}});
        let response = api.post("/api/v1/namespaces/default/pods", &pod.to_string()).await;
        let message = response.message();
        response.expect(if bound.is_some() { 422 } else { 201 });
        if let Some(bound) = bound {
            assert!(message.contains(&format!("if provided, maxExpirationSeconds must be {bound}")), "{message}");
        }
    }
}
