//! Pod certificates and trust bundles in a running container, with a signer in the test.

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::{SignedDuration, Timestamp};
use rcgen::{BasicConstraints, CertificateParams, CertificateSigningRequestParams, CertifiedIssuer, IsCa, KeyPair};
use serde_json::{Value, json};
use testkit::cluster::{Cluster, PATIENCE as TIMEOUT};
use testkit::{Image, debian, wait_for};

use super::{FOREVER, cluster, pod, trust_bundles};

const SIGNER: &str = "example.com/test";
const REQUESTS: &str = "podcertificaterequests";

struct Signer(CertifiedIssuer<'static, KeyPair>);

impl Signer {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(
            CertifiedIssuer::self_signed(params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
                .unwrap(),
        )
    }

    fn publish(&self, cluster: &Cluster) {
        let bundle = json!({"apiVersion": "certificates.k8s.io/v1", "kind": "ClusterTrustBundle",
            "metadata": {"name": "example.com:test:ca"}, "spec": {"signerName": SIGNER, "trustBundle": self.0.pem()}});
        cluster.apply(&bundle.to_string()).unwrap();
    }

    /// Signs the pending request with this annotation for as long as it asks, and returns the certificate.
    fn issue(&self, cluster: &Cluster, role: &str) -> String {
        let request = pending(cluster, role);
        let stub = STANDARD.decode(request["spec"]["stubPKCS10Request"].as_str().unwrap()).unwrap();
        let mut asked = CertificateSigningRequestParams::from_der(&stub.into()).unwrap();
        asked.params.distinguished_name.push(rcgen::DnType::CommonName, role);
        let lifetime = request["spec"]["maxExpirationSeconds"].as_i64().unwrap() / 60;
        let now = Timestamp::now().as_second();
        let in_minutes = |minutes: i64| Timestamp::from_second(now).unwrap() + SignedDuration::from_mins(minutes);
        let since_epoch = |minutes: i64| in_minutes(minutes).as_duration().unsigned_abs();
        asked.params.not_before = rcgen::date_time_ymd(1970, 1, 1) + since_epoch(0);
        asked.params.not_after = rcgen::date_time_ymd(1970, 1, 1) + since_epoch(lifetime);
        let chain = asked.signed_by(&*self.0).unwrap().pem();
        let status = json!({"certificateChain": chain, "notBefore": in_minutes(0).to_string(),
            "beginRefreshAt": in_minutes(40).to_string(), "notAfter": in_minutes(lifetime).to_string()});
        decide(cluster, &request, "Issued", status);
        chain
    }
}

fn pending(cluster: &Cluster, role: &str) -> Value {
    let is_pending = |request: &&Value| {
        request["status"]["conditions"].is_null()
            && request["spec"]["unverifiedUserAnnotations"]["example.com/role"] == role
    };
    let find = || Ok(cluster.get(&[REQUESTS])?["items"].as_array().unwrap().iter().find(is_pending).cloned());
    wait_for(&format!("the request for {role}"), TIMEOUT, find).unwrap()
}

fn decide(cluster: &Cluster, request: &Value, condition: &str, mut status: Value) {
    status["conditions"] = json!([{"type": condition, "status": "True", "reason": "Test", "message": "by the test",
        "lastTransitionTime": "2026-01-01T00:00:00Z"}]);
    let (name, patch) = (request["metadata"]["name"].as_str().unwrap(), json!({"status": status}).to_string());
    cluster.kubectl(&["patch", REQUESTS, name, "--subresource=status", "--type=merge", "-p", &patch]).unwrap();
}

fn source(role: &str, key_type: &str, mut paths: Value) -> Value {
    paths["signerName"] = json!(SIGNER);
    paths["keyType"] = json!(key_type);
    paths["userAnnotations"] = json!({"example.com/role": role});
    json!({"podCertificate": paths})
}

fn of_signer(signer: &str, path: &str) -> Value {
    json!({"clusterTrustBundle": {"signerName": signer, "labelSelector": {}, "path": path}})
}

fn create(cluster: &Cluster, name: &str, sources: &[Value]) {
    let volumes = format!("volumes: {}", json!([{"name": "tls", "projected": {"sources": sources}}]));
    cluster.apply(&pod(name, FOREVER, "volumeMounts: [{name: tls, mountPath: /tls}]", &volumes)).unwrap();
}

/// Waits until a file in the container ends with `end`, and returns it.
#[track_caller]
fn file(cluster: &Cluster, name: &str, end: &str) -> String {
    let script = format!("for i in $(seq 50); do case \"$(cat /tls/{name})\" in *\"$0\") break; esac; sleep 0.1; done");
    let script = format!("{script}; cat /tls/{name}");
    let read = || cluster.kubectl(&["exec", "app", "--", "sh", "-c", &script, end.trim_end()]).ok();
    wait_for(name, TIMEOUT, || Ok(read().filter(|text| text.ends_with(end)))).unwrap()
}

/// A credential bundle is a key, and then a certificate for that key.
#[track_caller]
fn assert_pair(bundle: &str, certificate: &str) {
    let key = KeyPair::from_pem(bundle.strip_suffix(certificate).unwrap()).unwrap();
    let (_, pem) = x509_parser::pem::parse_x509_pem(certificate.as_bytes()).unwrap();
    assert_eq!(&*pem.parse_x509().unwrap().public_key().subject_public_key.data, key.public_key_raw());
}

fn lifetime_in_seconds(certificate: &str) -> i64 {
    let (_, pem) = x509_parser::pem::parse_x509_pem(certificate.as_bytes()).unwrap();
    let parsed = pem.parse_x509().unwrap();
    parsed.validity().not_after.timestamp() - parsed.validity().not_before.timestamp()
}

/// Each side has only its projected files.
fn two_pods_authenticate_each_other(cluster: &Cluster, signer: &Signer) {
    const FLAGS: &str = "-cert /tls/own.pem -CAfile /tls/ca.pem -verify_return_error";
    let image = Image::named("docker.io/library/openssl:dev").busybox().unwrap();
    cluster.load(&debian::with_programs(image, &["/usr/bin/openssl".into()]).unwrap()).unwrap();
    let start = |name: &str, script: &str| {
        let own = source(name, "ECDSAP256", json!({"credentialBundlePath": "own.pem"}));
        let volumes = json!([{"name": "tls", "projected": {"sources": [own, of_signer(SIGNER, "ca.pem")]}}]);
        let more = "volumeMounts: [{name: tls, mountPath: /tls}]\n    securityContext: {capabilities: {drop: [ALL]}}";
        let manifest = pod(name, script, more, &format!("volumes: {volumes}"));
        cluster.apply(&manifest.replace("shell:dev", "openssl:dev")).unwrap();
        (signer.issue(cluster, name), cluster.wait_ready(name).unwrap())
    };
    let (_, server) =
        start("listens", &format!("exec /usr/bin/openssl s_server -accept 0.0.0.0:8443 -Verify 1 -www {FLAGS}"));
    let (certificate, _) = start("connects", FOREVER);
    let ip = server["status"]["podIP"].as_str().unwrap();
    let script = format!("echo 'GET / HTTP/1.0' | /usr/bin/openssl s_client -quiet -connect {ip}:8443 {FLAGS}");
    let fetch = || Ok(cluster.kubectl(&["exec", "connects", "--", "sh", "-c", &script]).ok());
    let page = wait_for("a mutual TLS connection", TIMEOUT, fetch).unwrap();
    assert!(page.contains(&certificate), "the server shows the certificate that it verified: {page}");
    cluster.kubectl(&["delete", "pod", "listens", "connects"]).unwrap();
}

#[test]
#[ignore = "needs root, 1 node, openssl"]
fn certificates_and_bundles_change_in_a_running_container() {
    let (cluster, signer) = (cluster(), Signer::new());
    signer.publish(&cluster);
    let for_an_hour = json!({"keyPath": "client/key", "certificateChainPath": "client/chain",
        "maxExpirationSeconds": 3600});
    let sources = [
        source("server", "ECDSAP256", json!({"credentialBundlePath": "server.pem"})),
        source("client", "ED25519", for_an_hour),
        of_signer(SIGNER, "ca.pem"),
        of_signer("kubernetes.io/kube-apiserver-serving", "api.pem"),
    ];
    create(&cluster, "app", &sources);
    let (server, client) = (signer.issue(&cluster, "server"), signer.issue(&cluster, "client"));
    assert_eq!([lifetime_in_seconds(&server), lifetime_in_seconds(&client)], [24 * 3600, 3600]);
    let started = cluster.wait_ready("app").unwrap();
    assert_pair(&file(&cluster, "server.pem", &server), &server);
    let client_key = file(&cluster, "client/key", "");
    assert_pair(&(client_key.clone() + &file(&cluster, "client/chain", &client)), &client);
    let root_ca = cluster.get(&["configmap", "kube-root-ca.crt"]).unwrap();
    assert_eq!(file(&cluster, "api.pem", "").trim(), root_ca["data"]["ca.crt"].as_str().unwrap().trim());
    assert_eq!(file(&cluster, "ca.pem", ""), signer.0.pem());

    // The API allows no refresh in the first five minutes, so the saved time of one source is moved to the past.
    cluster.kill().unwrap();
    let uid = started["metadata"]["uid"].as_str().unwrap();
    let volume = cluster.dir.join(format!("kubelet/pods/{uid}/volumes/kubernetes.io~projected/tls"));
    let saved: PathBuf = volume.canonicalize().unwrap().with_file_name("tls.0.credential");
    let mut credential: Value = serde_json::from_slice(&std::fs::read(&saved).unwrap()).unwrap();
    credential["refreshAt"] = json!(0);
    std::fs::write(&saved, credential.to_string()).unwrap();
    cluster.start().unwrap();

    // A bundle changes while a refresh is pending, and the old certificate stays until then.
    let next = Signer::new();
    next.publish(&cluster);
    assert_eq!(file(&cluster, "ca.pem", &next.0.pem()), next.0.pem());
    assert_pair(&file(&cluster, "server.pem", &server), &server);
    let renewed = next.issue(&cluster, "server");
    assert_pair(&file(&cluster, "server.pem", &renewed), &renewed);
    assert_eq!(file(&cluster, "client/key", ""), client_key);
    assert_eq!(cluster.get(&[REQUESTS]).unwrap()["items"].as_array().unwrap().len(), 3);
    let container = |pod: &Value| pod["status"]["containerStatuses"][0]["containerID"].clone();
    assert_eq!(container(&cluster.get(&["pod", "app"]).unwrap()), container(&started));

    // The API server verifies this key type with other code than the rest.
    create(&cluster, "refused", &[source("refused", "ECDSAP521", json!({"keyPath": "key"}))]);
    decide(&cluster, &pending(&cluster, "refused"), "Denied", json!({}));
    let is_reported = |events: &Value| events["items"].as_array().unwrap().iter().any(|one| one["reason"] == "Denied");
    cluster.wait(&["events"], "the denial", is_reported).unwrap();
    let metrics = cluster.kubectl(&["get", "--raw", "/api/v1/nodes/node-1/proxy/metrics"]).unwrap();
    for (state, count) in [("fresh", 2), ("denied", 1)] {
        let sample = format!("kubelet_podcertificate_states{{signer_name=\"{SIGNER}\",state=\"{state}\"}} {count}");
        assert!(metrics.contains(&sample), "{sample}");
    }

    cluster.kubectl(&["delete", "pod", "app", "refused"]).unwrap();
    cluster.wait(&[REQUESTS], "no requests", |list| list["items"] == json!([])).unwrap();
    wait_for("the key to be removed", TIMEOUT, || Ok((!saved.exists()).then_some(()))).unwrap();

    two_pods_authenticate_each_other(&cluster, &next);
    trust_bundles::sources_select_their_bundles(&cluster);
    trust_bundles::a_missing_bundle_blocks_its_pod(&cluster);
}
