//! Keys that sign and verify tokens. Each key is bound to one algorithm.

use ring::error::{KeyRejected, Unspecified};
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, RsaEncoding, RsaKeyPair, UnparsedPublicKey};

use crate::algorithm::{Algorithm, Scheme};

/// A private key cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("the file contains no valid PEM private key")]
    Pem,
    #[error("the key is of another kind, curve or size, or is damaged")]
    Unsuitable,
}

impl From<KeyRejected> for KeyError {
    fn from(_: KeyRejected) -> Self {
        Self::Unsuitable
    }
}

/// A private key or an HMAC secret.
pub struct SigningKey {
    secret: Secret,
    verifying: VerifyingKey,
}

enum Secret {
    Hmac(Box<hmac::Key>),
    Rsa(Box<RsaKeyPair>, &'static dyn RsaEncoding),
    Ecdsa(Box<EcdsaKeyPair>),
    Ed25519(Box<Ed25519KeyPair>),
}

impl SigningKey {
    /// For HMAC, `key` is the secret itself. Otherwise it is a PEM private key in PKCS #8, PKCS #1 or SEC 1 form.
    ///
    /// # Errors
    /// `key` holds no private key, or the key does not suit the algorithm.
    pub fn new(algorithm: Algorithm, key: &[u8]) -> Result<Self, KeyError> {
        let secret = Secret::read(algorithm.scheme(), key)?;
        let material = match &secret {
            Secret::Hmac(key) => Material::Hmac(key.clone()),
            Secret::Rsa(pair, _) => Material::Public(pair.public().as_ref().to_vec()),
            Secret::Ecdsa(pair) => Material::Public(pair.public_key().as_ref().to_vec()),
            Secret::Ed25519(pair) => Material::Public(pair.public_key().as_ref().to_vec()),
        };
        Ok(Self { secret, verifying: VerifyingKey { algorithm, material } })
    }

    /// The key that verifies this key's signatures.
    pub fn verifying_key(&self) -> &VerifyingKey {
        &self.verifying
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Unspecified> {
        Ok(match &self.secret {
            Secret::Hmac(key) => hmac::sign(key, message).as_ref().to_vec(),
            Secret::Rsa(pair, encoding) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                pair.sign(*encoding, &SystemRandom::new(), message, &mut signature)?;
                signature
            }
            Secret::Ecdsa(pair) => pair.sign(&SystemRandom::new(), message)?.as_ref().to_vec(),
            Secret::Ed25519(pair) => pair.sign(message).as_ref().to_vec(),
        })
    }
}

impl Secret {
    fn read(scheme: Scheme, key: &[u8]) -> Result<Self, KeyError> {
        let der = || trust::private_key::to_pkcs8(key).ok_or(KeyError::Pem);
        Ok(match scheme {
            Scheme::Hmac(algorithm) => Self::Hmac(Box::new(hmac::Key::new(algorithm, key))),
            Scheme::Rsa(encoding) => Self::Rsa(Box::new(RsaKeyPair::from_pkcs8(&der()?)?), encoding),
            Scheme::Ecdsa(signing) => {
                Self::Ecdsa(Box::new(EcdsaKeyPair::from_pkcs8(signing, &der()?, &SystemRandom::new())?))
            }
            Scheme::Ed25519 => Self::Ed25519(Box::new(Ed25519KeyPair::from_pkcs8_maybe_unchecked(&der()?)?)),
        })
    }
}

/// A public key or an HMAC secret.
#[derive(Clone, Debug)]
pub struct VerifyingKey {
    algorithm: Algorithm,
    material: Material,
}

#[derive(Clone, Debug)]
enum Material {
    Hmac(Box<hmac::Key>),
    Public(Vec<u8>),
}

impl VerifyingKey {
    /// `key` is the `subjectPublicKey` of a SubjectPublicKeyInfo. A key that does not suit the algorithm verifies no
    /// token.
    pub fn from_public_key(algorithm: Algorithm, key: Vec<u8>) -> Self {
        Self { algorithm, material: Material::Public(key) }
    }

    /// The only algorithm that this key accepts.
    pub fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    /// The key as [`Self::from_public_key`] takes it. Empty for HMAC.
    pub fn public_key(&self) -> &[u8] {
        match &self.material {
            Material::Hmac(_) => &[],
            Material::Public(key) => key,
        }
    }

    pub(crate) fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match (&self.material, self.algorithm.verification()) {
            (Material::Hmac(key), _) => hmac::verify(key, message, signature).is_ok(),
            (Material::Public(key), Some(how)) => UnparsedPublicKey::new(how, key).verify(message, signature).is_ok(),
            (Material::Public(_), None) => false,
        }
    }
}
