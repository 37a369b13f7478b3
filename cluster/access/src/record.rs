//! What the cluster records of a client certificate.

use anyhow::{Context as _, Result};
use apiserver_auth::pki::public_key_hash;
use datadir::layout::Layout;
use jiff::Timestamp;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// The names in `pki/` of the CAs that sign client certificates.
const AUTHORITIES: [&str; 3] = ["ca", "front-proxy-ca", keys::peer::AUTHORITY];
/// Sets a store's certificate, whose common name is its machine's, apart from a user of the same name.
const STORE_PREFIX: &str = "system:cox:store:";

/// How a certificate came to be recorded.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Source {
    /// `cox kubeconfig create`.
    Kubeconfig,
    /// A CertificateSigningRequest.
    Request,
    /// A server issued it for itself, as it does the administrator's kubeconfig.
    Server,
    /// It had no record until it was revoked by its file.
    File,
}

/// One issued certificate. This is a stored format, so only add fields.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// See [`revocation::Certificate::id`].
    pub id: String,
    pub user: String,
    pub groups: Vec<String>,
    /// The hash of the signing CA's public key. Empty if that is not a CA of this cluster.
    pub issuer: String,
    /// When it was recorded. No revocation depends on this.
    pub issued: Timestamp,
    pub expires: Timestamp,
    pub source: Source,
    /// The user who created the request, or the name of the server.
    pub requested_by: String,
    /// The SHA-256 of the whole certificate, as audit events and requests have it in `credential-id`.
    pub fingerprint: String,
    /// The last revocation of its name that it is exempt from.
    pub generation: u64,
}

/// A record with its present state.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Listed {
    #[serde(flatten)]
    pub record: Record,
    pub revoked: bool,
    pub last_used: Option<Timestamp>,
}

impl Record {
    /// Describes the first certificate of `pem`. `layout` has the CAs that may have signed it.
    pub fn new(layout: &Layout, pem: &[u8], source: Source) -> Result<Self> {
        // The parser's message could quote a key in the same file.
        let der = CertificateDer::from_pem_slice(pem).ok().context("it has no PEM certificate")?;
        let (_, parsed) = X509Certificate::from_der(&der).ok().context("the certificate is malformed")?;
        // A signer accepts a request without a common name. Such a certificate authenticates nobody.
        let (id, user) = revocation::Certificate::from_der(&der).map(|it| (it.id, it.user)).unwrap_or_default();
        let mut signer = None;
        for name in AUTHORITIES {
            if signer.is_none() {
                signer = issuer(&authorities(layout, name)?, &parsed).map(|issuer| (name, issuer));
            }
        }
        let (authority, issuer) = signer.unwrap_or_default();
        Ok(Self {
            id,
            user: if authority == keys::peer::AUTHORITY { format!("{STORE_PREFIX}{user}") } else { user },
            groups: parsed.subject().iter_organization().filter_map(|it| it.as_str().ok()).map(str::to_owned).collect(),
            issuer,
            issued: Timestamp::from_second(Timestamp::now().as_second())?,
            expires: Timestamp::from_second(parsed.validity().not_after.timestamp()).unwrap_or(Timestamp::MAX),
            source,
            requested_by: String::new(),
            fingerprint: revocation::sha256(&der),
            generation: 0,
        })
    }
}

/// The certificates of one of [`AUTHORITIES`]. It has two during a rotation.
fn authorities(layout: &Layout, name: &str) -> Result<Vec<CertificateDer<'static>>> {
    let pem = util::fs::read(layout.pki().join(format!("{name}.crt")))?.unwrap_or_default();
    Ok(CertificateDer::pem_slice_iter(&pem).map_while(Result::ok).collect())
}

/// Leaves out the certificates whose CA a rotation has dropped.
pub(crate) fn without_former_issuers(layout: &Layout, mut all: Vec<Listed>) -> Result<Vec<Listed>> {
    let mut trusted = Vec::new();
    for name in AUTHORITIES {
        trusted.extend(authorities(layout, name)?.iter().filter_map(|ca| public_key_hash(ca).ok()));
    }
    all.retain(|it| it.record.issuer.is_empty() || trusted.contains(&it.record.issuer));
    Ok(all)
}

fn issuer(authorities: &[CertificateDer<'static>], certificate: &X509Certificate<'_>) -> Option<String> {
    let has_signed = |der: &&CertificateDer<'_>| {
        X509Certificate::from_der(der).is_ok_and(|(_, ca)| certificate.verify_signature(Some(ca.public_key())).is_ok())
    };
    public_key_hash(authorities.iter().find(has_signed)?).ok()
}
