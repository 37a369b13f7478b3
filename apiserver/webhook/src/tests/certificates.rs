//! Which server certificates are accepted.

use rustls::client::danger::ServerCertVerifier as _;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use trust::Verifier;

use super::*;
use crate::testing::Authority;

const CASES: &str = include_str!("../../testdata/certificates.txt");

fn parse(pem: &str) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).map(Result::unwrap).collect()
}

#[test]
fn certificates_get_the_result_that_their_case_states() {
    let (name, now) = (ServerName::try_from("hook.ns.svc").unwrap(), Duration::from_secs(1_800_000_000));
    let cases: Vec<&str> = CASES.split("\n## ").skip(1).collect();
    assert_eq!(cases.len(), 34);
    for case in cases {
        let (heading, certificates) = case.split_once('\n').unwrap();
        let (title, expected) = heading.split_once(" => ").unwrap();
        let (bundle, chain) = certificates.split_once("chain:\n").unwrap();
        let (verifier, chain) = (Verifier::from_bundle(bundle.as_bytes()).unwrap(), parse(chain));
        let result = verifier.verify_server_cert(&chain[0], &chain[1..], &name, &[], UnixTime::since_unix_epoch(now));
        let result = result.map_or_else(|error| crate::tls::describe(&error), |_| "ok".to_owned());
        let result = result.trim_start_matches("tls: failed to verify certificate: ");
        assert!(result.starts_with(expected), "{title}: {result}");
    }
}

#[test]
fn only_a_cluster_link_accepts_an_expired_root() {
    let (name, now) = (ServerName::try_from("hook.ns.svc").unwrap(), UnixTime::now());
    let mut root = rcgen::CertificateParams::default();
    root.distinguished_name.push(rcgen::DnType::CommonName, "root");
    (root.is_ca, root.not_after) =
        (rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained), rcgen::date_time_ymd(2001, 1, 1));
    let root = rcgen::CertifiedIssuer::self_signed(
        root,
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    )
    .unwrap();
    let leaf = rcgen::CertificateParams::new(["hook.ns.svc".to_owned()]).unwrap();
    let leaf = leaf.signed_by(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(), &root).unwrap();
    let verifier = || Verifier::only(vec![root.der().clone()]);
    let error = verifier().verify_server_cert(leaf.der(), &[], &name, &[], now).unwrap_err().to_string();
    assert!(trust::rejection(&error).unwrap().contains("certificate has expired"), "{error}");
    verifier().ignoring_root_dates().verify_server_cert(leaf.der(), &[], &name, &[], now).unwrap();
}

#[test]
fn a_p521_server_is_named_as_the_cause_without_verification_too() {
    let chain = parse(CASES.split_once("## P-521 leaf").unwrap().1.split_once("chain:\n").unwrap().1);
    let (verifier, name) = (Verifier::insecure(), ServerName::try_from("hook.ns.svc").unwrap());
    assert_eq!(verifier.supported_verify_schemes().last(), Some(&rustls::SignatureScheme::ECDSA_NISTP521_SHA512));
    let error = verifier.verify_server_cert(&chain[0], &[], &name, &[], UnixTime::now()).unwrap_err();
    assert!(crate::tls::describe(&error).contains("P-521 keys are not supported"));
}

#[tokio::test]
async fn handshake_failures_read_like_gos() {
    let server = Server::start(echo).await;
    let with = |change: fn(&mut Config)| {
        let mut config = config(&server, "/p");
        change(&mut config);
        Client::new(config)
    };
    let prefix = format!(r#"Post "{}": tls: failed to verify certificate: x509: "#, server.url("/p?timeout=1s"));
    let unknown = format!("{prefix}certificate signed by unknown authority");
    assert_eq!(post(&with(|config| config.ca_bundle = Authority::new().pem().into())).await, unknown);
    assert_eq!(post(&with(|config| config.ca_bundle.clear())).await, unknown);
    assert_eq!(
        post(&with(|config| config.server_name = Some("other".to_owned()))).await,
        format!("{prefix}certificate is valid for localhost, not other")
    );
    assert_eq!(
        post(&with(|config| config.ca_bundle = "junk".into())).await,
        "unable to load root certificates: unable to parse bytes as PEM block"
    );
    let insecure = with(|config| (config.insecure_skip_verify, config.ca_bundle) = (true, Vec::new()));
    assert_eq!(post(&insecure).await, "HTTP/2.0 /p?timeout=1s {}");
}
