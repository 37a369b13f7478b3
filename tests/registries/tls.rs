//! Registries with private CAs, self-signed certificates and client certificates.

use std::net::TcpListener;
use std::sync::Arc;

use kubelet_runtime::images::{Origin, PushState};
use rcgen::{BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::server::WebPkiClientVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use serde_json::json;

use crate::mock::{Image, Puller, Reply, Request, Server};
use crate::pushes::{accept, push};
use crate::store::add_image;
use crate::unreachable::{closed_port, is_unreachable};

/// A certificate as `openssl req -x509` makes it.
fn self_signed(host: &str) -> CertificateParams {
    let mut params = CertificateParams::new([host.to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, "authority");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn registry(certificate: &Certificate, key: &KeyPair, client_ca: Option<&Certificate>) -> Server {
    let image = Image::new(1);
    serve(certificate, key, client_ca, move |request| image.reply(request))
}

fn serve(
    certificate: &Certificate,
    key: &KeyPair,
    client_ca: Option<&Certificate>,
    handler: impl Fn(&Request) -> Reply + Send + Sync + 'static,
) -> Server {
    let provider = Arc::new(tls_provider::ring());
    let clients = client_ca.map_or_else(WebPkiClientVerifier::no_client_auth, |ca| {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(ca.der().clone()).unwrap();
        WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider)).build().unwrap()
    });
    let config = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let key = rustls::crypto::ring::sign::any_supported_type(&PrivateKeyDer::try_from(key.serialize_der()).unwrap());
    // Unlike `with_single_cert`, this takes a key that is not the certificate's.
    let identity = SingleCertAndKey::from(CertifiedKey::new(vec![certificate.der().clone()], key.unwrap()));
    let config = config.with_client_cert_verifier(clients).with_cert_resolver(Arc::new(identity));
    Server::on(TcpListener::bind("127.0.0.1:0").unwrap(), Some(config), handler)
}

async fn pull(node: &Puller, server: &Server, tls: serde_json::Value) -> Result<String, String> {
    node.configure(&json!({"configs": {&server.address: {"tls": tls}}}));
    node.settings.check()?;
    node.pull(server, "app", None).await
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_self_signed_certificate_works_when_it_is_trusted_and_valid() {
    let (node, key) = (Puller::new(), KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
    let mut expired = self_signed("127.0.0.1");
    expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
    for (params, problem) in [
        (self_signed("127.0.0.1"), None),
        (self_signed("other.example"), Some("doesn't contain any IP SANs")),
        (expired, Some("certificate has expired")),
    ] {
        let certificate = params.self_signed(&key).unwrap();
        let server = registry(&certificate, &key, None);
        let error = pull(&node, &server, json!({})).await.unwrap_err();
        // As in Go, the dates and the name are checked before the issuer.
        assert!(error.contains(problem.unwrap_or("unknown authority; set `tls.ca_file`")), "{error}");
        assert!(!is_unreachable(&format!("https://{}", server.address), &closed_port().1).await);
        node.write("ca.pem", &certificate.pem());
        let result = pull(&node, &server, json!({"ca_file": "ca.pem"})).await;
        match problem {
            Some(problem) => assert!(result.as_ref().unwrap_err().contains(problem), "{result:?}"),
            None => drop(result.unwrap()),
        }
        pull(&node, &server, json!({"insecure_skip_verify": true})).await.unwrap();
    }
}

/// A wrong key stands for the keys that `ring` can neither sign nor verify with, such as RSA with 1,024 bits.
#[tokio::test]
#[ignore = "needs root"]
async fn the_handshakes_signature_is_checked_unless_verification_is_off() {
    let certificate =
        self_signed("127.0.0.1").self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()).unwrap();
    let (node, server) =
        (Puller::new(), registry(&certificate, &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(), None));
    node.write("ca.pem", &certificate.pem());
    pull(&node, &server, json!({"ca_file": "ca.pem"})).await.unwrap_err();
    pull(&node, &server, json!({"insecure_skip_verify": true})).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_private_ca_and_a_client_certificate_work() {
    let [ca_key, server_key, client_key] =
        [(); 3].map(|()| KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
    let ca = self_signed("ca.example").self_signed(&ca_key).unwrap();
    let issuer = Issuer::new(self_signed("ca.example"), ca_key);
    let issue =
        |key: &KeyPair| CertificateParams::new(["127.0.0.1".to_owned()]).unwrap().signed_by(key, &issuer).unwrap();
    let (server, node) = (registry(&issue(&server_key), &server_key, Some(&ca)), Puller::new());
    node.write("ca.pem", &ca.pem());
    node.write("client.pem", &issue(&client_key).pem());
    node.write("client.key", &client_key.serialize_pem());
    node.write("other.key", &server_key.serialize_pem());
    for (tls, expected) in [
        (json!({}), "unknown authority"),
        (json!({"ca_file": "ca.pem"}), "requires a client certificate"),
        (json!({"ca_file": "absent.pem"}), "absent.pem: No such file"),
        (json!({"ca_file": "client.key"}), "contains no certificate"),
        (json!({"cert_file": "client.pem", "key_file": "other.key"}), "is not a usable key"),
    ] {
        let error = pull(&node, &server, tls).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    let tls = json!({"ca_file": "ca.pem", "cert_file": "client.pem", "key_file": "client.key"});
    pull(&node, &server, tls).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_push_trusts_the_private_ca_and_shows_its_certificate_only_to_the_registry() {
    let (ca_key, key, node) = (
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        Puller::new(),
    );
    let ca = self_signed("ca.example").self_signed(&ca_key).unwrap();
    let issuer = Issuer::new(self_signed("ca.example"), ca_key);
    let certificate = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap().signed_by(&key, &issuer).unwrap();
    node.write("ca.pem", &ca.pem());
    node.write("client.pem", &certificate.pem());
    node.write("client.key", &key.serialize_pem());
    let tls = json!({"ca_file": "ca.pem", "cert_file": "client.pem", "key_file": "client.key"});
    let (storage, plain) = (serve(&certificate, &key, None, accept), Server::start(accept));
    let demanding = serve(&certificate, &key, Some(&ca), accept);
    for (location, problem) in [
        ("/upload".to_owned(), None),
        (format!("https://{}/upload", storage.address), None),
        (format!("https://{}/upload", demanding.address), Some(demanding.address.as_str())),
        (format!("http://{}/upload", plain.address), Some("without TLS")),
    ] {
        let registry = serve(&certificate, &key, Some(&ca), move |request| match request.method.as_str() {
            "POST" => Reply::status(202).header("location", &location),
            _ => accept(request),
        });
        let name = format!("{}/app", registry.address);
        add_image(&node.store, &["file"], &name, Origin::Cox);
        node.configure(&json!({"configs": {&registry.address: {"tls": {}}}}));
        assert!(push(&node, &name, None).await.unwrap_err().contains("unknown authority"));
        node.configure(&json!({"configs": {&registry.address: {"tls": &tls}}}));
        let result = push(&node, &name, None).await;
        match problem {
            Some(problem) => assert!(result.as_ref().unwrap_err().contains(problem), "{result:?}"),
            None => assert_eq!(result.unwrap(), [PushState::Pushed]),
        }
    }
    assert_eq!([storage, demanding, plain].map(|server| server.take().len()), [2, 0, 0]);
}

#[tokio::test]
#[ignore = "needs root"]
async fn only_blobs_may_be_redirected_to_a_host_without_tls() {
    let (image, node, key) =
        (Image::new(1), Puller::new(), KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
    let certificate = self_signed("127.0.0.1").self_signed(&key).unwrap();
    node.write("ca.pem", &certificate.pem());
    let stored = image.clone();
    let storage = Server::start(move |request| stored.reply(request));
    for (redirected, is_allowed) in [("/manifests/", false), ("/blobs/", true)] {
        let (image, address) = (image.clone(), storage.address.clone());
        let registry = serve(&certificate, &key, None, move |request| {
            let redirect = Reply::status(307).header("location", &format!("http://{address}{}", request.target));
            if request.target.contains(redirected) { redirect } else { image.reply(request) }
        });
        let result = pull(&node, &registry, json!({"ca_file": "ca.pem"})).await;
        assert_eq!((result.is_ok(), storage.take().is_empty()), (is_allowed, !is_allowed), "{result:?}");
    }
}

#[tokio::test]
async fn a_kubeconfig_trusts_a_self_signed_certificate_too() {
    let (dir, key) = (tempfile::tempdir().unwrap(), KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
    let certificate = self_signed("127.0.0.1").self_signed(&key).unwrap();
    let server = serve(&certificate, &key, None, |_| Reply::ok(b"ok"));
    let cluster = json!({"server": format!("https://{}", server.address), "certificate-authority": "ca.pem"});
    let config = json!({
        "clusters": [{"name": "c", "cluster": cluster}],
        "users": [{"name": "u", "user": {"token": "t"}}],
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
        "current-context": "c",
    });
    std::fs::write(dir.path().join("config"), config.to_string()).unwrap();
    let get = |trusted: &Certificate| {
        std::fs::write(dir.path().join("ca.pem"), trusted.pem()).unwrap();
        let mut cox = std::process::Command::new(env!("CARGO_BIN_EXE_cox"));
        testkit::net::run(cox.args(["get", "--raw=/healthz"]).env("KUBECONFIG", dir.path().join("config")))
    };
    assert_eq!(get(&certificate).unwrap().trim(), "ok");
    let other =
        self_signed("127.0.0.1").self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()).unwrap();
    let error = format!("{:#}", get(&other).unwrap_err());
    assert!(error.contains("x509: certificate signed by unknown authority"), "{error}");
}
