//! TLS of the kubelet's server: its certificate, and the CA whose client certificates name users.

use std::sync::Arc;

use anyhow::Context as _;
use rustls::pki_types::PrivateKeyDer;
use rustls::server::WebPkiClientVerifier;
use rustls::sign::CertifiedKey;
use server::tls::{Certificate, Settings};

use crate::config::Config;

/// The server's configuration. Client certificates are optional; a wrong one ends the handshake.
///
/// # Errors
/// A file is missing or is no PEM, or key and certificate do not belong together.
pub(super) fn server_config(config: &Config) -> anyhow::Result<rustls::ServerConfig> {
    let mut settings = Settings { suites: config.cipher_suites.clone(), http2: false, ..Settings::default() };
    if let Some(path) = &config.client_ca {
        let provider = Arc::new(tls_provider::ring());
        let roots = Arc::new(server::tls::authorities(path)?);
        settings.clients = WebPkiClientVerifier::builder_with_provider(roots, provider)
            .allow_unauthenticated()
            .build()
            .with_context(|| format!("loading the client CA {}", path.display()))?;
    }
    // A joined node has no serving certificate until it is registered. kube-apiserver accepts a self-signed one by
    // default.
    let fallback = self_signed(config)?;
    let certificate = match &config.serving_certificate {
        Some(files) => Certificate::from_files_or(&files.certificate, &files.key, fallback),
        None => Certificate::new(fallback),
    };
    settings.server_config(certificate).context("choosing TLS versions")
}

fn self_signed(config: &Config) -> anyhow::Result<Arc<CertifiedKey>> {
    let names = vec![config.node_name.clone(), config.node_ip.to_string()];
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).context("creating a key")?;
    let made = rcgen::CertificateParams::new(names).and_then(|params| params.self_signed(&pair));
    let made = made.context("creating a self-signed certificate")?;
    let key = PrivateKeyDer::try_from(pair.serialize_der())
        .map_err(|e| anyhow::anyhow!("using the key of a self-signed certificate: {e}"))?;
    server::tls::certified_key(vec![made.der().clone()], key).context("using a self-signed certificate")
}
