//! Public keys, and the private keys of `cosign generate-key-pair`.

use crypto_secretbox::XSalsa20Poly1305;
use crypto_secretbox::aead::{Aead as _, KeyInit as _};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _};
use sigstore_verify::crypto::{SigningScheme, VerificationKey};
use sigstore_verify::types::{DerPublicKey, SignatureBytes};

use crate::{decode, encode, parse_json, provider};

/// The longest key, in PEM.
pub const KEY_LIMIT: usize = 16 << 10;
/// The DER of a P-256 SubjectPublicKeyInfo, up to the point.
const P256_PREFIX: [u8; 26] = [
    0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce,
    0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
];
/// The costs that cosign's three levels use. Others could exhaust the memory.
const SCRYPT_COSTS: [(u64, u8); 3] = [(1 << 15, 15), (1 << 16, 16), (1 << 17, 17)];
const NONCE_LENGTH: usize = 24;

/// An ECDSA P-256 or P-384, RSA or Ed25519 key.
pub struct PublicKey {
    der: DerPublicKey,
    /// One for each hash function that cosign's versions use with such a key.
    verifiers: Vec<VerificationKey>,
}

impl PublicKey {
    /// # Errors
    /// The text is not one public key of a supported type.
    pub fn from_pem(pem: &str) -> Result<Self, String> {
        match pem_block(pem)? {
            ("PUBLIC KEY", der) => Self::from_der(der),
            (label, _) => Err(format!("expected a PUBLIC KEY, such as cosign.pub, but found {label:?}")),
        }
    }

    fn from_der(der: Vec<u8>) -> Result<Self, String> {
        use SigningScheme::{EcdsaP256Sha256, EcdsaP384Sha256, EcdsaP384Sha384, Ed25519, RsaPkcs1Sha256};
        provider::install();
        let der = DerPublicKey::new(der);
        let schemes = [EcdsaP256Sha256, EcdsaP384Sha384, EcdsaP384Sha256, RsaPkcs1Sha256, Ed25519];
        let fitting = schemes.into_iter().filter_map(|it| VerificationKey::from_spki_with_scheme(&der, it).ok());
        let verifiers: Vec<VerificationKey> = fitting.collect();
        if verifiers.is_empty() {
            return Err("the public key is not a valid ECDSA P-256 or P-384, RSA or Ed25519 key".to_owned());
        }
        Ok(Self { der, verifiers })
    }

    pub fn to_pem(&self) -> String {
        let base64 = encode(self.der.as_bytes());
        let lines: Vec<_> = base64.as_bytes().chunks(64).map(String::from_utf8_lossy).collect();
        format!("-----BEGIN PUBLIC KEY-----\n{}\n-----END PUBLIC KEY-----\n", lines.join("\n"))
    }

    /// The SHA-256 of its DER, by which a bundle names it.
    pub fn fingerprint(&self) -> Vec<u8> {
        ring::digest::digest(&ring::digest::SHA256, self.der.as_bytes()).as_ref().to_vec()
    }

    /// The start of its fingerprint, for people.
    pub fn id(&self) -> String {
        distribution::digest_of(self.der.as_bytes()).chars().skip("sha256:".len()).take(12).collect()
    }

    pub fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        let signature = SignatureBytes::from_bytes(signature);
        self.verifiers.iter().any(|key| key.verify(message, &signature).is_ok())
    }
}

/// An ECDSA P-256 key.
pub struct PrivateKey {
    pair: EcdsaKeyPair,
    pub public: PublicKey,
}

impl PrivateKey {
    /// Reads cosign's encrypted key, or a plain one in PKCS #8 or SEC 1. Only the former calls `password`.
    ///
    /// # Errors
    /// The text is no such key, or the password is wrong.
    pub fn from_pem(pem: &str, password: &dyn Fn() -> Result<String, String>) -> Result<Self, String> {
        if let Some(der) = trust::private_key::to_pkcs8(pem.as_bytes()) {
            return Self::from_pkcs8(&der);
        }
        match pem_block(pem)? {
            ("ENCRYPTED SIGSTORE PRIVATE KEY" | "ENCRYPTED COSIGN PRIVATE KEY", sealed) => {
                Self::from_pkcs8(&decrypt(&sealed, password)?)
            }
            ("PRIVATE KEY", der) => Self::from_pkcs8(&der),
            (label, _) => Err(format!("expected cosign's private key or one in PKCS #8, but found {label:?}")),
        }
    }

    pub(crate) fn from_pkcs8(der: &[u8]) -> Result<Self, String> {
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, der, &SystemRandom::new());
        let pair = pair.map_err(|_| "only ECDSA P-256 keys can sign, as `cosign generate-key-pair` makes them")?;
        let public = PublicKey::from_der([P256_PREFIX.as_slice(), pair.public_key().as_ref()].concat())?;
        Ok(Self { pair, public })
    }

    /// # Errors
    /// The system has no random numbers.
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>, String> {
        let signature = self.pair.sign(&SystemRandom::new(), message).map_err(|_| "cannot get random numbers")?;
        Ok(signature.as_ref().to_vec())
    }
}

/// The label and content of a text that is one PEM block.
pub(crate) fn pem_block(pem: &str) -> Result<(&str, Vec<u8>), String> {
    if pem.len() > KEY_LIMIT {
        return Err(format!("the PEM text is larger than {KEY_LIMIT} bytes"));
    }
    let block = || {
        let (label, rest) = pem.trim().strip_prefix("-----BEGIN ")?.split_once("-----")?;
        let body = rest.strip_suffix("-----")?.strip_suffix(label)?.strip_suffix("-----END ")?;
        (!body.contains('-')).then_some((label, body))
    };
    let (label, body) = block().ok_or("expected exactly one block of PEM")?;
    Ok((label, decode(&body.split_whitespace().collect::<String>(), "the PEM block")?))
}

views::view! {
    /// The content of cosign's PEM block for a private key.
    struct EncryptedKey<'a> {
        kdf: Kdf<'a>,
        cipher: Cipher<'a>,
        ciphertext: &'a str,
    }

    struct Kdf<'a> {
        name: &'a str,
        salt: &'a str,
        params: ScryptParams<'a>,
    }

    struct ScryptParams<'a> {
        n: Option<u64> = "N",
        r: Option<u64>,
        p: Option<u64>,
    }

    struct Cipher<'a> {
        name: &'a str,
        nonce: &'a str,
    }
}

/// Opens NaCl's secretbox with a key from scrypt.
fn decrypt(sealed: &[u8], password: &dyn Fn() -> Result<String, String>) -> Result<Vec<u8>, String> {
    let sealed = parse_json(sealed, "the encrypted key")?;
    let sealed = EncryptedKey::of(&sealed);
    let (kdf, cipher) = (sealed.kdf(), sealed.cipher());
    let nonce = decode(cipher.nonce(), "the key's nonce")?;
    let salt = decode(kdf.salt(), "the key's salt")?;
    let ciphertext = decode(sealed.ciphertext(), "the key's ciphertext")?;
    let is_known = kdf.name() == "scrypt"
        && kdf.params().r() == Some(8)
        && kdf.params().p() == Some(1)
        && cipher.name() == "nacl/secretbox"
        && nonce.len() == NONCE_LENGTH;
    let cost = SCRYPT_COSTS.into_iter().find(|(cost, _)| is_known && kdf.params().n() == Some(*cost));
    let params = cost.and_then(|(_, log)| scrypt::Params::new(log, 8, 1).ok());
    let params = params.ok_or("the key is encrypted with parameters that cosign does not use")?;
    let mut key = [0; 32];
    scrypt::scrypt(password()?.as_bytes(), &salt, &params, &mut key).map_err(|error| error.to_string())?;
    let opened = XSalsa20Poly1305::new(&key.into()).decrypt(nonce.as_slice().into(), ciphertext.as_slice());
    opened.map_err(|_| "the password is wrong".to_owned())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::testing;

    #[test]
    fn a_key_verifies_only_its_own_signature_of_the_message() {
        let (key, other) = (testing::key(), testing::key());
        let public = PublicKey::from_pem(&key.public.to_pem()).unwrap();
        let signature = key.sign(b"a").unwrap();
        assert!(public.verifies(b"a", &signature));
        assert!(!public.verifies(b"b", &signature) && !other.public.verifies(b"a", &signature));
    }

    #[test]
    fn bad_keys_are_refused_with_the_cause() {
        let pem =
            |label: &str, body: &[u8]| format!("-----BEGIN {label}-----\n{}\n-----END {label}-----", encode(body));
        for (text, expected) in [
            ("key".to_owned(), "one block"),
            (testing::key().public.to_pem().repeat(2), "one block"),
            (pem("PRIVATE KEY", b"x"), "expected a PUBLIC KEY"),
            (pem("PUBLIC KEY", b"x"), "not a valid"),
            (pem("PUBLIC KEY", &[0; KEY_LIMIT]), "larger than"),
        ] {
            let error = PublicKey::from_pem(&text).err().unwrap();
            assert!(error.contains(expected), "{error}");
        }
        let costly = json::json!({
            "kdf": {"name": "scrypt", "params": {"N": 1_u64 << 40, "r": 8, "p": 1}},
            "cipher": {"name": "nacl/secretbox", "nonce": encode(&[0; NONCE_LENGTH])},
        });
        let costly = pem("ENCRYPTED SIGSTORE PRIVATE KEY", costly.to_string().as_bytes());
        assert!(PrivateKey::from_pem(&costly, &|| Ok(String::new())).err().unwrap().contains("parameters"));
    }
}
