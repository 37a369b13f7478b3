//! Keys that sign and verify service-account tokens: ECDSA P-256 (our own) and RSA (a cluster made by kubeadm).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use json::{Value, json};
use jwt::{Algorithm, SigningKey, VerifyingKey};
use rustls_pki_types::pem::PemObject as _;
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo};
use x509_parser::public_key::PublicKey as ParsedKey;

use crate::der;

/// A key file that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("read service account key: no PEM private or public key in it: {0}")]
    Pem(String),
    #[error("read service account key: neither ECDSA P-256 nor RSA of at least 2048 bits: {0}")]
    Unsupported(String),
}

/// A key that tokens are verified with.
#[derive(Clone, Debug)]
pub struct PublicKey {
    /// Upstream's key id: URL-safe base64 of the SHA-256 of the key's DER form.
    pub id: String,
    pub algorithm: Algorithm,
    key: VerifyingKey,
    spki: Vec<u8>,
    jwk: Value,
}

impl PublicKey {
    /// From a DER SubjectPublicKeyInfo.
    pub fn from_spki(spki: &[u8]) -> Result<Self, KeyError> {
        let unsupported = |what: String| KeyError::Unsupported(what);
        let (_, info) = SubjectPublicKeyInfo::from_der(spki).map_err(|e| unsupported(e.to_string()))?;
        let id = URL_SAFE_NO_PAD.encode(ring::digest::digest(&ring::digest::SHA256, spki));
        let encode = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
        let (algorithm, parameters) = match info.parsed().map_err(|e| unsupported(e.to_string()))? {
            ParsedKey::EC(point) if point.data().len() == 65 => {
                let (x, y) = point.data()[1..].split_at(32);
                (Algorithm::Es256, json!({"kty": "EC", "crv": "P-256", "x": encode(x), "y": encode(y)}))
            }
            ParsedKey::RSA(rsa) if rsa.key_size() >= 2048 => {
                let strip = |bytes: &[u8]| encode(&bytes[bytes.iter().take_while(|b| **b == 0).count()..]);
                (Algorithm::Rs256, json!({"kty": "RSA", "n": strip(rsa.modulus), "e": strip(rsa.exponent)}))
            }
            _ => return Err(unsupported(info.algorithm.algorithm.to_string())),
        };
        let mut jwk = json!({"use": "sig", "kid": id, "alg": algorithm.name()});
        if let (Value::Object(jwk), Value::Object(parameters)) = (&mut jwk, parameters) {
            jwk.extend(parameters);
        }
        let key = VerifyingKey::from_public_key(algorithm, info.subject_public_key.data.to_vec());
        Ok(Self { id, algorithm, key, spki: spki.to_vec(), jwk })
    }

    /// From PEM, `PUBLIC KEY`.
    pub fn from_pem(pem: &[u8]) -> Result<Self, KeyError> {
        let spki =
            rustls_pki_types::SubjectPublicKeyInfoDer::from_pem_slice(pem).map_err(|e| KeyError::Pem(e.to_string()))?;
        Self::from_spki(&spki)
    }

    /// The key as a DER SubjectPublicKeyInfo.
    pub fn spki(&self) -> &[u8] {
        &self.spki
    }

    /// Whether the token has a valid signature by this key.
    pub fn verify(&self, token: &jwt::Token<'_>) -> bool {
        token.is_signed_by(&self.key)
    }

    /// The key as a JSON Web Key (RFC 7517).
    pub fn jwk(&self) -> &Value {
        &self.jwk
    }
}

/// The key that tokens are signed with, and those that they are verified with (the signing key among them).
pub struct Keys {
    secret: SigningKey,
    /// The first is the signing key's.
    public: Vec<PublicKey>,
}

impl Keys {
    /// `signing` is the PEM of a private key; `older` are PEM public keys whose tokens are still good.
    pub fn from_pem(signing: &[u8], older: &[&[u8]]) -> Result<Self, KeyError> {
        let (secret, spki) = read_secret(signing)?;
        let mut public = vec![PublicKey::from_spki(&spki)?];
        for pem in older {
            let key = PublicKey::from_pem(pem)?;
            if public.iter().all(|k| k.id != key.id) {
                public.push(key);
            }
        }
        Ok(Self { secret, public })
    }

    pub fn signing_key(&self) -> &PublicKey {
        &self.public[0]
    }

    pub fn public(&self) -> &[PublicKey] {
        &self.public
    }

    /// Keys to try for a token: that with the id, or all when the token names none.
    pub fn candidates<'a>(&'a self, id: &'a str) -> impl Iterator<Item = &'a PublicKey> {
        self.public.iter().filter(move |k| id.is_empty() || k.id == id)
    }

    /// Makes a token from JSON claims.
    pub fn sign(&self, payload: &[u8]) -> Result<String, jwt::SignError> {
        let key = self.signing_key();
        let header = format!(r#"{{"alg":"{}","kid":"{}"}}"#, key.algorithm.name(), key.id);
        jwt::sign(&header, payload, &self.secret)
    }
}

/// Reads a private key. Also returns its public key as a DER SubjectPublicKeyInfo.
fn read_secret(pem: &[u8]) -> Result<(SigningKey, Vec<u8>), KeyError> {
    let read = |algorithm, identifier: &[u8]| {
        let key = SigningKey::new(algorithm, pem)?;
        let spki = der::public_key_info(identifier, key.verifying_key().public_key());
        Ok::<_, jwt::KeyError>((key, spki))
    };
    read(Algorithm::Es256, &der::EC_P256).or_else(|_| read(Algorithm::Rs256, &der::RSA)).map_err(|error| match error {
        jwt::KeyError::Pem => KeyError::Pem(error.to_string()),
        jwt::KeyError::Unsuitable => KeyError::Unsupported(error.to_string()),
    })
}
