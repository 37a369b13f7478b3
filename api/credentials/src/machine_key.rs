//! Machine keys: how a machine proves that a node name is its own when it has no valid client certificate.
//!
//! A machine keeps one key for as long as it has its data directory. It records the key's ID on its Node, and signs its
//! CertificateSigningRequests with the key. A shared secret would not do, because every holder of a bootstrap token
//! can read all requests.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::{KeyPair, PublicKeyData as _, SigningKey as _};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::certificate::{Authority, PkiError, hash, read_key};
use super::possession;

/// Node annotation: the [`MachineKey::id`] of the machine that owns the name.
pub const ID_ANNOTATION: &str = "coxswain/machine-id";
/// Node and request annotation: the machine's IP address.
pub const ADDRESS_ANNOTATION: &str = "coxswain/machine-address";
/// Request annotations: the public key, its signature of `spec.request`, and an earlier client certificate.
const KEY_ANNOTATION: &str = "coxswain/machine-key";
const SIGNATURE_ANNOTATION: &str = "coxswain/machine-signature";
const CERTIFICATE_ANNOTATION: &str = "coxswain/previous-certificate";

/// Reason of the `Denied` condition of a request for another machine's node name.
pub const NAME_TAKEN: &str = "NodeNameTaken";

/// A machine's private key.
pub struct MachineKey(KeyPair);

impl MachineKey {
    /// Generates a key and returns it as PEM.
    pub fn generate() -> Result<String, PkiError> {
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .map(|key| key.serialize_pem())
            .map_err(|error| PkiError::Key(error.to_string()))
    }

    /// Loads a key, which may be one that upstream's kubelet wrote.
    pub fn from_pem(pem: &str) -> Result<Self, PkiError> {
        read_key(pem).map(Self)
    }

    /// `sha256:` and the hash of the public key.
    pub fn id(&self) -> String {
        hash(&self.0.subject_public_key_info())
    }

    /// Returns the annotations that prove that this machine made `request`. `previous` is the machine's last client
    /// certificate as PEM, which may have expired.
    pub fn sign(&self, request: &[u8], previous: Option<&str>) -> Result<BTreeMap<String, String>, PkiError> {
        let signature = self.0.sign(request).map_err(|error| PkiError::Key(error.to_string()))?;
        let mut annotations = BTreeMap::from([
            (KEY_ANNOTATION.to_owned(), STANDARD.encode(self.0.subject_public_key_info())),
            (SIGNATURE_ANNOTATION.to_owned(), STANDARD.encode(signature)),
        ]);
        annotations.extend(previous.map(|pem| (CERTIFICATE_ANNOTATION.to_owned(), pem.to_owned())));
        Ok(annotations)
    }
}

/// What the annotations of a request prove about the machine that made it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proof {
    /// The [`MachineKey::id`].
    pub id: String,
    /// The common name for which the authority once certified this key, whether or not that certificate has expired.
    pub certified_as: Option<String>,
}

impl Proof {
    /// Returns `None` unless the annotations hold a valid signature of `request`.
    pub fn verify(annotations: &BTreeMap<String, String>, request: &[u8], authority: &Authority) -> Option<Self> {
        let decode = |name: &str| STANDARD.decode(annotations.get(name)?).ok();
        let key = decode(KEY_ANNOTATION)?;
        possession::proves(&key, request, &decode(SIGNATURE_ANNOTATION)?).ok()?;
        let certified_as = annotations.get(CERTIFICATE_ANNOTATION).and_then(|pem| certified_as(pem, &key, authority));
        Some(Self { id: hash(&key), certified_as })
    }
}

fn certified_as(pem: &str, key: &[u8], authority: &Authority) -> Option<String> {
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    let (_, certificate) = X509Certificate::from_der(&der).ok()?;
    let (_, issuer) = X509Certificate::from_der(authority.der()).ok()?;
    certificate.verify_signature(Some(issuer.public_key())).ok()?;
    common_name(pem).filter(|_| certificate.public_key().raw == key)
}

/// Returns the common name of a PEM certificate, without verifying the certificate.
pub fn common_name(pem: &str) -> Option<String> {
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    let (_, certificate) = X509Certificate::from_der(&der).ok()?;
    certificate.subject().iter_common_name().last()?.as_str().ok().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use jiff::Timestamp;

    use super::*;
    use crate::{LIFETIME, Profile};

    fn authority() -> Authority {
        let pair = Authority::generate("ca", LIFETIME, Timestamp::UNIX_EPOCH + LIFETIME).unwrap();
        Authority::from_pem(&pair.certificate, &pair.key).unwrap()
    }

    #[test]
    fn a_proof_holds_only_for_the_request_that_was_signed() {
        let key = MachineKey::from_pem(&MachineKey::generate().unwrap()).unwrap();
        let (annotations, ca) = (key.sign(b"request", None).unwrap(), authority());
        assert_eq!(Proof::verify(&annotations, b"request", &ca), Some(Proof { id: key.id(), certified_as: None }));
        assert_eq!(Proof::verify(&annotations, b"another request", &ca), None);
        assert_eq!(Proof::verify(&BTreeMap::new(), b"request", &ca), None);
    }

    #[test]
    fn an_expired_certificate_counts_only_with_its_key_and_authority() {
        let ca = authority();
        let profile = Profile::client("system:node:n1", &["system:nodes"]);
        let pair = ca.issue(&profile, LIFETIME, Timestamp::UNIX_EPOCH + LIFETIME).unwrap();
        let certified_as = |key: &str, ca: &Authority| {
            let annotations = MachineKey::from_pem(key).unwrap().sign(b"request", Some(&pair.certificate)).unwrap();
            Proof::verify(&annotations, b"request", ca).unwrap().certified_as
        };
        assert_eq!(certified_as(&pair.key, &ca).as_deref(), Some("system:node:n1"));
        assert_eq!(certified_as(&MachineKey::generate().unwrap(), &ca), None);
        assert_eq!(certified_as(&pair.key, &authority()), None);
    }
}
