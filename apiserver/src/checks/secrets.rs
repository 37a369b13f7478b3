//! Secrets for TLS: whether the certificate and the key can serve together, in the words of Go's `crypto/tls`.

use api::Object;
use api::object::str_at;
use apiserver_auth::pki::blocks::{Block, blocks};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::sign::CertifiedKey;
use rustls::{InconsistentKeys, SignatureAlgorithm};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::prelude::{FromDer as _, X509Certificate};
use x509_parser::public_key::PublicKey;

const CERTIFICATE: &str = "CERTIFICATE";
const KEY: &str = "PRIVATE KEY";

/// What a Secret is warned of.
pub fn warning(secret: &Object) -> Option<String> {
    if str_at(secret, &["type"]) != "kubernetes.io/tls" {
        return None;
    }
    let part = |key: &str| {
        let bytes = STANDARD.decode(str_at(secret, &["data", key])).unwrap_or_default();
        blocks(&String::from_utf8_lossy(&bytes))
    };
    pair_error(&part("tls.crt"), &part("tls.key"))
}

fn pair_error(certificate: &[Block], key: &[Block]) -> Option<String> {
    let Some(leaf) = certificate.iter().find(|block| block.label == CERTIFICATE) else {
        return Some(no_certificate(certificate));
    };
    let is_key =
        |block: &&Block| block.label.strip_suffix(KEY).is_some_and(|rest| rest.is_empty() || rest.ends_with(' '));
    let Some(key) = key.iter().find(is_key) else { return Some(no_key(key)) };
    let Ok((_, parsed)) = X509Certificate::from_der(&leaf.contents) else {
        return Some("x509: malformed certificate".to_owned());
    };
    let der = match key.label.as_str() {
        "RSA PRIVATE KEY" => PrivateKeyDer::Pkcs1(key.contents.clone().into()),
        "EC PRIVATE KEY" => PrivateKeyDer::Sec1(key.contents.clone().into()),
        _ => PrivateKeyDer::Pkcs8(key.contents.clone().into()),
    };
    let Ok(key) = any_supported_type(&der) else { return Some("tls: failed to parse private key".to_owned()) };
    let same_type = match parsed.public_key().parsed() {
        Ok(PublicKey::RSA(_)) => key.algorithm() == SignatureAlgorithm::RSA,
        Ok(PublicKey::EC(_)) => key.algorithm() == SignatureAlgorithm::ECDSA,
        _ => true,
    };
    if !same_type {
        return Some("tls: private key type does not match public key type".to_owned());
    }
    let pair = CertifiedKey::new(vec![CertificateDer::from(leaf.contents.clone())], key);
    let is_other = pair.keys_match() == Err(rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch));
    is_other.then(|| "tls: private key does not match public key".to_owned())
}

fn labels(blocks: &[Block]) -> String {
    blocks.iter().map(|block| block.label.as_str()).collect::<Vec<_>>().join(" ")
}

fn no_certificate(found: &[Block]) -> String {
    match found {
        [] => "tls: failed to find any PEM data in certificate input".to_owned(),
        [one] if one.label.ends_with(KEY) => {
            "tls: failed to find certificate PEM data in certificate input, but did find a private key; PEM inputs may \
             have been switched"
                .to_owned()
        }
        _ => format!(
            "tls: failed to find \"CERTIFICATE\" PEM block in certificate input after skipping PEM blocks of the \
             following types: [{}]",
            labels(found)
        ),
    }
}

fn no_key(found: &[Block]) -> String {
    match found {
        [] => "tls: failed to find any PEM data in key input".to_owned(),
        [one] if one.label == CERTIFICATE => {
            "tls: found a certificate rather than a key in the PEM for the private key".to_owned()
        }
        _ => format!(
            "tls: failed to find PEM block with type ending in \"PRIVATE KEY\" in key input after skipping PEM blocks of \
             the following types: [{}]",
            labels(found)
        ),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_pair_is_of_one_key() {
        let [(own, key), (_, other)] = [0, 1].map(|_| {
            let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
            let certificate = rcgen::CertificateParams::new(vec!["x".to_owned()]).unwrap().self_signed(&key).unwrap();
            (blocks(&certificate.pem()), blocks(&key.serialize_pem()))
        });
        assert_eq!(pair_error(&own, &key), None);
        assert_eq!(pair_error(&own, &other).unwrap(), "tls: private key does not match public key");
        assert!(pair_error(&key, &own).unwrap().ends_with("PEM inputs may have been switched"));
        assert_eq!(pair_error(&own, &[]).unwrap(), "tls: failed to find any PEM data in key input");
    }
}
