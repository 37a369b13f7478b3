//! WireGuard's Curve25519 keys, in base64 as `wg` prints them.

use std::io::{self, Read as _};
use std::path::Path;
use std::{fmt, fs};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use util::file::{Durability, Replace, Temporary};

/// A node's public key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct PublicKey(pub [u8; 32]);

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD.encode(self.0))
    }
}

impl From<PublicKey> for String {
    fn from(key: PublicKey) -> Self {
        key.to_string()
    }
}

impl TryFrom<String> for PublicKey {
    type Error = io::Error;

    fn try_from(text: String) -> io::Result<Self> {
        decode(&text).map(Self)
    }
}

fn decode(text: &str) -> io::Result<[u8; 32]> {
    let bytes = STANDARD.decode(text.trim()).ok().and_then(|bytes| bytes.try_into().ok());
    bytes.ok_or_else(|| io::Error::other("expected 32 bytes in base64"))
}

/// This node's private key. It goes only to its file and to the kernel.
pub struct PrivateKey(pub [u8; 32]);

impl PrivateKey {
    pub fn read(file: &Path) -> io::Result<Self> {
        decode(&fs::read_to_string(file)?).map(Self)
    }

    pub fn read_or_create(file: &Path) -> io::Result<Self> {
        match Self::read(file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            other => return other,
        }
        let mut bytes = [0; 32];
        fs::File::open("/dev/urandom")?.read_exact(&mut bytes)?;
        let text = STANDARD.encode(bytes) + "\n";
        Replace::private(Temporary::Reused(file.with_extension("tmp")), Durability::FileAndDirectory)
            .write(file, text.as_bytes())?;
        Ok(Self(bytes))
    }

    pub fn public(&self) -> PublicKey {
        PublicKey(curve25519_dalek::constants::X25519_BASEPOINT.mul_clamped(self.0).to_bytes())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn the_public_key_is_that_of_rfc_7748() {
        let private = PrivateKey(decode("dwdtCnMYpX08FsFyUbJmRd9ML4frwJkqsXf7pR25LCo=").unwrap());
        assert_eq!(private.public().to_string(), "hSDwCYkwp1R0i33ctD73Wg2/Og0mOBr066SpjqqbTmo=");
    }

    #[test]
    fn the_key_is_private_and_stays_and_a_damaged_one_is_an_error() {
        let file = std::env::temp_dir().join(format!("cox-wireguard-{}.key", std::process::id()));
        let created = PrivateKey::read_or_create(&file).unwrap().public();
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(PrivateKey::read_or_create(&file).unwrap().public(), created);
        fs::write(&file, "AAAA").unwrap();
        assert!(PrivateKey::read_or_create(&file).is_err());
        fs::remove_file(file).unwrap();
    }
}
