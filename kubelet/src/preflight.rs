//! Finds the errors in the kubelet's settings that depend on the machine, so that the command can fail at once.

use std::path::Path;

use anyhow::{Context as _, Result, bail};
use server::tls;

use crate::config::Config;
use crate::node::machine::Machine;
use crate::run::{excess, whole};

/// Checks what the kubelet would otherwise fail on, or fall back from, after it has been started in the background.
/// Files below `generated` are not checked, because the node creates them later.
///
/// # Errors
/// More is reserved than the machine has, a TLS file cannot be used, or `podLogsDir` cannot be created.
pub fn check(config: &Config, generated: &Path) -> Result<()> {
    let machine = Machine::read(&config.root_dir).context("read the machine's capacity")?;
    if let Some(error) = excess(whole(&machine), config.reserved, &config.eviction) {
        bail!(error);
    }
    if let Some(file) = config.client_ca.as_ref().filter(|file| !file.starts_with(generated)) {
        tls::authorities(file).context("invalid clientCAFile (--client-ca-file)")?;
    }
    if let Some(files) = config.serving_certificate.as_ref().filter(|it| !it.certificate.starts_with(generated)) {
        let chain = tls::certificates(&files.certificate).context("invalid tlsCertFile (--tls-cert-file)")?;
        let key = tls::key(&files.key).context("invalid tlsPrivateKeyFile (--tls-private-key-file)")?;
        tls::certified_key(chain, key).context("tlsPrivateKeyFile is not the key of tlsCertFile")?;
    }
    let logs = &config.pod_log_dir;
    util::fs::create_dir_all(logs).with_context(|| format!("create podLogsDir {}", logs.display()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::Settings;

    #[test]
    fn settings_that_do_not_fit_the_machine_are_errors() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name).display().to_string();
        for name in ["a", "b"] {
            let pair = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
            std::fs::write(path(&format!("{name}.crt")), pair.cert.pem()).unwrap();
            std::fs::write(path(&format!("{name}.key")), pair.signing_key.serialize_pem()).unwrap();
        }
        let pair = |certificate, key| {
            vec![format!("tls-cert-file={}", path(certificate)), format!("tls-private-key-file={}", path(key))]
        };
        for (arguments, expected) in [
            (pair("a.crt", "a.key"), None),
            (pair("pki/later.crt", "pki/later.key"), None),
            (pair("a.crt", "b.key"), Some("is not the key of")),
            (pair("c.crt", "a.key"), Some("invalid tlsCertFile")),
            (vec![format!("client-ca-file={}", path("a.key"))], Some("no certificate found")),
            (vec!["kube-reserved=cpu=100000".to_owned()], Some("Expected capacity >= reservation")),
        ] {
            let mut config = Config::new("n", [127, 0, 0, 1].into(), dir.path());
            Settings::read(&arguments).unwrap().apply(&mut config).unwrap();
            let error = check(&config, &dir.path().join("pki")).err().map(|error| format!("{error:#}"));
            assert_eq!(error.is_some(), expected.is_some(), "{arguments:?}: {error:?}");
            assert!(error.as_deref().unwrap_or("").contains(expected.unwrap_or("")), "{error:?}");
        }
    }
}
