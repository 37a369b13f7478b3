//! The format of a join token.

use anyhow::{Context as _, Result};

pub const NAMESPACE: &str = "kube-system";

pub const LETTERS: &[u8; 36] = b"abcdefghijklmnopqrstuvwxyz0123456789";

/// 32 bytes in hex.
fn hex(text: &str) -> Option<[u8; 32]> {
    let mut bytes = [0; 32];
    if text.len() != 64 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    for (at, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&text[2 * at..2 * at + 2], 16).ok()?;
    }
    Some(bytes)
}

/// A token as the joining machine reads it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinToken {
    /// `ID.SECRET`, the bearer token.
    pub bearer: String,
    /// Hex of the SHA-256 of the CA's public key.
    pub pin: String,
    /// Opens the servers' keys.
    pub key: Option<[u8; 32]>,
}

impl JoinToken {
    pub fn parse(text: &str) -> Result<Self> {
        let good = |part: &str, length: usize| part.len() == length && part.bytes().all(|b| LETTERS.contains(&b));
        let parts: Vec<&str> = text.trim().split('.').collect();
        let read = match parts.as_slice() {
            [id, secret, pin, rest @ ..] if good(id, 6) && good(secret, 16) && rest.len() <= 1 => {
                let key = rest.first().map(|key| hex(key));
                hex(pin).filter(|_| key != Some(None)).map(|_| Self {
                    bearer: format!("{id}.{secret}"),
                    pin: pin.to_ascii_lowercase(),
                    key: key.flatten(),
                })
            }
            _ => None,
        };
        read.context("invalid token: expected ID.SECRET.PIN\nhint: run `cox token create` on the server to get one")
    }

    /// The part by which the token is known.
    pub fn id(&self) -> &str {
        self.bearer.split('.').next().unwrap_or_default()
    }

    /// The key hash of the CA that the token pins, as `sha256:HEX`.
    pub fn ca_hash(&self) -> String {
        format!("sha256:{}", self.pin)
    }

    /// Whether a CA's PEM is the one that the token pins.
    pub fn trusts(&self, ca_der: &[u8]) -> bool {
        let certificate = rustls::pki_types::CertificateDer::from(ca_der);
        apiserver_auth::pki::public_key_hash(&certificate)
            .is_ok_and(|hash| hash.trim_start_matches("sha256:").eq_ignore_ascii_case(&self.pin))
    }
}
