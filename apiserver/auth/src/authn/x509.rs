//! Users by client certificate: common name is the user, organizations are the groups.

use std::sync::Arc;

use jiff::Timestamp;
use metrics::{Buckets, Histogram, Snapshot};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::UnixTime;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, RootCertStore, SignatureScheme};
use rustls_pki_types::CertificateDer;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::authenticated;
use crate::cache::Cache;
use crate::user::UserInfo;

/// At most this many verified certificates are remembered. Half of it must exceed the number of nodes, or each lease
/// renewal verifies a chain again.
const CACHED_CERTIFICATES: usize = 16_384;

/// Upstream's buckets for the remaining lifetime, from 30 minutes to a year.
const LIFETIMES: Buckets = Buckets::new(&[
    0.0, 1800.0, 3600.0, 7200.0, 21_600.0, 43_200.0, 86_400.0, 172_800.0, 345_600.0, 604_800.0, 2.592e6, 7.776e6,
    1.5552e7, 3.1104e7,
]);

/// Why a client certificate proves nothing.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    #[error("client CA: {0}")]
    Authority(String),
    #[error("verify client certificate: {0}")]
    Chain(#[from] rustls::Error),
    #[error("read client certificate: {0}")]
    Malformed(String),
    #[error("client certificate has no common name")]
    NoName,
    #[error("client certificate has expired")]
    Expired,
}

/// Verifies client certificates against the client CAs.
pub struct ClientCertificates {
    verifier: Arc<dyn ClientCertVerifier>,
    cache: Cache<Vec<u8>, Known>,
    lifetimes: Histogram,
}

#[derive(Clone)]
struct Known {
    user: Arc<UserInfo>,
    /// Unix seconds of the leaf's validity.
    valid: (i64, i64),
    /// Unix seconds at which the first intermediate expires. After that the chain is verified again.
    chain_until: i64,
}

impl ClientCertificates {
    /// `authorities` are the DER certificates of the client CAs.
    pub fn new(authorities: &[CertificateDer<'_>]) -> Result<Self, CertificateError> {
        let mut roots = RootCertStore::empty();
        for authority in authorities {
            roots.add(authority.clone().into_owned()).map_err(|e| CertificateError::Authority(e.to_string()))?;
        }
        let provider = Arc::new(tls_provider::ring());
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
            .build()
            .map_err(|e| CertificateError::Authority(e.to_string()))?;
        Ok(Self { verifier, cache: Cache::new(CACHED_CERTIFICATES), lifetimes: Histogram::new(LIFETIMES) })
    }

    /// Forgets the certificates that were not used since the previous call.
    pub fn rest(&self) {
        self.cache.rest();
    }

    /// The user of a chain whose leaf's key the client has.
    pub fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: Timestamp,
    ) -> Result<Arc<UserInfo>, CertificateError> {
        let seconds = now.as_second();
        if let Some(known) = self.cache.get(leaf.as_ref() as &[u8]).filter(|known| seconds <= known.chain_until) {
            let (from, until) = known.valid;
            if !(from..=until).contains(&seconds) {
                return Err(CertificateError::Expired);
            }
            return Ok(self.accept(known, seconds));
        }
        let since_epoch = std::time::Duration::from_secs(u64::try_from(seconds).unwrap_or(0));
        self.verifier.verify_client_cert(leaf, intermediates, UnixTime::since_unix_epoch(since_epoch))?;
        let known = read(leaf, intermediates)?;
        self.cache.insert(leaf.to_vec(), known.clone());
        Ok(self.accept(known, seconds))
    }

    fn accept(&self, known: Known, now: i64) -> Arc<UserInfo> {
        self.lifetimes.observe((known.valid.1 - now) as f64);
        known.user
    }

    /// The remaining seconds of each certificate that [`Self::verify`] accepted. Refused ones are not counted, so an
    /// unauthenticated client cannot raise an alert.
    pub fn lifetimes(&self) -> Snapshot {
        self.lifetimes.snapshot()
    }

    /// What a TLS server asks its clients for: a certificate, if they have one, whose key they prove to have. Whether
    /// it is any good is decided by [`ClientCertificates::verify`], so that a bad one is a 401 and not a broken
    /// handshake.
    pub fn tls_verifier(&self) -> Arc<dyn ClientCertVerifier> {
        Arc::new(AskForCertificate(self.verifier.clone()))
    }
}

fn read(leaf: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>]) -> Result<Known, CertificateError> {
    let (_, certificate) = X509Certificate::from_der(leaf).map_err(|e| CertificateError::Malformed(e.to_string()))?;
    let subject = certificate.subject();
    let text = |value: &x509_parser::x509::AttributeTypeAndValue<'_>| {
        value.as_str().map(str::to_owned).map_err(|e| CertificateError::Malformed(e.to_string()))
    };
    // As upstream's library, the last common name counts.
    let name = subject.iter_common_name().last().map(text).transpose()?.unwrap_or_default();
    if name.is_empty() {
        return Err(CertificateError::NoName);
    }
    let groups = subject.iter_organization().map(text).collect::<Result<Vec<_>, _>>()?;
    let digest = ring::digest::digest(&ring::digest::SHA256, leaf);
    let credential = format!("X509SHA256={}", crate::hex(digest.as_ref()));
    let mut user = UserInfo { name, groups, ..UserInfo::default() };
    user.extra.insert("authentication.kubernetes.io/credential-id".to_owned(), vec![credential]);
    let validity = certificate.validity();
    let expiries = intermediates.iter().map(|der| {
        X509Certificate::from_der(der).map_or(i64::MIN, |(_, issuer)| issuer.validity().not_after.timestamp())
    });
    Ok(Known {
        user: Arc::new(authenticated(user)),
        valid: (validity.not_before.timestamp(), validity.not_after.timestamp()),
        chain_until: expiries.min().unwrap_or(i64::MAX),
    })
}

/// Takes any certificate and checks only that the client has its key.
#[derive(Debug)]
struct AskForCertificate(Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for AskForCertificate {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, cert, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};

    use super::*;

    fn params(name: &str, is_ca: IsCa, expiry_year: i32) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = is_ca;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params.not_after = rcgen::date_time_ymd(expiry_year, 1, 1);
        params
    }

    #[test]
    fn a_cached_certificate_expires_with_its_intermediate() {
        let generate = || KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256);
        let [root_key, middle_key, leaf_key] = [(); 3].map(|()| generate().unwrap());
        let root_params = params("root", IsCa::Ca(BasicConstraints::Unconstrained), 2040);
        let root = root_params.self_signed(&root_key).unwrap();
        let middle_params = params("middle", IsCa::Ca(BasicConstraints::Unconstrained), 2030);
        let middle = middle_params.signed_by(&middle_key, &Issuer::new(root_params, root_key)).unwrap();
        let issuer = Issuer::new(middle_params, middle_key);
        let leaf = params("jane", IsCa::NoCa, 2040).signed_by(&leaf_key, &issuer).unwrap();

        let certificates = ClientCertificates::new(std::slice::from_ref(root.der())).unwrap();
        let verify =
            |at: &str| certificates.verify(leaf.der(), std::slice::from_ref(middle.der()), at.parse().unwrap());
        assert_eq!(verify("2029-01-01T00:00:00Z").unwrap().name, "jane");
        assert!(verify("2031-01-01T00:00:00Z").is_err());
    }
}
