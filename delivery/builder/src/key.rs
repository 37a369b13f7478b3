//! Cache keys: SHA-256 digests of a sequence of fields.

use sha2::{Digest, Sha256};

/// Part of every key. Change it when the same inputs start to give a different layer.
const VERSION: &str = "1";

/// A digest under construction. Fields are length-prefixed, so different sequences never collide.
#[derive(Clone)]
pub struct Key(Sha256);

impl Key {
    /// Starts a key for one kind of thing.
    pub fn new(kind: &str) -> Self {
        let mut key = Self(Sha256::new());
        key.add(VERSION).add(kind);
        key
    }

    pub fn add(&mut self, field: impl AsRef<[u8]>) -> &mut Self {
        let field = field.as_ref();
        self.number(field.len() as u64).0.update(field);
        self
    }

    pub fn number(&mut self, number: u64) -> &mut Self {
        self.0.update(number.to_le_bytes());
        self
    }

    pub fn list(&mut self, fields: &[String]) -> &mut Self {
        self.number(fields.len() as u64);
        fields.iter().fold(self, |key, field| key.add(field))
    }

    /// 64 hexadecimal digits.
    pub fn finish(&self) -> String {
        hex::encode(self.0.clone().finalize())
    }
}
