//! The one place that chooses the cryptography for TLS.

use rustls::crypto::CryptoProvider;

/// ring's algorithms. They include no post-quantum key exchange.
#[expect(deprecated, reason = "the other provider, aws-lc, is a large C library that would slow every build")]
pub fn ring() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
