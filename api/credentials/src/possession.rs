//! Proofs that whoever asks for a Pod's certificate has the key (KEP-4317).

use ring::signature::{self, UnparsedPublicKey, VerificationAlgorithm};
use trust::keys::p521;
use x509_parser::prelude::{FromDer as _, X509CertificationRequest};
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

/// Sizes of RSA keys, in bits.
const RSA_SIZES: [usize; 2] = [3072, 4096];
const ED25519: &str = "1.3.101.112";

/// Why a key is refused: the value at fault, if one is shown, and the reason.
pub type Refusal = (Option<String>, &'static str);

/// The key that a stub of a request is for (DER of its SubjectPublicKeyInfo).
///
/// # Errors
/// The stub is no PKCS #10 request, is for a key of an unsupported kind, or is not signed with it.
pub fn of_request(der: &[u8]) -> Result<Vec<u8>, Refusal> {
    let (_, request) = X509CertificationRequest::from_der(der).map_err(|_| (None, "must be a valid PKCS#10 CSR"))?;
    let key = &request.certification_request_info.subject_pki;
    let is_signed = if p521::is_key(key) {
        p521::is_self_signed(&request)
    } else {
        algorithm(key, "elliptic public keys must use curve P256, P384, or P521")?;
        request.verify_signature().is_ok()
    };
    if is_signed { Ok(key.raw.to_vec()) } else { Err((None, "invalid signature")) }
}

/// Which signatures a key makes.
fn algorithm(
    key: &SubjectPublicKeyInfo<'_>,
    curves: &'static str,
) -> Result<&'static dyn VerificationAlgorithm, Refusal> {
    const UNKNOWN: Refusal = (None, "unknown public key type; supported types are Ed25519, ECDSA, and RSA");
    match key.parsed() {
        Ok(PublicKey::RSA(rsa)) if RSA_SIZES.contains(&rsa.key_size()) => Ok(&signature::RSA_PSS_2048_8192_SHA256),
        Ok(PublicKey::RSA(rsa)) => {
            let size = format!("{}-bit modulus", rsa.key_size());
            Err((Some(size), "RSA keys must have modulus size 3072 or 4096"))
        }
        Ok(PublicKey::EC(point)) => match point.key_size() {
            256 => Ok(&signature::ECDSA_P256_SHA256_ASN1),
            384 => Ok(&signature::ECDSA_P384_SHA256_ASN1),
            size => Err((Some(format!("curve P-{size}")), curves)),
        },
        _ if key.algorithm.algorithm.to_id_string() == ED25519 => Ok(&signature::ED25519),
        _ => Err(UNKNOWN),
    }
}

/// What went wrong with a key and the Pod's UID signed with it.
#[derive(Debug, PartialEq, Eq)]
pub enum Unproven {
    Key(Refusal),
    Proof,
}

/// Checks a key (DER of a SubjectPublicKeyInfo) and what it signed.
///
/// # Errors
/// The key is of an unsupported kind, or did not sign that.
pub fn proves(key: &[u8], signed: &[u8], proof: &[u8]) -> Result<(), Unproven> {
    let (_, parsed) = SubjectPublicKeyInfo::from_der(key)
        .map_err(|_| Unproven::Key((None, "must be a valid PKIX-serialized public key")))?;
    let algorithm = algorithm(&parsed, "elliptic public keys must use curve P256 or P384").map_err(Unproven::Key)?;
    let key = UnparsedPublicKey::new(algorithm, &parsed.subject_public_key.data);
    key.verify(signed, proof).map_err(|_| Unproven::Proof)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn the_kubelets_stubs_are_accepted() {
        for key_type in ["RSA3072", "ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519"] {
            let mut stub = trust::keys::generate(key_type).unwrap().request;
            assert!(of_request(&stub).is_ok(), "{key_type}");
            *stub.last_mut().unwrap() ^= 1;
            assert_eq!(of_request(&stub), Err((None, "invalid signature")), "{key_type}");
        }
    }

    #[test]
    fn a_key_proves_itself_by_the_uid() {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let public = rcgen::PublicKeyData::subject_public_key_info(&key);
        let signed = rcgen::SigningKey::sign(&key, b"uid").unwrap();
        assert_eq!(proves(&public, b"uid", &signed), Ok(()));
        assert_eq!(proves(&public, b"other", &signed), Err(Unproven::Proof));
        assert!(matches!(proves(b"x", b"uid", &signed), Err(Unproven::Key(_))));
        let request = rcgen::CertificateParams::default().serialize_request(&key).unwrap();
        assert_eq!(of_request(request.der()).unwrap(), public);
        let mut torn = request.der().to_vec();
        *torn.last_mut().unwrap() ^= 1;
        assert_eq!(of_request(&torn), Err((None, "invalid signature")));
    }
}
