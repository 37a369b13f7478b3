//! Verifies server certificates with webpki and the rules in [`crate::constraints`]. It accepts two things that Go
//! accepts and webpki alone does not: a server certificate that is itself in the CA bundle, and one marked as a CA.

use std::cell::Cell;
use std::sync::LazyLock;

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls_pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName, SignatureVerificationAlgorithm, TrustAnchor,
    UnixTime,
};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};
use x509_parser::oid_registry::OID_X509_EXT_BASIC_CONSTRAINTS;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use crate::Rejected;
use crate::constraints::{self, NOT_A_CA, PATH_TOO_LONG, UNHANDLED_EXTENSION, WRONG_USAGE};

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// The cause of a rejection when no trusted CA signed the certificate.
pub const UNKNOWN_AUTHORITY: &str = "certificate signed by unknown authority";
/// `ring` does not implement this curve.
pub(crate) const P521_UNSUPPORTED: &str = "P-521 keys are not supported; use RSA, P-256, P-384 or Ed25519";
const P521_OID: &[u8] = &[0x2b, 0x81, 4, 0, 0x23];

pub(crate) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| tls_provider::ring().signature_verification_algorithms);

/// Whether a root must be within its validity period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RootDates {
    Checked,
    Ignored,
}

#[derive(Clone, Debug)]
pub(crate) struct Root {
    der: CertificateDer<'static>,
    anchor: TrustAnchor<'static>,
}

impl Root {
    pub(crate) fn parse(der: CertificateDer<'static>) -> Option<Self> {
        constraints::parse(&der).ok()?;
        let anchor = webpki::anchor_from_trusted_cert(&der).ok()?.to_owned();
        Some(Self { der, anchor })
    }
}

/// In Unix seconds.
#[derive(Clone, Copy, Debug)]
struct Validity {
    not_before: i64,
    not_after: i64,
}

impl Validity {
    fn of(certificate: &X509Certificate<'_>) -> Self {
        let validity = certificate.validity();
        Self { not_before: validity.not_before.timestamp(), not_after: validity.not_after.timestamp() }
    }

    fn check(self, now: UnixTime) -> Result<(), String> {
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let (side, limit) = match now {
            _ if now < self.not_before => ("before", self.not_before),
            _ if now > self.not_after => ("after", self.not_after),
            _ => return Ok(()),
        };
        let [now, limit] = [now, limit].map(|seconds| jiff::Timestamp::from_second(seconds).unwrap_or_default());
        Err(format!("certificate has expired or is not yet valid: current time {now} is {side} {limit}"))
    }
}

pub(crate) fn verify(
    roots: &[Root],
    root_dates: RootDates,
    der: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    name: &ServerName<'_>,
    now: UnixTime,
) -> Result<(), Rejected> {
    let leaf = constraints::parse(der)?;
    let presented = intermediates.iter().map(|der| constraints::parse(der)).collect::<Result<Vec<_>, _>>()?;
    Validity::of(&leaf).check(now)?;
    if !matches!(leaf.subject_alternative_name(), Ok(Some(_))) {
        return Err(name_mismatch(&leaf, name).into());
    }
    let parsed = EndEntityCert::try_from(der).map_err(|error| describe(&error))?;
    parsed.verify_is_valid_for_subject_name(name).map_err(|_| name_mismatch(&leaf, name))?;
    constraints::check_any(&leaf)?;
    if roots.iter().any(|root| root.der == *der) {
        return Ok(());
    }
    constraints::check_policies(&leaf)?;
    let is_issuer = |root: &&Root| {
        presented.iter().chain([&leaf]).any(|certificate| certificate.issuer().as_raw().ends_with(&root.anchor.subject))
    };
    let roots: Vec<&Root> = roots.iter().filter(is_issuer).collect();
    verify_chain(der, &leaf, intermediates, &roots, root_dates, now).map_err(|cause| {
        let has_p521 = roots.iter().map(|root| &root.der).chain(intermediates).any(|der| has_p521_key(der));
        if has_p521 && cause.is_unknown_authority { P521_UNSUPPORTED.to_owned().into() } else { cause }
    })
}

pub(crate) fn has_p521_key(der: &[u8]) -> bool {
    X509Certificate::from_der(der).is_ok_and(|(_, certificate)| {
        certificate.public_key().algorithm.parameters.as_ref().is_some_and(|curve| curve.data == P521_OID)
    })
}

/// Checks the issuers of a path that webpki has accepted.
fn check_issuers(path: &VerifiedPath<'_>, root: &Root, root_dates: RootDates, now: UnixTime) -> Result<(), String> {
    let intermediates: Vec<_> = path.intermediate_certificates().map(|certificate| certificate.der()).collect();
    for (below, der) in intermediates.iter().enumerate() {
        let intermediate = constraints::parse(der)?;
        constraints::check_issuer(&intermediate, below)?;
        constraints::check_policies(&intermediate)?;
    }
    let root = constraints::parse(&root.der)?;
    if root_dates == RootDates::Checked {
        Validity::of(&root).check(now)?;
    }
    constraints::check_issuer(&root, intermediates.len())
}

/// webpki rejects a leaf that is marked as a CA. For such a leaf it gets a copy with the flag cleared, and the issuer's
/// signature is checked against the original. All its other checks apply.
fn verify_chain(
    der: &CertificateDer<'_>,
    leaf: &X509Certificate<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &[&Root],
    root_dates: RootDates,
    now: UnixTime,
) -> Result<(), Rejected> {
    let anchors: Vec<_> = roots.iter().map(|root| root.anchor.clone()).collect();
    let refusal = Cell::new(None);
    // After an error webpki tries the other paths, so an expired root does not hide its renewal.
    let check = |path: &VerifiedPath<'_>| {
        let found = anchors.iter().zip(roots).find(|(anchor, _)| std::ptr::addr_eq(*anchor, path.anchor()));
        let (_, root) = found.ok_or(webpki::Error::UnknownIssuer)?;
        check_issuers(path, root, root_dates, now).map_err(|cause| {
            refusal.set(Some(Rejected::from(cause)));
            webpki::Error::UnknownIssuer
        })
    };
    let verify = |der: &CertificateDer<'_>, algorithms: &[&dyn SignatureVerificationAlgorithm]| {
        let parsed = EndEntityCert::try_from(der).map_err(|error| describe(&error))?;
        let usage = KeyUsage::server_auth();
        let path = parsed.verify_for_usage(algorithms, &anchors, intermediates, now, usage, None, Some(&check));
        path.map(drop).map_err(|error| refusal.take().unwrap_or_else(|| describe(&error)))
    };
    let original = leaf.tbs_certificate.as_ref();
    let (Some(copy), Some(copy_tbs)) = (without_ca_flag(der, leaf), without_ca_flag(original, leaf)) else {
        return verify(der, ALGORITHMS.all);
    };
    let restoring: Vec<_> =
        ALGORITHMS.all.iter().map(|algorithm| Restoring { algorithm: *algorithm, copy: &copy_tbs, original }).collect();
    let algorithms: Vec<&dyn SignatureVerificationAlgorithm> = restoring.iter().map(|each| each as _).collect();
    verify(&copy.into(), &algorithms)
}

/// A copy of `bytes`, a part of the buffer that `leaf` was parsed from, with `cA` cleared. `None` if it is not set.
fn without_ca_flag(bytes: &[u8], leaf: &X509Certificate<'_>) -> Option<Vec<u8>> {
    let constraints = leaf.get_extension_unique(&OID_X509_EXT_BASIC_CONSTRAINTS).ok()??.value;
    // SEQUENCE, its length, BOOLEAN, length 1, true.
    let [0x30, _, 0x01, 0x01, flag @ 0xff, ..] = constraints else { return None };
    let offset = std::ptr::from_ref(flag).addr().checked_sub(bytes.as_ptr().addr())?;
    let mut copy = bytes.to_vec();
    *copy.get_mut(offset)? = 0;
    Some(copy)
}

/// Verifies a signature over `original` when asked to verify one over `copy`.
#[derive(Debug)]
struct Restoring<'a> {
    algorithm: Algorithm,
    copy: &'a [u8],
    original: &'a [u8],
}

impl SignatureVerificationAlgorithm for Restoring<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        self.algorithm.verify_signature(key, if message == self.copy { self.original } else { message }, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

fn name_mismatch(leaf: &X509Certificate<'_>, name: &ServerName<'_>) -> String {
    let wanted = name.to_str();
    let is_address = matches!(name, ServerName::IpAddress(_));
    let names = leaf.subject_alternative_name().ok().flatten().map(|extension| &extension.value.general_names);
    let presented: Vec<String> = (names.into_iter().flatten())
        .filter_map(|presented| match *presented {
            GeneralName::DNSName(dns) if !is_address => Some(dns.to_owned()),
            GeneralName::IPAddress(octets) if is_address => {
                let v4 = <[u8; 4]>::try_from(octets).map(std::net::IpAddr::from);
                v4.or_else(|_| <[u8; 16]>::try_from(octets).map(Into::into)).ok().map(|address| address.to_string())
            }
            _ => None,
        })
        .collect();
    if !presented.is_empty() {
        format!("certificate is valid for {}, not {wanted}", presented.join(", "))
    } else if is_address {
        format!("cannot validate certificate for {wanted} because it doesn't contain any IP SANs")
    } else if leaf.subject().iter_common_name().any(|common| common.as_str().is_ok_and(|common| common == wanted)) {
        "certificate relies on legacy Common Name field, use SANs instead".to_owned()
    } else {
        format!("certificate is not valid for any names, but wanted to match {wanted}")
    }
}

fn describe(error: &webpki::Error) -> Rejected {
    use webpki::Error as E;
    let unknown_authority =
        |note: &str| Rejected { cause: format!("{UNKNOWN_AUTHORITY}{note}"), is_unknown_authority: true };
    let text = match error {
        E::UnknownIssuer | E::InvalidSignatureForPublicKey | E::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            return unknown_authority("");
        }
        E::UnsupportedSignatureAlgorithmContext(_) => {
            return unknown_authority(" (possibly because its signature algorithm is not supported)");
        }
        E::CertExpired { .. } | E::CertNotValidYet { .. } | E::InvalidCertValidity => {
            "certificate has expired or is not yet valid: the time is outside an intermediate's validity period"
        }
        E::EndEntityUsedAsCa => NOT_A_CA,
        E::NameConstraintViolation => "a root or intermediate certificate is not authorized to sign for this name",
        E::PathLenConstraintViolated | E::MaximumPathDepthExceeded => PATH_TOO_LONG,
        E::RequiredEkuNotFoundContext(_) | E::EmptyEkuExtension => WRONG_USAGE,
        E::UnsupportedCertVersion => "only a root certificate can have a version other than X.509 v3",
        E::UnsupportedCriticalExtension => UNHANDLED_EXTENSION,
        other => return format!("malformed certificate: {other}").into(),
    };
    text.to_owned().into()
}

/// Verifies a DER certificate against itself and against no roots, and checks it as an issuer.
pub fn fuzz(input: &[u8]) {
    let der = CertificateDer::from(input.to_vec());
    let Ok(name) = ServerName::try_from("hook.ns.svc") else { return };
    let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(1_800_000_000));
    for roots in [Root::parse(der.clone()).into_iter().collect(), Vec::new()] {
        drop(verify(&roots, RootDates::Checked, &der, std::slice::from_ref(&der), &name, now));
    }
    drop(constraints::parse(input).and_then(|certificate| constraints::check_issuer(&certificate, 1)));
}
