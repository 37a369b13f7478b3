//! The settings that the CIS benchmark asks for and that are off by default.

use apiserver::{Admission, TlsPolicy};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::*;

const NAMESPACE: &str = "/api/v1/namespaces/default";

/// What a client observes of each setting.
async fn observe(api: &Listening) -> Value {
    let admin = api.admin();
    let create = async |resource: &str, spec: Value| {
        post(&admin, &format!("{NAMESPACE}/{resource}"), json!({"metadata": {"name": "a"}, "spec": spec})).await
    };
    create("serviceaccounts", Value::Null).await;
    let containers = json!([{"name": "a", "image": "a:1", "imagePullPolicy": "Never"}]);
    let volumes = json!([{"name": "a", "image": {"reference": "a:1"}}, {"name": "b", "emptyDir": {}}]);
    let (_, pod) =
        create("pods", json!({"serviceAccountName": "a", "containers": containers, "volumes": volumes})).await;
    let (service, _) = create("services", json!({"ports": [{"port": 1}], "externalIPs": ["192.0.2.1"]})).await;

    let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": "a"});
    let (_, issued) =
        create("serviceaccounts/a/token", json!({"expirationSeconds": 3607, "boundObjectRef": bound})).await;
    let payload = issued["status"]["token"].as_str().unwrap().split('.').nth(1).unwrap();
    let claims: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).unwrap()).unwrap();

    let tls12 = rustls::ClientConfig::builder_with_provider(Arc::new(tls_provider::ring()));
    let tls12 = tls12.with_protocol_versions(&[&rustls::version::TLS12]).unwrap().dangerous();
    let tls12 = tls12.with_custom_certificate_verifier(client::tls::any_server()).with_no_client_auth();
    let stream = tokio::net::TcpStream::connect(api.address).await.unwrap();
    let handshake = tokio_rustls::TlsConnector::from(Arc::new(tls12)).connect("localhost".try_into().unwrap(), stream);
    json!({
        "pull": [pod["spec"]["containers"][0]["imagePullPolicy"], pod["spec"]["volumes"][0]["image"]["pullPolicy"]],
        "externalIPs": service,
        "lifetime": claims["exp"].as_i64().unwrap() - claims["iat"].as_i64().unwrap(),
        "tls12": handshake.await.is_ok(),
    })
}

#[tokio::test]
async fn each_setting_changes_its_default() {
    let expected =
        json!({"pull": ["Never", "IfNotPresent"], "externalIPs": 201, "lifetime": 31_536_000, "tls12": true});
    assert_eq!(observe(&listening_with(|_| {}).await).await, expected);
    let hardened = listening_with(|config| {
        let plugins = ["AlwaysPullImages", "DenyServiceExternalIPs"].map(str::to_owned);
        config.settings.admission = Admission::from_flags(&plugins, &[]).unwrap();
        config.settings.security.tls = TlsPolicy::new(Some("VersionTLS13"), &[]).unwrap();
        config.settings.security.extends_token_expiration = false;
    });
    let expected = json!({"pull": ["Always", "Always"], "externalIPs": 403, "lifetime": 3607, "tls12": false});
    assert_eq!(observe(&hardened.await).await, expected);
}

#[tokio::test]
async fn aes_128_replaces_aes_256_but_no_other_preference() {
    use rustls::crypto::ring::cipher_suite::{
        TLS13_AES_128_GCM_SHA256 as AES_128, TLS13_AES_256_GCM_SHA384 as AES_256,
        TLS13_CHACHA20_POLY1305_SHA256 as CHACHA,
    };
    let api = listening_with(|_| {}).await;
    for (cipher_suites, expected) in
        [(vec![AES_256, CHACHA, AES_128], AES_128), (vec![AES_256], AES_256), (vec![CHACHA, AES_128], CHACHA)]
    {
        let provider = rustls::crypto::CryptoProvider { cipher_suites, ..tls_provider::ring() };
        let builder = rustls::ClientConfig::builder_with_provider(provider.into());
        let builder = builder.with_protocol_versions(&[&rustls::version::TLS13]).unwrap().dangerous();
        let config = builder.with_custom_certificate_verifier(client::tls::any_server()).with_no_client_auth();
        let stream = tokio::net::TcpStream::connect(api.address).await.unwrap();
        let connector = tokio_rustls::TlsConnector::from(std::sync::Arc::new(config));
        let stream = connector.connect("localhost".try_into().unwrap(), stream).await.unwrap();
        assert_eq!(stream.get_ref().1.negotiated_cipher_suite(), Some(expected));
    }
}
