//! The CA certificates and revocation lists of a Secret, and the verification of client certificates against them.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, DistinguishedName, RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use x509_parser::prelude::{ParsedExtension, X509Certificate, X509Version, parse_x509_certificate, parse_x509_crl};

/// Keeps the CA names within the 64 KiB that a handshake has for them. With more, none are sent.
const MAX_HINT_BYTES: usize = 16 * 1024;

/// The trusted CAs.
#[derive(Debug)]
pub struct Authority {
    pub pem: Vec<u8>,
    pub(super) revocations: Revocations,
    certificates: Vec<CertificateDer<'static>>,
    verifier: Arc<dyn ClientCertVerifier>,
    /// The proxy's TLS configuration that asks for a certificate of these CAs. It has its own sessions.
    pub(crate) server_config: OnceLock<Option<Arc<ServerConfig>>>,
}

/// The lists come from the same Secret as the CAs, so their signatures are not checked.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Revocations {
    /// Issuer and serial number.
    revoked: BTreeSet<(Vec<u8>, Vec<u8>)>,
    /// When the first list is out of date, in seconds since 1970.
    expiry: Option<i64>,
}

/// Why a client certificate is not valid.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Rejection {
    UnknownIssuer,
    Expired,
    Revoked,
    ListExpired,
    Invalid,
}

impl Rejection {
    pub fn reason(self) -> &'static str {
        match self {
            Self::UnknownIssuer => "the client certificate has an unknown issuer",
            Self::Expired => "the client certificate or its CA has expired or is not valid yet",
            Self::Revoked => "the client certificate is revoked",
            Self::ListExpired => "the certificate revocation list has expired",
            Self::Invalid => "the client certificate is not valid for this purpose",
        }
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    parse_x509_certificate(der).ok().map(|(_, certificate)| certificate)
}

/// Whether a certificate's extensions allow client authentication, and none of the others is critical.
fn is_for_clients(certificate: &X509Certificate<'_>) -> bool {
    certificate.extensions().iter().all(|extension| match extension.parsed_extension() {
        ParsedExtension::ExtendedKeyUsage(usage) => usage.client_auth,
        ParsedExtension::KeyUsage(usage) => usage.digital_signature(),
        ParsedExtension::BasicConstraints(_) | ParsedExtension::SubjectAlternativeName(_) => true,
        ParsedExtension::ParseError { .. } => false,
        _ => !extension.critical,
    })
}

impl Revocations {
    fn parse(text: &[u8]) -> Option<Self> {
        let mut lists: Vec<_> = CertificateRevocationListDer::pem_slice_iter(text).collect::<Result<_, _>>().ok()?;
        if lists.is_empty() {
            lists.push(text.to_vec().into());
        }
        let mut all = Self::default();
        for der in &lists {
            let (_, list) = parse_x509_crl(der).ok()?;
            let serials = list.iter_revoked_certificates().map(|revoked| revoked.raw_serial().to_vec());
            all.revoked.extend(serials.map(|serial| (list.issuer().as_raw().to_vec(), serial)));
            all.expiry = all.expiry.into_iter().chain(list.next_update().map(|time| time.timestamp())).min();
        }
        Some(all)
    }

    fn lists(&self, certificate: &X509Certificate<'_>) -> bool {
        self.revoked.contains(&(certificate.issuer().as_raw().to_vec(), certificate.raw_serial().to_vec()))
    }
}

impl Authority {
    /// Parses the values of `ca.crt` and `ca.crl`. The error names the one that is invalid.
    pub fn new(pem: &[u8], lists: Option<&[u8]>) -> Result<Self, String> {
        let revocations = lists.map_or(Some(Revocations::default()), Revocations::parse);
        let revocations = revocations.ok_or("ca.crl is not a certificate revocation list")?;
        let mut certificates: Vec<_> = CertificateDer::pem_slice_iter(pem).flatten().collect();
        certificates.retain(|der| parse(der).is_some_and(|certificate| !revocations.lists(&certificate)));
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        let provider = Arc::new(tls_provider::ring());
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
        let verifier = verifier.map_err(|_| "ca.crt has no valid PEM certificate")?;
        Ok(Self { pem: pem.to_vec(), revocations, certificates, verifier, server_config: OnceLock::new() })
    }

    /// The names by which a client chooses its certificate.
    pub fn hints(&self) -> &[DistinguishedName] {
        let names = self.verifier.root_hint_subjects();
        if names.iter().map(|name| name.as_ref().len()).sum::<usize>() > MAX_HINT_BYTES { &[] } else { names }
    }

    /// Verifies a client's certificate, which is first in `chain`, with at most `depth` of the others.
    pub fn verify(&self, chain: &[CertificateDer<'_>], depth: usize, now: UnixTime) -> Result<(), Rejection> {
        let chain = &chain[..chain.len().min(depth.saturating_add(1))];
        let parsed: Vec<_> = chain.iter().map(parse).collect::<Option<_>>().ok_or(Rejection::Invalid)?;
        let ((der, intermediates), leaf) = chain.split_first().zip(parsed.first()).ok_or(Rejection::Invalid)?;
        let seconds = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let is_current = |certificate: &X509Certificate<'_>| {
            let validity = certificate.validity();
            (validity.not_before.timestamp()..=validity.not_after.timestamp()).contains(&seconds)
        };
        if !is_current(leaf) {
            return Err(Rejection::Expired);
        }
        if parsed.iter().any(|certificate| self.revocations.lists(certificate)) {
            return Err(Rejection::Revoked);
        }
        if self.revocations.expiry.is_some_and(|expiry| expiry < seconds) {
            return Err(Rejection::ListExpired);
        }
        if self.certificates.contains(der) {
            return Ok(());
        }
        let own: Vec<_> = self.certificates.iter().filter_map(parse).collect();
        let issuers_of = |name: &[u8]| own.iter().filter(|ca| ca.subject().as_raw() == name).collect::<Vec<_>>();
        // webpki does not look at the dates of a trusted CA.
        let mut issuers = parsed.iter().map(|certificate| issuers_of(certificate.issuer().as_raw()));
        if issuers.any(|found| !found.is_empty() && !found.into_iter().any(is_current)) {
            return Err(Rejection::Expired);
        }
        // webpki refuses two kinds of certificate that OpenSSL makes by default and accepts: version 1 from older
        // versions of `x509 -req`, and one that is marked as a CA from `req -x509 -CA`.
        if leaf.version() == X509Version::V1 || leaf.is_ca() {
            if !is_for_clients(leaf) {
                return Err(Rejection::Invalid);
            }
            let is_issuer = |ca: &X509Certificate<'_>| {
                let may_sign = ca.is_ca() || (ca.version() == X509Version::V1 && ca.subject() == ca.issuer());
                let is_unconstrained = matches!(ca.name_constraints(), Ok(None));
                may_sign && is_unconstrained && is_current(ca) && leaf.verify_signature(Some(ca.public_key())).is_ok()
            };
            let is_issued = issuers_of(leaf.issuer().as_raw()).into_iter().any(is_issuer);
            return if is_issued { Ok(()) } else { Err(Rejection::UnknownIssuer) };
        }
        match self.verifier.verify_client_cert(der, intermediates, now) {
            Ok(_) => Ok(()),
            Err(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => Err(Rejection::UnknownIssuer),
            Err(_) => Err(Rejection::Invalid),
        }
    }
}
