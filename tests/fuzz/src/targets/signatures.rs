//! What a registry stores as signatures, image policies, and key files.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use json::{Value, json};
use signatures::glob::Name;
use signatures::key::{PrivateKey, PublicKey};
use signatures::policy::Policy;
use signatures::signature::{Format, SIGNATURE_PREDICATE, Signature};
use signatures::verdict::{Evidence, judge};

use super::{JSON, Target, seen, text};
use crate::corpus::texts;

pub const TARGETS: &[Target] = &[
    Target { name: "signature", words: JSON, inputs: 500, corpus: layers, run: read_layer },
    Target { name: "image-policy", words: JSON, inputs: 300, corpus: policies, run: read_policy },
    Target { name: "signing-key", words: WORDS, inputs: 500, corpus: keys, run: read_key },
];

const WORDS: &[&str] = &["-----", "BEGIN ", "END ", "PUBLIC KEY", "ENCRYPTED SIGSTORE PRIVATE KEY", "\n", "=", "é"];
const DIGEST: &str = "sha256:c00ddefd538f9bbbd0967beb35330b2976650a38e65c1ada651ddb4be6f3dbfd";
/// Its private key was discarded.
const KEY: &str = "-----BEGIN PUBLIC KEY-----\nMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEqyb9z+5F4nGDwzh5ZbHcPOl1OhSN\n\
                   mHUq09oxHGTx+kSUM4o2ZRqRHGeeSvYIg+b7EX8PB2g/nYtt8KZCZ6a8cQ==\n-----END PUBLIC KEY-----\n";

static CERTIFICATE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    rcgen::generate_simple_self_signed(["ca.example".to_owned()]).map(|it| it.cert.der().to_vec()).unwrap_or_default()
});
static POLICY: LazyLock<Policy> = LazyLock::new(|| Policy::parse(&policy()));

fn policy() -> Value {
    let authority = json!({
        "uri": "https://ca.example",
        "subject": {"organization": "test", "commonName": "test"},
        "certChain": {"certificates": [{"rawBytes": STANDARD.encode(&*CERTIFICATE)}]},
        "validFor": {"start": "2020-01-01T00:00:00Z"},
    });
    let root = json!({
        "mediaType": "application/vnd.dev.sigstore.trustedroot+json;version=0.1",
        "certificateAuthorities": [authority],
    });
    let authorities = json!([
        {"key": {"data": KEY}},
        {"keyless": {"trustedRoot": root.to_string(), "identities": [{"issuer": "a", "subjectRegExp": "^b.*$"}]}},
        {"apps": {"namespaces": ["shop"]}},
        {"static": {"action": "fail", "message": "no"}},
    ]);
    json!({"metadata": {"name": "p"}, "spec": {"images": [{"glob": "r.example/**/a*:v*"}], "authorities": authorities}})
}

fn policies() -> Vec<Vec<u8>> {
    vec![policy().to_string().into_bytes()]
}

fn read_policy(input: &[u8]) {
    let policy = Policy::parse(&json::from_slice(input).unwrap_or_default());
    seen(policy.covers(&Name::new(&format!("r.example/team/app:v1@{DIGEST}"))));
    seen(judge(&policy, Some("shop"), &Evidence::default()));
}

/// `statement` and `log` are put into the layer in their encodings, so that mutations reach their parsers too.
fn layers() -> Vec<Vec<u8>> {
    let (certificate, hash) = (STANDARD.encode(&*CERTIFICATE), STANDARD.encode([0; 32]));
    let pem = format!("-----BEGIN CERTIFICATE-----\n{certificate}\n-----END CERTIFICATE-----");
    let simple = json!({
        "blob": {"critical": {"image": {"docker-manifest-digest": DIGEST}, "type": "cosign container image signature"}},
        "annotations": {
            "dev.cosignproject.cosign/signature": "MAYCAQECAQE=",
            "dev.sigstore.cosign/certificate": pem,
        },
        "log": {
            "SignedEntryTimestamp": "MAYCAQECAQE=",
            "Payload": {"body": "e30=", "integratedTime": 1, "logIndex": 1, "logID": "0".repeat(64)},
        },
    });
    let entry = json!({
        "logIndex": "1", "logId": {"keyId": hash}, "kindVersion": {"kind": "dsse", "version": "0.0.1"},
        "integratedTime": "1", "inclusionPromise": {"signedEntryTimestamp": "MAYCAQECAQE="},
        "canonicalizedBody": "e30=",
        "inclusionProof": {
            "logIndex": "0", "rootHash": hash, "treeSize": "1", "hashes": [hash],
            "checkpoint": {"envelope": format!("log\n1\n{hash}\n\n— log {hash}\n")},
        },
    });
    let bundle = json!({
        "blob": {
            "mediaType": "application/vnd.dev.sigstore.bundle.v0.3+json",
            "verificationMaterial": {"certificate": {"rawBytes": certificate}, "tlogEntries": [entry]},
            "dsseEnvelope": {"payloadType": "application/vnd.in-toto+json", "signatures": [{"sig": "MAYCAQECAQE="}]},
        },
        "statement": {
            "_type": "https://in-toto.io/Statement/v1",
            "subject": [{"digest": {"sha256": DIGEST.trim_start_matches("sha256:")}}],
            "predicateType": SIGNATURE_PREDICATE,
        },
    });
    [simple, bundle].map(|layer| layer.to_string().into_bytes()).into()
}

/// No input is signed by anybody whom the policy trusts.
fn read_layer(input: &[u8]) {
    let mut layer: Value = json::from_slice(input).unwrap_or_default();
    let (statement, log) = (STANDARD.encode(layer["statement"].to_string()), layer["log"].to_string());
    for (path, key, value) in
        [("/blob/dsseEnvelope", "payload", statement), ("/annotations", "dev.sigstore.cosign/bundle", log)]
    {
        if let Some(Value::Object(fields)) = layer.pointer_mut(path) {
            fields.insert(key.to_owned(), value.into());
        }
    }
    let mut evidence = Evidence::default();
    for format in [Format::SimpleSigning, Format::Bundle] {
        for blob in [input.to_vec(), layer["blob"].to_string().into_bytes()] {
            match Signature::parse(format, DIGEST, blob, &layer["annotations"]) {
                Ok(signature) => evidence.signatures.push(signature),
                Err(rejected) => evidence.rejected.push(rejected),
            }
        }
    }
    assert_eq!(POLICY.authorities.as_ref().err(), None);
    assert!(judge(&POLICY, None, &evidence).is_err_and(|reason| !reason.contains(char::is_control)));
}

fn keys() -> Vec<Vec<u8>> {
    let sealed = json!({
        "kdf": {"name": "scrypt", "params": {"N": 65536, "r": 8, "p": 1}, "salt": "AAAA"},
        "cipher": {"name": "nacl/secretbox", "nonce": STANDARD.encode([0; 24])},
        "ciphertext": "AAAA",
    });
    let (label, body) = ("ENCRYPTED SIGSTORE PRIVATE KEY", STANDARD.encode(sealed.to_string()));
    texts(&[KEY, &format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n")])
}

fn read_key(input: &[u8]) {
    seen(PublicKey::from_pem(&text(input)).map(|key| key.verifies(b"message", input)));
    seen(PrivateKey::from_pem(&text(input), &|| Err("no password".to_owned())));
}
