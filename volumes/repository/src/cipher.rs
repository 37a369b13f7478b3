//! restic's hash, and its framing of encrypted data: a random nonce, the ciphertext and a tag.

use std::io::Read as _;

use aes256ctr_poly1305aes::aead::AeadInPlace as _;
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Key, Nonce, Tag};
use anyhow::{Context as _, Result, ensure};
use ring::rand::{SecureRandom as _, SystemRandom};
use rustic_core::Id;
use rustic_core::repofile::MasterKey;
use serde::Serialize;
use serde::de::DeserializeOwned;

const NONCE: usize = 16;
const TAG: usize = 16;
const KEY_BYTES: usize = 64;
/// The first byte of a JSON file that is compressed.
const COMPRESSED: u8 = 2;
/// The limit for a JSON file after decompression.
const MAX_JSON_BYTES: u64 = 256 << 20;

/// SHA-256. ring's is twice as fast as the portable one on CPUs without instructions for it.
pub fn hash(bytes: &[u8]) -> Id {
    let mut id = [0; 32];
    id.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref());
    Id::new(id)
}

/// The bytes of an ID, which `rustic_core` gives out only in hex.
pub fn bytes_of(id: &Id) -> [u8; 32] {
    let (hex, mut bytes) = (id.to_hex(), [0; 32]);
    let digit = |character: u8| if character > b'9' { character - b'a' + 10 } else { character - b'0' };
    for (byte, pair) in bytes.iter_mut().zip(hex.as_str().as_bytes().as_chunks::<2>().0) {
        *byte = digit(pair[0]) << 4 | digit(pair[1]);
    }
    bytes
}

pub fn fill_random(bytes: &mut [u8]) -> Result<()> {
    SystemRandom::new().fill(bytes).ok().context("the system's random source failed")
}

/// Builds a key from the parts that `rustic_core` returns.
pub fn master_key((encrypt, k, r): (Vec<u8>, Vec<u8>, Vec<u8>)) -> MasterKey {
    let mut key = MasterKey::new();
    (key.encrypt, key.mac.k, key.mac.r) = (encrypt, k, r);
    key
}

#[derive(Clone)]
pub struct Cipher(Aes256CtrPoly1305Aes);

impl Cipher {
    pub fn new(key: &MasterKey) -> Result<Self> {
        let bytes = [&key.encrypt[..], &key.mac.k, &key.mac.r].concat();
        ensure!(bytes.len() == KEY_BYTES, "a key has the wrong length");
        Ok(Self(Aes256CtrPoly1305Aes::new(Key::from_slice(&bytes))))
    }

    /// Appends the encrypted form of `plain` to `out`.
    pub fn encrypt(&self, plain: &[u8], out: &mut Vec<u8>) -> Result<()> {
        let mut nonce = Nonce::default();
        fill_random(&mut nonce)?;
        out.extend_from_slice(&nonce);
        let start = out.len();
        out.extend_from_slice(plain);
        let tag = self.0.encrypt_in_place_detached(&nonce, &[], &mut out[start..]).ok().context("encryption failed")?;
        out.extend_from_slice(&tag);
        Ok(())
    }

    /// `None` if the data is damaged or has another key.
    pub fn decrypt(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_at_checked(NONCE)?;
        let (text, tag) = rest.split_at(rest.len().checked_sub(TAG)?);
        let mut plain = text.to_vec();
        self.0.decrypt_in_place_detached(Nonce::from_slice(nonce), &[], &mut plain, Tag::from_slice(tag)).ok()?;
        Some(plain)
    }

    /// The content of a file such as a lock or an index. Repositories of version 1 allow no compression.
    pub fn encrypt_json(&self, value: &impl Serialize, should_compress: bool) -> Result<Vec<u8>> {
        let (mut plain, mut sealed) = (serde_json::to_vec(value)?, Vec::new());
        if should_compress {
            plain = [&[COMPRESSED][..], &zstd::bulk::compress(&plain, 0)?].concat();
        }
        self.encrypt(&plain, &mut sealed).map(|()| sealed)
    }

    /// `None` if the file is damaged.
    pub fn decrypt_json<T: DeserializeOwned>(&self, sealed: &[u8]) -> Option<T> {
        let mut plain = self.decrypt(sealed)?;
        if let [COMPRESSED, compressed @ ..] = &plain[..] {
            let mut json = Vec::new();
            zstd::Decoder::with_buffer(compressed).ok()?.take(MAX_JSON_BYTES).read_to_end(&mut json).ok()?;
            plain = json;
        }
        serde_json::from_slice(&plain).ok()
    }
}
