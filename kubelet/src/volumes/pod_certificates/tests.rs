//! Requests, refusals, restarts and refreshes, against an API in memory.

#![allow(clippy::unwrap_used)]

use std::os::unix::fs::PermissionsExt as _;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};

use super::*;
use crate::events::Recorder;
use crate::testing::api::Api;

const REQUESTS: &str = "apis/certificates.k8s.io/v1/namespaces/ns/podcertificaterequests";

struct Fixture {
    api: Api,
    pod: Pod,
    dir: tempfile::TempDir,
    notified: Arc<AtomicUsize>,
}

impl Fixture {
    fn new(count: usize) -> Self {
        let api = Api::new();
        api.put("api/v1/namespaces/ns/serviceaccounts", json!({"metadata": {"name": "robot"}}));
        let source = json!({"podCertificate": {"signerName": "example.com/a", "keyType": "ED25519", "keyPath": "key",
            "maxExpirationSeconds": 3600, "userAnnotations": {"example.com/for": "web"}}});
        let volume = json!({"name": "v", "projected": {"sources": vec![source; count]}});
        let pod = json!({"metadata": {"name": "web", "namespace": "ns", "uid": "uid-web"},
            "spec": {"nodeName": "n1", "serviceAccountName": "robot", "containers": [], "volumes": [volume]}});
        let (pod, dir) = (serde_json::from_value(pod).unwrap(), tempfile::tempdir().unwrap());
        Self { api, pod, dir, notified: Arc::default() }
    }

    /// A kubelet that has just started.
    fn start(&self) -> PodCertificates {
        let node = serde_json::from_value(json!({"metadata": {"name": "n1", "uid": "uid-n1"}})).unwrap();
        let notified = Arc::clone(&self.notified);
        PodCertificates::new(Host {
            client: self.api.client(),
            recorder: Recorder::start(self.api.client(), "n1"),
            node: watch::channel(Some(Arc::new(node))).1,
            notify: Arc::new(move |_: &str| {
                notified.fetch_add(1, Ordering::SeqCst);
            }),
        })
    }

    async fn mount(&self, certificates: &PodCertificates) -> Result<Arc<Credential>, String> {
        let volume = &spec::spec(&self.pod).volumes.as_ref().unwrap()[0];
        Ok(certificates.of_volume(&self.pod, volume, self.dir.path()).await?.remove(&0).unwrap())
    }

    async fn pending_request(&self) -> Value {
        until(|| self.api.list(REQUESTS).into_iter().find(|request| request["status"].is_null())).await
    }

    /// Gives the next pending request a condition, and returns the request.
    async fn sign(&self, condition: &str) -> Value {
        let request = self.pending_request().await;
        let status = json!({"status": {
            "conditions": [{"type": condition, "status": "True", "reason": "Test", "message": "",
                "lastTransitionTime": "2026-01-01T00:00:00Z"}],
            "certificateChain": trust::pem::encode("CERTIFICATE", b"leaf"),
            "beginRefreshAt": "2100-01-01T00:00:00Z", "notAfter": "2101-01-01T00:00:00Z"}});
        self.api.patch(REQUESTS, request["metadata"]["name"].as_str().unwrap(), &status).unwrap()
    }

    async fn event(&self, reason: &str) -> String {
        let find = || self.api.list("api/v1/namespaces/ns/events").into_iter().find(|event| event["reason"] == reason);
        until(find).await["message"].to_string()
    }

    fn save_expired(&self) {
        let old = Credential { key: "old".to_owned(), chain: String::new(), refresh_at: 0, not_after: 0 };
        save(&self.dir.path().join("v.0.credential"), &old).unwrap();
    }
}

async fn until<T>(mut check: impl FnMut() -> Option<T>) -> T {
    let poll = async {
        loop {
            if let Some(found) = check() {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), poll).await.unwrap()
}

fn states(certificates: &PodCertificates) -> Vec<String> {
    let mut out = Text::default();
    certificates.write_metrics(&mut out);
    out.finish().lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
}

#[tokio::test(start_paused = true)]
async fn a_credential_is_issued_once_and_survives_a_restart() {
    let fixture = Fixture::new(1);
    let certificates = fixture.start();
    let (first, request) = tokio::join!(fixture.mount(&certificates), fixture.sign("Issued"));
    let mut asked = request["spec"].clone();
    asked["stubPKCS10Request"] = Value::Null;
    let expected = json!({"signerName": "example.com/a", "podName": "web", "podUID": "uid-web", "nodeName": "n1",
        "nodeUID": "uid-n1", "serviceAccountName": "robot", "serviceAccountUID": "uid-robot", "stubPKCS10Request": null,
        "maxExpirationSeconds": 3600, "unverifiedUserAnnotations": {"example.com/for": "web"}});
    assert_eq!(asked, expected);
    assert_eq!(request["metadata"]["ownerReferences"][0]["uid"], "uid-web");
    assert_eq!(
        states(&certificates),
        ["kubelet_podcertificate_states{signer_name=\"example.com/a\",state=\"fresh\"} 1"]
    );
    let saved = std::fs::metadata(fixture.dir.path().join("v.0.credential")).unwrap();
    assert_eq!(saved.permissions().mode() & 0o777, 0o600);

    drop(certificates);
    let certificates = fixture.start();
    assert!(fixture.mount(&certificates).await.unwrap() == first.unwrap());
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert_eq!(fixture.api.list(REQUESTS).len(), 1);
    certificates.release("uid-web");
    assert_eq!(states(&certificates), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_late_refresh_is_reported_and_the_old_credential_stays_meanwhile() {
    let fixture = Fixture::new(1);
    fixture.save_expired();
    let certificates = fixture.start();
    assert_eq!(fixture.mount(&certificates).await.unwrap().key, "old");
    assert!(fixture.event("CertificateOverdueForRefresh").await.contains("refresh overdue"));
    assert!(fixture.event("CertificateExpired").await.contains("expired"));

    // As the cleaner does when no signer responds.
    let request = fixture.pending_request().await;
    fixture.api.remove(REQUESTS, request["metadata"]["name"].as_str().unwrap());
    fixture.sign("Issued").await;
    until(|| (fixture.notified.load(Ordering::SeqCst) == 1).then_some(())).await;
    assert!(fixture.mount(&certificates).await.unwrap().key.starts_with("-----BEGIN PRIVATE KEY-----"));
}

#[tokio::test(start_paused = true)]
async fn a_refusal_is_an_event_and_is_not_retried() {
    for condition in ["Denied", "Failed"] {
        let fixture = Fixture::new(1);
        let certificates = fixture.start();
        let (mounted, _) = tokio::join!(fixture.mount(&certificates), fixture.sign(condition));
        assert!(mounted.err().unwrap().contains("will not be issued"));
        assert!(fixture.event(condition).await.contains("Test"));
        tokio::time::sleep(Duration::from_secs(120)).await;
        assert_eq!(fixture.api.list(REQUESTS).len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_mount_names_what_it_waits_for_and_a_failed_request_is_retried() {
    let fixture = Fixture::new(2);
    fixture.api.refuse(|body| body["kind"] == "PodCertificateRequest");
    let certificates = fixture.start();
    assert!(fixture.mount(&certificates).await.err().unwrap().contains("refused by the test"));
    fixture.api.refuse(|_| false);
    until(|| (fixture.api.list(REQUESTS).len() == 2).then_some(())).await;
    assert!(fixture.mount(&certificates).await.err().unwrap().contains("waiting for signer example.com/a"));
}

#[tokio::test]
async fn too_many_sources_are_refused() {
    let fixture = Fixture::new(MAX_SOURCES + 1);
    assert!(fixture.mount(&fixture.start()).await.err().unwrap().contains("at most 64"));
}
