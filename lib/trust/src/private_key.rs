//! Converts private keys between the forms that other programs write and read.
//!
//! `ring` reads only PKCS #8. Go programs and `openssl ecparam` write an EC key in SEC 1, under `BEGIN EC PRIVATE KEY`.

use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject as _;
use x509_parser::asn1_rs::{Any, FromDer as _};

const OCTET_STRING: u8 = 0x04;
const SEQUENCE: u8 = 0x30;
/// The tag of the curve in a SEC 1 key.
const PARAMETERS: u8 = 0xa0;

const PKCS8_VERSION: &[u8] = &[0x02, 1, 0];
/// `rsaEncryption`, and its empty parameters.
const RSA: &[u8] = &[0x06, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 1, 0x05, 0];
const EC_PUBLIC_KEY: &[u8] = &[0x06, 7, 0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1];
const P256: &[u8] = &[0x06, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];
const P384: &[u8] = &[0x06, 5, 0x2b, 0x81, 4, 0, 0x22];
const P384_SECRET_BYTES: usize = 48;

/// The first key in a PEM text as PKCS #8 in DER, also if the text has it in PKCS #1 or SEC 1.
///
/// `None` if there is no unencrypted key. The key is not validated: `ring` refuses a damaged one, or another curve.
#[must_use]
pub fn to_pkcs8(pem: &[u8]) -> Option<Vec<u8>> {
    let key = PrivateKeyDer::from_pem_slice(pem).ok()?;
    let der = key.secret_der();
    let algorithm = match key {
        PrivateKeyDer::Pkcs1(_) => RSA.to_vec(),
        PrivateKeyDer::Sec1(_) => {
            let secret = fields(der).and_then(|fields| content(fields.get(1)?));
            let is_p384 = secret.is_some_and(|secret| secret.len() == P384_SECRET_BYTES);
            [EC_PUBLIC_KEY, if is_p384 { P384 } else { P256 }].concat()
        }
        _ => return Some(der.to_vec()),
    };
    let parts = [PKCS8_VERSION, &element(SEQUENCE, &algorithm), &element(OCTET_STRING, der)];
    Some(element(SEQUENCE, &parts.concat()))
}

/// A PEM key in the form that every Kubernetes client loads from a kubeconfig. An EC key in PKCS #8 becomes SEC 1, and
/// any other text is returned as it is.
///
/// The Java client fabric8 chooses the algorithm by the PEM label, and takes `PRIVATE KEY` for RSA.
#[must_use]
pub fn for_kubeconfig(pem: &str) -> String {
    to_sec1(pem).map_or_else(|| pem.to_owned(), |der| crate::pem::encode("EC PRIVATE KEY", &der))
}

/// `None` unless the text has an EC key in PKCS #8.
fn to_sec1(pem: &str) -> Option<Vec<u8>> {
    let PrivateKeyDer::Pkcs8(key) = PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok()? else { return None };
    let [_version, algorithm, key, ..] = fields(key.secret_pkcs8_der())?[..] else { return None };
    let curve = element(PARAMETERS, content(algorithm)?.strip_prefix(EC_PUBLIC_KEY)?);
    let mut fields = fields(content(key)?)?;
    // Inside PKCS #8, the key need not repeat its curve. On its own it must, after the version and the secret.
    fields.retain(|field| field.first() != Some(&PARAMETERS));
    let (start, rest) = fields.split_at_checked(2)?;
    Some(element(SEQUENCE, &[start.concat(), curve, rest.concat()].concat()))
}

/// The content of a DER element.
fn content(element: &[u8]) -> Option<&[u8]> {
    Any::from_der(element).ok().map(|(_, parsed)| parsed.data)
}

/// The elements of a DER sequence, each with its tag and length.
fn fields(sequence: &[u8]) -> Option<Vec<&[u8]>> {
    let (mut rest, mut fields) = (content(sequence)?, Vec::new());
    while !rest.is_empty() {
        let (after, _) = Any::from_der(rest).ok()?;
        fields.push(&rest[..rest.len() - after.len()]);
        rest = after;
    }
    Some(fields)
}

/// Encodes an element of less than 64 KiB. A longer one gets a wrong length, so readers reject it.
fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let [high, low] = (content.len() as u16).to_be_bytes();
    let length: &[u8] = match content.len() {
        ..0x80 => &[low],
        0x80..0x100 => &[0x81, low],
        _ => &[0x82, high, low],
    };
    [&[tag], length, content].concat()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ring::rand::SystemRandom;
    use ring::signature::{
        ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _,
    };

    use super::*;
    use crate::pem;

    #[test]
    fn an_ec_key_stays_the_same_in_both_forms() {
        let random = SystemRandom::new();
        for (algorithm, curve) in [(&ECDSA_P256_SHA256_ASN1_SIGNING, P256), (&ECDSA_P384_SHA384_ASN1_SIGNING, P384)] {
            let generated = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
            let sec1 = for_kubeconfig(&pem::encode("PRIVATE KEY", generated.as_ref()));
            let block = pem::blocks(&sec1).remove(0);
            assert_eq!(block.label, "EC PRIVATE KEY");
            assert_eq!(fields(&block.contents).unwrap()[2], element(PARAMETERS, curve));
            assert_eq!(for_kubeconfig(&sec1), sec1);

            // `openssl ecparam -genkey` starts with this block.
            let pkcs8 = to_pkcs8((pem::encode("EC PARAMETERS", curve) + &sec1).as_bytes()).unwrap();
            let load = |der: &[u8]| EcdsaKeyPair::from_pkcs8(algorithm, der, &random).unwrap();
            assert_eq!(load(&pkcs8).public_key().as_ref(), load(generated.as_ref()).public_key().as_ref());
            assert_eq!(for_kubeconfig(&pem::encode("PRIVATE KEY", &pkcs8)), sec1);
        }
    }

    #[test]
    fn other_texts_go_into_a_kubeconfig_unchanged() {
        let other = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).unwrap();
        for der in [other.as_ref(), b"", b"\x30\x82\xff"] {
            let text = pem::encode("PRIVATE KEY", der);
            assert_eq!(for_kubeconfig(&text), text);
        }
        assert_eq!(to_pkcs8(b"no key"), None);
    }
}
