//! Checks a CA that the administrator supplies, such as a company's intermediate CA.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use apiserver_auth::authn::x509::ClientCertificates;
use apiserver_auth::pki::{API_NAMES, Authority, LIFETIME, Pair, PkiError, Profile};
use jiff::Timestamp;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{ServerName, UnixTime};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::bundle;

/// The most certificates in a supplied file. TLS libraries limit the length of a chain.
const MAX_CHAIN: usize = 5;

/// Fails unless the CA can issue certificates that clients accept. `ca.certificate` is the CA, then its issuers.
/// `names` are the API server's names and addresses, beyond the standard ones.
pub fn check(ca: &Pair, names: &[String], now: Timestamp) -> Result<()> {
    let chain = bundle::split(&ca.certificate);
    let top = chain.last().context("the file has no PEM certificate")?;
    ensure!(chain.len() <= MAX_CHAIN, "the file has more than {MAX_CHAIN} certificates");
    let authority = match Authority::from_pem(&ca.certificate, &ca.key) {
        Err(PkiError::Mismatch) => bail!(
            "the key does not belong to the first certificate\nhint: put the cluster's CA first, then its issuers"
        ),
        other => other?,
    };
    let (_, parsed) = X509Certificate::from_der(authority.der()).ok().context("the certificate is malformed")?;
    let may_sign = parsed.key_usage().ok().flatten().is_none_or(|usage| usage.value.key_cert_sign());
    ensure!(parsed.is_ca() && may_sign, "it is not a CA\nhint: it needs CA:TRUE and the key usage keyCertSign");
    let (from, until) = (authority.not_before, authority.not_after);
    ensure!(from <= now && now < until, "it is valid only from {from} to {until}");
    let profile = Profile::client("test", &[]);
    let client = bundle::certificates(&authority.issue(&profile, LIFETIME, now)?.certificate);
    verify_server(&authority, names, &ca.certificate, top, now).map_err(|error| {
        anyhow!(
            "clients would reject the API server's certificate: {error}\nhint: each certificate must be followed by its \
             issuer, and name constraints must allow the nodes' names and addresses, and {}",
            API_NAMES.join(", ")
        )
    })?;
    let (verifier, issuers) =
        (ClientCertificates::new(&bundle::certificates(top))?, bundle::certificates(&ca.certificate));
    ensure!(
        client.iter().all(|leaf| verifier.verify(leaf, &issuers, now).is_ok()),
        "it cannot issue client certificates\nhint: its extended key usage, if it has one, must include clientAuth"
    );
    Ok(())
}

/// Issues a certificate for an API server that sends `chain`, and verifies it as a client that trusts `roots`.
pub(crate) fn verify_server(ca: &Authority, names: &[String], chain: &str, roots: &str, now: Timestamp) -> Result<()> {
    let names = [&API_NAMES.map(str::to_owned)[..], names].concat();
    let pair = ca.issue(&Profile::server("kube-apiserver", &names), LIFETIME, now)?;
    let leaf = bundle::certificates(&pair.certificate).pop().context("issue a test certificate")?;
    let time = UnixTime::since_unix_epoch(Duration::from_secs(now.as_second().unsigned_abs()));
    let (verifier, name) = (trust::Verifier::only(bundle::certificates(roots)), ServerName::try_from("kubernetes")?);
    match verifier.verify_server_cert(&leaf, &bundle::certificates(chain), &name, &[], time) {
        Ok(_) => Ok(()),
        Err(rustls::Error::Other(cause)) => bail!("{cause}"),
        Err(error) => Err(error.into()),
    }
}
