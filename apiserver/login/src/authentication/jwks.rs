//! Parses a JSON Web Key Set (RFC 7517) into keys that verify signatures.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use json::Value;
use jwt::{Algorithm, VerifyingKey};

/// A token without `kid` is checked against every key.
const MAX_KEYS: usize = 128;
const RSA: &[Algorithm] =
    &[Algorithm::Rs256, Algorithm::Rs384, Algorithm::Rs512, Algorithm::Ps256, Algorithm::Ps384, Algorithm::Ps512];
/// 2048 to 8192 bits.
const MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;

views::view! {
    struct KeySet<'a> {
        keys: &'a Value,
    }

    struct WebKey<'a> {
        kid: &'a str,
        kty: &'a str,
        usage: Option<&'a str> = "use",
        crv: Option<&'a str>,
        n: Option<&'a str>,
        e: Option<&'a str>,
        x: Option<&'a str>,
        y: Option<&'a str>,
    }
}

/// A public key with one of the algorithms that suit it.
pub struct Key {
    pub id: String,
    pub verifying: VerifyingKey,
}

/// The usable keys, possibly none. Keys for encryption and of unknown types are skipped, as RFC 7517 asks.
pub fn parse(body: &[u8]) -> Result<Vec<Key>, String> {
    let set: Value = json::from_slice(body).map_err(|error| format!("the key set is not JSON: {error}"))?;
    let keys = KeySet::of(&set).keys().as_array().ok_or("the key set has no list \"keys\"")?;
    let signing = keys.iter().map(WebKey::of).filter(|key| key.usage().is_none_or(|usage| usage == "sig"));
    Ok(signing.filter_map(variants).take(MAX_KEYS).flatten().collect())
}

/// `alg` is not consulted: upstream ignores it, and some issuers sign with PS256 keys that they publish as RS256.
fn variants(key: WebKey<'_>) -> Option<Vec<Key>> {
    let bytes = |field: Option<&str>| URL_SAFE_NO_PAD.decode(field?.trim_end_matches('=')).ok();
    let point = |size: usize| {
        let coordinate = |field| {
            let bytes = bytes(field)?;
            Some([vec![0; size.checked_sub(bytes.len())?], bytes].concat())
        };
        // The uncompressed form of SEC 1.
        Some([vec![4], coordinate(key.x())?, coordinate(key.y())?].concat())
    };
    let (algorithms, public): (&[Algorithm], _) = match (key.kty(), key.crv()) {
        ("RSA", _) => (RSA, rsa_public_key(&bytes(key.n())?, &bytes(key.e())?)?),
        ("EC", Some("P-256")) => (&[Algorithm::Es256], point(32)?),
        ("EC", Some("P-384")) => (&[Algorithm::Es384], point(48)?),
        _ => return None,
    };
    let variant = |algorithm: &Algorithm| Key {
        id: key.kid().to_owned(),
        verifying: VerifyingKey::from_public_key(*algorithm, public.clone()),
    };
    Some(algorithms.iter().map(variant).collect())
}

/// The DER form of PKCS #1's RSAPublicKey.
fn rsa_public_key(modulus: &[u8], exponent: &[u8]) -> Option<Vec<u8>> {
    const INTEGER: u8 = 0x02;
    const SEQUENCE: u8 = 0x30;
    let trim = |number: &[u8]| number.iter().copied().skip_while(|byte| *byte == 0).collect::<Vec<_>>();
    let (modulus, exponent) = (trim(modulus), trim(exponent));
    if !MODULUS_BYTES.contains(&modulus.len()) || !(1..=8).contains(&exponent.len()) {
        return None;
    }
    // DER integers are signed.
    let integer = |number: &[u8]| der(INTEGER, &[if number[0] < 0x80 { &[][..] } else { &[0] }, number].concat());
    Some(der(SEQUENCE, &[integer(&modulus), integer(&exponent)].concat()))
}

/// `content` has fewer than 128 bytes, or between 256 and 65,535.
fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    let [high, low] = (content.len() as u16).to_be_bytes();
    let length: &[u8] = if high == 0 { &[low] } else { &[0x82, high, low] };
    [&[tag], length, content].concat()
}
