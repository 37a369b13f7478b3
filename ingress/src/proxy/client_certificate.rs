//! Client certificates.
//!
//! The handshake only proves that the client has its certificate's key. Each request then verifies the certificate
//! against the CAs of its own route, as they are now. So a certificate gains nothing from a `Host` that differs from
//! the server name, from a shared HTTP/2 connection, or from a resumed session.

use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderName, HeaderValue, StatusCode};
use parking_lot::Mutex;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme};
use rustls_pki_types::{CertificateDer, UnixTime};
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::prelude::{X509Certificate, X509Name, parse_x509_certificate};

use super::client::Client;
use super::request::Local;
use super::variables::Variables;
use super::{Scheme, Shared, handshake, target};
use crate::table::{Authority, ClientAuth, ClientMode, HeaderChanges, Host, Rejection};

/// A connection's certificate is verified again after this time, because it may have expired.
const RECHECK: Duration = Duration::from_secs(60);

/// The TLS configuration for a host that has client certificates.
pub(super) fn server_config(shared: &Shared, host: &Host) -> Option<Arc<ServerConfig>> {
    let authority = host.client_authority.as_ref()?;
    let build = || {
        let algorithms = tls_provider::ring().signature_verification_algorithms;
        let clients = Arc::new(Possession { hints: authority.hints().to_vec(), algorithms });
        handshake::asking_clients(shared.tls.cert_resolver.clone(), clients).ok().map(Arc::new)
    };
    authority.server_config.get_or_init(build).clone()
}

/// Asks for a certificate, and accepts any whose key signed the handshake.
#[derive(Debug)]
struct Possession {
    hints: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Unlike webpki, this also reads X.509 v1.
fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, CertificateError> {
    match parse_x509_certificate(der) {
        Ok(([], certificate)) => Ok(certificate),
        _ => Err(CertificateError::BadEncoding),
    }
}

impl ClientCertVerifier for Possession {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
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
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let certificate = parse(certificate)?;
        let key = &certificate.public_key().subject_public_key.data;
        let schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = schemes.flat_map(|(_, algorithms)| algorithms.iter());
        let is_valid = algorithms.any(|algorithm| algorithm.verify_signature(key, message, signed.signature()).is_ok());
        if is_valid { Ok(HandshakeSignatureValid::assertion()) } else { Err(CertificateError::BadSignature.into()) }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let certificate = parse(certificate)?;
        verify_tls13_signature_with_raw_key(message, &certificate.public_key().raw.into(), signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// The result of a handshake that asked for a certificate.
pub(super) struct Presented {
    server_name: Option<String>,
    /// Empty if the client sent none.
    chain: Vec<CertificateDer<'static>>,
    latest: Mutex<Option<Arc<Verified>>>,
}

struct Verified {
    auth: Arc<ClientAuth>,
    at: Instant,
    /// `None` without a certificate.
    result: Option<Result<(), Rejection>>,
    subject: String,
    headers: Vec<(HeaderName, HeaderValue)>,
}

impl Presented {
    pub fn new(server_name: Option<&str>, chain: Option<&[CertificateDer<'static>]>) -> Box<Self> {
        let (server_name, chain) = (server_name.map(str::to_owned), chain.unwrap_or_default().to_vec());
        Box::new(Self { server_name, chain, latest: Mutex::default() })
    }

    fn verified(&self, auth: &Arc<ClientAuth>) -> Arc<Verified> {
        let mut latest = self.latest.lock();
        latest.take_if(|known| !Arc::ptr_eq(&known.auth, auth) || known.at.elapsed() > RECHECK);
        latest.get_or_insert_with(|| Verified::new(auth, &self.chain)).clone()
    }
}

impl Verified {
    fn new(auth: &Arc<ClientAuth>, chain: &[CertificateDer<'static>]) -> Arc<Self> {
        let result = chain.first().map(|_| auth.authority.verify(chain, auth.policy.depth, UnixTime::now()));
        let verdict = match result {
            None => "NONE".to_owned(),
            Some(Ok(())) => "SUCCESS".to_owned(),
            Some(Err(rejection)) => format!("FAILED:{}", rejection.reason()),
        };
        let [verify, subject_dn, issuer_dn, certificate] = ClientAuth::HEADERS;
        let (mut headers, mut subject) = (vec![(verify, verdict)], String::new());
        if let Some((der, leaf)) = chain.first().and_then(|der| Some((der, parse(der).ok()?))) {
            subject = distinguished_name(leaf.subject());
            headers.extend([(subject_dn, subject.clone()), (issuer_dn, distinguished_name(leaf.issuer()))]);
            headers.extend(
                auth.policy.passes_certificate.then(|| (certificate, util::percent::encode(&pem(der)).into_owned())),
            );
        }
        let headers = headers.into_iter().filter_map(|(name, value)| Some((name, value.try_into().ok()?))).collect();
        Arc::new(Self { auth: auth.clone(), at: Instant::now(), result, subject, headers })
    }
}

/// Refuses a request whose certificate the route does not accept. Otherwise describes the certificate in `changes`.
pub(super) fn check(
    auth: &Arc<ClientAuth>,
    client: &Client,
    variables: &Variables<'_>,
    changes: &mut HeaderChanges,
) -> Result<(), Local> {
    let (host, policy) = (target::host(variables.authority).trim_end_matches('.'), &auth.policy);
    let is_for_host = |presented: &Presented| {
        presented.server_name.as_ref().is_none_or(|name| name.trim_end_matches('.').eq_ignore_ascii_case(host))
    };
    let verified = match client.certificate.as_deref() {
        Some(presented) if is_for_host(presented) => presented.verified(auth),
        // Browsers repeat such a request on a new connection, whose handshake asks for the certificate.
        _ if client.scheme == Scheme::Https => {
            return Err(Local::new(StatusCode::MISDIRECTED_REQUEST, "this host needs a TLS connection of its own"));
        }
        _ => Verified::new(auth, &[]),
    };
    let refusal = match (verified.result, policy.mode) {
        (None, ClientMode::Required) => Some("a client certificate is required"),
        (None | Some(Ok(())), _) | (Some(Err(Rejection::UnknownIssuer)), ClientMode::AnyIssuer) => None,
        (Some(Err(rejection)), _) => Some(rejection.reason()),
    };
    if let Some(reason) = refusal {
        return Err(match &policy.error_page {
            Some(page) => Local::redirect(StatusCode::FOUND, variables.header_value(page)?),
            None => Local::bad_request(reason),
        });
    }
    if policy.subject.as_ref().is_some_and(|pattern| !pattern.0.is_match(verified.subject.as_bytes())) {
        return Err(Local::new(StatusCode::FORBIDDEN, "this client certificate is not allowed"));
    }
    changes.remove.extend(ClientAuth::HEADERS);
    changes.set.extend(verified.headers.iter().cloned());
    Ok(())
}

/// Reads bytes as a client's certificate and as a revocation list, for the fuzzer.
#[doc(hidden)]
pub fn untrusted_certificate(input: &[u8]) {
    let der = CertificateDer::from(input);
    if let Ok(certificate) = parse(&der) {
        drop(distinguished_name(certificate.subject()));
    }
    for lists in [None, Some(input)] {
        if let Ok(authority) = Authority::new(pem(input).as_bytes(), lists) {
            let _ = authority.verify(&[der.clone(), der.clone()], 1, UnixTime::now());
        }
    }
}

fn pem(der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|line| STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

/// As RFC 2253 and nginx write it. Separators in a value are escaped, so that it cannot pose as another attribute.
fn distinguished_name(name: &X509Name<'_>) -> String {
    let mut parts = Vec::new();
    for set in name.iter() {
        let mut attributes = Vec::new();
        for attribute in set.iter() {
            let mut text = match oid2abbrev(attribute.attr_type(), oid_registry()) {
                Ok("Email") => "emailAddress=".to_owned(),
                Ok(short) => format!("{short}="),
                Err(_) => format!("{}=", attribute.attr_type().to_id_string()),
            };
            let value = attribute.as_slice();
            for (index, &byte) in value.iter().enumerate() {
                let is_edge = (index == 0 && b"# ".contains(&byte)) || (index + 1 == value.len() && byte == b' ');
                match byte {
                    _ if is_edge || b",+\"\\<>;".contains(&byte) => text.extend(['\\', char::from(byte)]),
                    b' '..=b'~' => text.push(char::from(byte)),
                    _ => text.push_str(&format!("\\{byte:02X}")),
                }
            }
            attributes.push(text);
        }
        parts.push(attributes.join("+"));
    }
    parts.reverse();
    parts.join(",")
}
