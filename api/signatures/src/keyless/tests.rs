//! Keyless signatures in both formats, from a Sigstore instance that the test makes.

#![allow(clippy::unwrap_used)]

use distribution::digest_of;
use json::{Value, json};
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData as _, SanType, date_time_ymd,
};
use ring::digest::{SHA256, digest};

use crate::key::{PrivateKey, pem_block};
use crate::policy::Policy;
use crate::signature::{Format, SIGNATURE_PREDICATE, Signature};
use crate::verdict::{Evidence, judge};
use crate::{decode, encode, testing};

const ISSUER: &str = "https://idp.example";
const SUBJECT: &str = "dev@example.com";
/// Noon on 1 January 2024, the one day on which the certificates are valid.
const SIGNED_AT: u64 = 1_704_110_400;
const DAY: u64 = 86_400;

/// One key serves as both the transparency log's and the certificate log's.
struct Instance {
    authority: Issuer<'static, KeyPair>,
    root: Value,
    log: PrivateKey,
}

fn hex_hash(bytes: &[u8]) -> String {
    digest_of(bytes).replace("sha256:", "")
}

/// With a length of two bytes before it, as in TLS.
fn prefixed(bytes: &[u8]) -> Vec<u8> {
    [&u16::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat()
}

impl Instance {
    fn new() -> Self {
        let (mut params, key, log) = (
            CertificateParams::default(),
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
            testing::key(),
        );
        (params.is_ca, params.key_usages) =
            (IsCa::Ca(BasicConstraints::Unconstrained), vec![KeyUsagePurpose::KeyCertSign]);
        let valid = json!({"start": "2020-01-01T00:00:00Z"});
        let der = pem_block(&log.public.to_pem()).unwrap().1;
        let logs = json!([{
            "baseUrl": "https://log.example",
            "hashAlgorithm": "SHA2_256",
            "publicKey": {"rawBytes": encode(&der), "keyDetails": "PKIX_ECDSA_P256_SHA_256", "validFor": valid},
            "logId": {"keyId": encode(&log.public.fingerprint())},
        }]);
        let authority = json!({
            "uri": "https://ca.example",
            "subject": {"organization": "test", "commonName": "test"},
            "certChain": {"certificates": [{"rawBytes": encode(params.self_signed(&key).unwrap().der())}]},
            "validFor": valid,
        });
        let root = json!({
            "mediaType": "application/vnd.dev.sigstore.trustedroot+json;version=0.1",
            "certificateAuthorities": [authority], "tlogs": logs, "ctlogs": logs,
        });
        Self { authority: Issuer::new(params, key), root, log }
    }

    /// A certificate in PEM with its signed certificate timestamp (RFC 6962), and its key.
    fn certificate(&self) -> (String, PrivateKey) {
        let (mut params, key) =
            (CertificateParams::default(), KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
        (params.not_before, params.not_after) = (date_time_ymd(2024, 1, 1), date_time_ymd(2024, 1, 2));
        params.subject_alt_names = vec![SanType::Rfc822Name(SUBJECT.try_into().unwrap())];
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning];
        params.custom_extensions =
            vec![CustomExtension::from_oid_content(&[1, 3, 6, 1, 4, 1, 57264, 1, 1], ISSUER.into())];
        let draft = params.signed_by(&key, &self.authority).unwrap();
        // The certificate and its signed part each start with a tag and three bytes of length.
        let signed_part = &draft.der()[4..][..4 + usize::from(u16::from_be_bytes([draft.der()[6], draft.der()[7]]))];
        let time = (SIGNED_AT * 1000).to_be_bytes();
        let authority = digest(&SHA256, &self.authority.key().subject_public_key_info());
        let entry = [&[0, 0][..], &time, &[0, 1], authority.as_ref(), &[0], &prefixed(signed_part), &[0, 0]].concat();
        let signature = prefixed(&self.log.sign(&entry).unwrap());
        let timestamp = [&[0][..], &self.log.public.fingerprint(), &time, &[0, 0, 4, 3], &signature].concat();
        let list = prefixed(&prefixed(&timestamp));
        let octets = [&[4, u8::try_from(list.len()).unwrap()][..], &list].concat();
        params.custom_extensions.push(CustomExtension::from_oid_content(&[1, 3, 6, 1, 4, 1, 11129, 2, 4, 2], octets));
        (params.signed_by(&key, &self.authority).unwrap().pem(), PrivateKey::from_pkcs8(&key.serialize_der()).unwrap())
    }

    /// A log entry, and the log's signature over it.
    fn log(&self, kind: &str, spec: &Value, time: u64) -> (Value, String) {
        let body = encode(json!({"apiVersion": "0.0.1", "kind": kind, "spec": spec}).to_string().as_bytes());
        let id = hex_hash(&pem_block(&self.log.public.to_pem()).unwrap().1);
        let entry = json!({"body": body, "integratedTime": time, "logID": id, "logIndex": 7});
        let promise = encode(&self.log.sign(entry.to_string().as_bytes()).unwrap());
        (entry, promise)
    }

    fn sign(&self, format: Format, time: u64) -> Signature {
        let ((certificate, key), image) = (self.certificate(), digest_of(b"manifest"));
        let hash = |bytes: &[u8]| json!({"algorithm": "sha256", "value": hex_hash(bytes)});
        let verifier = encode(certificate.as_bytes());
        if format == Format::SimpleSigning {
            let Signature { blob, mut annotations, .. } = Signature::create(format, &key, "app", &image).unwrap();
            let value = &annotations["dev.cosignproject.cosign/signature"];
            let signature = json!({"content": value, "publicKey": {"content": verifier}});
            let spec = json!({"data": {"hash": hash(&blob)}, "signature": signature});
            let (entry, promise) = self.log("hashedrekord", &spec, time);
            annotations["dev.sigstore.cosign/certificate"] = certificate.into();
            annotations["dev.sigstore.cosign/bundle"] =
                json!({"SignedEntryTimestamp": promise, "Payload": entry}).to_string().into();
            return Signature::parse(format, &image, blob, &annotations).unwrap();
        }
        // As cosign writes it: without a predicate, and without a name for the subject.
        let subject = json!([{"digest": {"sha256": hex_hash(b"manifest")}, "annotations": {}}]);
        let statement = json!({
            "_type": "https://in-toto.io/Statement/v1", "subject": subject, "predicateType": SIGNATURE_PREDICATE,
        });
        let envelope = crate::signature::envelope(&key, statement.to_string().as_bytes()).unwrap();
        let spec = json!({
            "envelopeHash": hash(envelope.to_string().as_bytes()),
            "payloadHash": hash(&decode(envelope["payload"].as_str().unwrap_or_default(), "").unwrap()),
            "signatures": [{"signature": envelope["signatures"][0]["sig"], "verifier": verifier}],
        });
        let (entry, promise) = self.log("dsse", &spec, time);
        let material = json!({
            "x509CertificateChain": {"certificates": [{"rawBytes": encode(&pem_block(&certificate).unwrap().1)}]},
            "tlogEntries": [{
                "logIndex": "7",
                "logId": {"keyId": encode(&self.log.public.fingerprint())},
                "kindVersion": {"kind": "dsse", "version": "0.0.1"},
                "integratedTime": time.to_string(),
                "inclusionPromise": {"signedEntryTimestamp": promise},
                "canonicalizedBody": entry["body"],
            }],
        });
        let media_type = "application/vnd.dev.sigstore.bundle+json;version=0.1";
        let bundle = json!({"mediaType": media_type, "verificationMaterial": material, "dsseEnvelope": envelope});
        Signature::parse(format, &image, bundle.to_string().into_bytes(), &Value::Null).unwrap()
    }
}

#[test]
fn a_keyless_signature_needs_the_identity_the_root_and_a_timely_log_entry() {
    let (instance, other) = (Instance::new(), Instance::new());
    for format in [Format::SimpleSigning, Format::Bundle] {
        for (signature, subject, expected) in [
            (instance.sign(format, SIGNED_AT), SUBJECT, "ok: signed by dev@example.com (issuer https://idp.example)"),
            (instance.sign(format, SIGNED_AT), "other@example.com", "which is not a trusted identity"),
            (instance.sign(format, SIGNED_AT + DAY), SUBJECT, "does not verify"),
            (other.sign(format, SIGNED_AT), SUBJECT, "lacks its signature's transparency log"),
        ] {
            let identities = json!([{"issuer": ISSUER, "subject": subject}]);
            let authority = json!({"keyless": {"trustedRoot": instance.root.to_string(), "identities": identities}});
            let evidence = Evidence { signatures: vec![signature], ..Evidence::default() };
            let result = judge(&Policy::parse(&testing::policy("p", "**", &[authority])), None, &evidence);
            let outcome = result.map_or_else(|reason| reason, |passed| format!("ok: {}", passed.by));
            assert!(outcome.contains(expected), "{format:?}: {outcome}");
        }
    }
}

#[test]
fn a_root_that_lacks_a_newer_log_or_authority_refuses_and_says_what_to_do() {
    let (instance, former) = (Instance::new(), Instance::new());
    for format in [Format::SimpleSigning, Format::Bundle] {
        for (outdated, expected) in [
            ("tlogs", "the policy's trusted root lacks its signature's transparency log"),
            ("ctlogs", "its keyless signature does not verify: invalid signed certificate timestamp"),
            ("certificateAuthorities", "its keyless signature does not verify: certificate chain"),
        ] {
            let mut root = instance.root.clone();
            root[outdated] = former.root[outdated].clone();
            let root = super::Root::parse(&root.to_string()).unwrap();
            let reason = root.signer(&instance.sign(format, SIGNED_AT)).unwrap_err();
            assert!(reason.starts_with(expected) && reason.ends_with("`cox trust refresh`"), "{reason}");
        }
    }
}
