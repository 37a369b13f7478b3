//! Metrics of the kubelet's certificates. Code outside the kubelet renews them and reports here, so this state belongs
//! to the process and survives a restart of the kubelet.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use jiff::Timestamp;
use metrics::{Kind, Text};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

static CLIENT_FILE: Mutex<Option<PathBuf>> = Mutex::new(None);
static CLIENT_ERRORS: AtomicU64 = AtomicU64::new(0);
static SERVER_ERRORS: AtomicU64 = AtomicU64::new(0);

/// Which of the kubelet's certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Client,
    Server,
}

/// Names the PEM file of the client certificate. A kubelet in the API server's process has none.
pub fn set_client_file(path: PathBuf) {
    *CLIENT_FILE.lock() = Some(path);
}

/// Counts a failed renewal.
pub fn renewal_failed(role: Role) {
    let errors = if role == Role::Client { &CLIENT_ERRORS } else { &SERVER_ERRORS };
    errors.fetch_add(1, Ordering::Relaxed);
}

/// Writes the families. It reads the certificates, so it blocks.
pub(crate) fn write(out: &mut Text, server_file: Option<&Path>) {
    let client_file = CLIENT_FILE.lock().clone();
    for (name, file) in [
        ("kubelet_certificate_manager_client_ttl_seconds", client_file.as_deref()),
        ("kubelet_certificate_manager_server_ttl_seconds", server_file),
    ] {
        out.family(name, Kind::Gauge, "Seconds until the certificate expires; +Inf if there is none.");
        match file.and_then(expiry) {
            Some(expiry) => out.sample(name, "", expiry - Timestamp::now().as_second()),
            None => out.sample(name, "", "+Inf"),
        }
    }
    for (name, errors) in [
        ("kubelet_certificate_manager_client_expiration_renew_errors", &CLIENT_ERRORS),
        ("kubelet_server_expiration_renew_errors", &SERVER_ERRORS),
    ] {
        out.family(name, Kind::Counter, "Failed renewals of the certificate.");
        out.sample(name, "", errors.load(Ordering::Relaxed));
    }
}

/// When the file's first certificate expires, in Unix seconds.
fn expiry(file: &Path) -> Option<i64> {
    let der = CertificateDer::from_pem_slice(&std::fs::read(file).ok()?).ok()?;
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).ok()?;
    Some(certificate.validity().not_after.timestamp())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn server_ttl(file: &Path) -> String {
        let mut out = Text::default();
        write(&mut out, Some(file));
        let text = out.finish();
        let mut lines = text.lines();
        lines.find_map(|line| line.strip_prefix("kubelet_certificate_manager_server_ttl_seconds ")).unwrap().to_owned()
    }

    #[test]
    fn an_expired_certificate_has_a_negative_ttl_and_a_missing_one_an_infinite_ttl() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("pair.pem");
        assert_eq!(server_ttl(&file), "+Inf");
        let (mut params, key) = (
            rcgen::CertificateParams::default(),
            rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        );
        params.not_after = rcgen::date_time_ymd(2001, 1, 1);
        std::fs::write(&file, key.serialize_pem() + &params.self_signed(&key).unwrap().pem()).unwrap();
        assert_eq!(expiry(&file), Some(978_307_200));
        assert!(server_ttl(&file).starts_with('-'));
    }
}
