//! The certificate in a TLS Secret: who wrote it, and what it is valid for.

use k8s_openapi::api::core::v1::Secret;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::extensions::GeneralName;

use crate::fingerprint;
use crate::plan::Current;
use crate::secrets::{self, value};

const CHAIN: &str = "tls.crt";
const KEY: &str = "tls.key";
/// The fingerprint of the chain that we wrote. A user who replaces the chain thereby takes the Secret over.
const WRITTEN: &str = "coxswain/acme-certificate";
const DIRECTORY: &str = "coxswain/acme-directory";
/// Empty for the CA's default.
const PROFILE: &str = "coxswain/acme-profile";
const ISSUED: &str = "coxswain/acme-issued";

fn annotation<'a>(secret: &'a Secret, name: &str) -> &'a str {
    secret.metadata.annotations.as_ref().and_then(|all| all.get(name)).map_or("", String::as_str)
}

/// Whether the Secret still has the certificate that we wrote.
pub(crate) fn is_ours(secret: &Secret) -> bool {
    annotation(secret, WRITTEN) == fingerprint(value(secret, CHAIN))
}

/// The first certificate of a Secret's chain.
pub(crate) fn leaf(secret: &Secret) -> Option<CertificateDer<'static>> {
    CertificateDer::from_pem_slice(value(secret, CHAIN)).ok()
}

/// What one of our Secrets holds. `None` if it is unusable, or from another CA than `directory`.
pub(crate) fn current(secret: &Secret, directory: &str) -> Option<Current> {
    let der = leaf(secret).filter(|_| annotation(secret, DIRECTORY) == directory)?;
    let (_, leaf) = x509_parser::parse_x509_certificate(&der).ok()?;
    let key = PrivateKeyDer::from_pem_slice(value(secret, KEY)).ok()?;
    let key = rustls::crypto::ring::sign::any_supported_type(&key).ok()?;
    if key.public_key()?.as_ref() != leaf.public_key().raw {
        return None;
    }
    let names = leaf.subject_alternative_name().ok()??.value.general_names.iter().filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        _ => None,
    });
    let (start, expires) = (leaf.validity().not_before.timestamp(), leaf.validity().not_after.timestamp());
    // CAs backdate certificates, which would make a short-lived one due as soon as it arrives.
    let issued = annotation(secret, ISSUED).parse().map_or(start, jiff::Timestamp::as_second);
    let profile = Some(annotation(secret, PROFILE)).filter(|name| !name.is_empty()).map(str::to_owned);
    Some(Current { names: names.collect(), issued: issued.max(start).min(expires), expires, suggested: None, profile })
}

/// The Secret for a certificate that arrived at `now`.
pub(crate) fn secret(chain: &str, key: &str, directory: &str, profile: Option<&str>, now: i64) -> Secret {
    let annotations = [
        (WRITTEN, fingerprint(chain.as_bytes())),
        (DIRECTORY, directory.to_owned()),
        (PROFILE, profile.unwrap_or_default().to_owned()),
        (ISSUED, crate::show_time(now)),
    ];
    let mut secret = Secret {
        type_: Some("kubernetes.io/tls".to_owned()),
        data: secrets::data(&[(CHAIN, chain.as_bytes()), (KEY, key.as_bytes())]),
        ..Secret::default()
    };
    secret.metadata.annotations = Some(annotations.into_iter().map(|(name, text)| (name.to_owned(), text)).collect());
    secret
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn pair() -> (String, String) {
        let made = rcgen::generate_simple_self_signed(["A.example".to_owned()]).unwrap();
        (made.cert.pem(), made.signing_key.serialize_pem())
    }

    #[test]
    fn a_secret_is_ours_until_its_certificate_is_replaced() {
        let ((chain, key), (other_chain, other_key)) = (pair(), pair());
        let ours = secret(&chain, &key, "https://ca", Some("short"), 1_800_000_000);
        let held = current(&ours, "https://ca").unwrap();
        assert!(is_ours(&ours) && held.names == ["a.example"] && held.issued == 1_800_000_000);
        assert_eq!(held.profile.as_deref(), Some("short"));
        assert!(current(&ours, "https://other-ca").is_none());
        assert!(current(&secret(&chain, &other_key, "https://ca", None, 0), "https://ca").is_none());

        let data = secrets::data(&[(CHAIN, other_chain.as_bytes()), (KEY, other_key.as_bytes())]);
        assert!(!is_ours(&Secret { data, ..ours }));
        assert!(!is_ours(&Secret::default()));
    }
}
