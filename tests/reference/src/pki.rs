//! The keys, certificates and kubeconfig of the reference control plane.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use serde_json::json;

/// Writes `ca.crt`, `server.crt`, `server.key`, `accounts.key`, `accounts.pub`, and a `kubeconfig` whose user is in
/// `system:masters`. All keys are P-256.
pub fn write(home: &Path, server_url: &str) -> Result<()> {
    let (ca_key, mut ca) = (KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?, CertificateParams::default());
    ca.distinguished_name.push(DnType::CommonName, "bench reference CA");
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_pem = ca.self_signed(&ca_key)?.pem();
    let issuer = Issuer::new(ca, ca_key);

    let (server_key, server) =
        (KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?, CertificateParams::new(["127.0.0.1".to_owned()])?);
    let (client_key, mut client) =
        (KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?, CertificateParams::default());
    client.distinguished_name.push(DnType::CommonName, "bench");
    client.distinguished_name.push(DnType::OrganizationName, "system:masters");
    let accounts_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;

    let cluster = json!({"server": server_url, "certificate-authority": home.join("ca.crt")});
    let user = json!({"client-certificate": home.join("client.crt"), "client-key": home.join("client.key")});
    let kubeconfig = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "bench",
        "clusters": [{"name": "bench", "cluster": cluster}],
        "users": [{"name": "bench", "user": user}],
        "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "bench"}}],
    });
    for (name, content) in [
        ("ca.crt", ca_pem),
        ("server.crt", server.signed_by(&server_key, &issuer)?.pem()),
        ("server.key", server_key.serialize_pem()),
        ("client.crt", client.signed_by(&client_key, &issuer)?.pem()),
        ("client.key", client_key.serialize_pem()),
        ("accounts.key", accounts_key.serialize_pem()),
        ("accounts.pub", accounts_key.public_key_pem()),
        ("kubeconfig", kubeconfig.to_string()),
    ] {
        let file = home.join(name);
        fs::write(&file, content).with_context(|| format!("write {}", file.display()))?;
    }
    Ok(())
}
