//! Tokens by every method, with keys as openssl writes them.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::*;

/// Of no other use than here: PKCS#1, and its public key.
const RSA: &str = "\
    MIIEpAIBAAKCAQEAqDatNuk6YTKjTVpmXUgU3lpWndhkDJ7lTQC/O+g4v3Q3OlRBeH6Ui5V1oc/wn6FSzXeFnQW8s6+aE3a5jGdtgeBXdpHN\
    pXj42HftPRTyb3bIVWVMk8hf6tRI9f0+JAw4WhOnp/xw/xp/Uyei7SrUXgrdzLiL5GIbX1xEyxDb/IPKNtaBtnVal2vW28Em+pvlZ1Fe4GxW\
    Th9kmvh3kvJiLqK5FOCY7JF2+fw/M7BJe1MosVkhbYKbvSTVetQx0rCKwPyALnDvtXSudEGa1nQ81fDpNcvEV9O6g+qyxdsfdu/4Su/omjgm\
    pWvZPSYl0fiFlz/pKbrTHmdjjg25y5sLnQIDAQABAoIBAA/MSspMbzIvukyKf/Ck02jqnRXn+8V/qtNnjY5HygSZGpK81QVHBhZx7AFNcTDc\
    ytUHM6JCpq1Nga/wR47bK9q1wiEdom23Bc/2u24wKHC1fC0g/Wcnu3Jni46mwQ5Lo4M6M1XAjLA4wdqCb3fMvPM0HA6dCm5hlGaJWOClbbOy\
    WdKr6WSvN1hIvZmZOTM0vdeGUsHc36F3qgNLxvuxp1KOd1igmqXHlYRtpeeW85f0aspL0PjmBxzriXfgCU06ZH2/UCcaeZxMMHYyt7J6KtaT\
    9wXrvlydut/RtFvXRa2N0vsEgrfYBVxF66Pfv4Cd6xMJ0KDSjnU9cRC0xHwhL/UCgYEA4JiOoaFmxWBNVB2pvQQQkJ6ZrzvX7NBs6MXhDEK8\
    MuMdqTjQ9l82jlP7EqqrIi8y4JbEU7WtUSk607jmjBazDtF5X7LCrzkXOcHl2j8xZ376+PbVcRUXERdga2CUDa11NmSZ4Kf8hkx4CIjzQzui\
    TgFbAzHcEwYVBDx0dyo+W0cCgYEAv7vny21/i8tu9HEHSNZ6ppW39yx6EE2atu/CxHen+vaY581sNTC4OrWYQ7vaDm3bX715AkLK7zOvLelL\
    jiP7v7md6pqZYm868b+TyAcbrpYbGM2XcRE9CVq28QcLh4qyLXa5R/Ee61NzVy4W4L3053sSX1lwD9Xx3aDME/fYi/sCgYEApzUMowp9b551\
    k5UN5FmdV32sHwinhXfaTSXcmPsqD5yEXZKeB331KNsfBdOn2qhW8VttSIDuSokucaerhEn1/qc2/Gcih78yKl7Pl78KMeoYQLfLSggQhznn\
    H6nkL5aet+MHqHiICRfvGTOUH87K09Ywgt1g4Yzaoq+7aWg6yksCgYBC1QDLC/P1ioe2dN+RKBHAl1d0tPAnVqWjNpexW/QVqndJ9XTOZZkR\
    /dKBaa1sciaRjL3tZ9LM5jsdycAoX6qU/eJpsFHe2d61/Y1JoBCqHnB7iM5M/zFDXXd/NHF0YYgSCNw0k3uvk3sU3F/lHtGLDn8s9UP2gSC5\
    nB8GptG4mQKBgQCCnL6SVnrYPxpY4wAwUX7NRW37pG8v2L/4hifPP2furZiTfLZZzN+MHFGyhnzEPZfjPQlJqHk6Cyucqt5yEfz58zuVhzvU\
    D0SFZk9CITds64JB0W8nrdAvAMcgNCYcxx5Decj/tZxSG2eh9xxGOSJPzlWwnzYO9IJ1FMWOgDq/GA==";
const RSA_PUBLIC: &str = "\
    MIIBIjANBgkqhkiG9w0BAQEFAAOCAQ8AMIIBCgKCAQEAqDatNuk6YTKjTVpmXUgU3lpWndhkDJ7lTQC/O+g4v3Q3OlRBeH6Ui5V1oc/wn6FS\
    zXeFnQW8s6+aE3a5jGdtgeBXdpHNpXj42HftPRTyb3bIVWVMk8hf6tRI9f0+JAw4WhOnp/xw/xp/Uyei7SrUXgrdzLiL5GIbX1xEyxDb/IPK\
    NtaBtnVal2vW28Em+pvlZ1Fe4GxWTh9kmvh3kvJiLqK5FOCY7JF2+fw/M7BJe1MosVkhbYKbvSTVetQx0rCKwPyALnDvtXSudEGa1nQ81fDp\
    NcvEV9O6g+qyxdsfdu/4Su/omjgmpWvZPSYl0fiFlz/pKbrTHmdjjg25y5sLnQIDAQAB";
/// `openssl ecparam -name prime256v1 -genkey`.
const EC: &str = "\
    MHcCAQEEICJStyZqjA50Y0LleIdkJlY6QEj7qZiSjivRc9izoL8ToAoGCCqGSM49AwEHoUQDQgAEHE/64PRBP4etmdJc5TARVAUougQoZeIe\
    Yz3DtuSk4C/9gHWN1FBDwNUfZbPsGgtA3gJ3qJy8MijTey4P+pfvsw==";
const EC_PUBLIC: &str = "\
    MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEHE/64PRBP4etmdJc5TARVAUougQoZeIeYz3DtuSk4C/9gHWN1FBDwNUfZbPsGgtA3gJ3qJy8\
    MijTey4P+pfvsw==";

struct Keys {
    dir: tempfile::TempDir,
}

impl Keys {
    fn new() -> Self {
        let keys = Keys { dir: tempfile::tempdir().unwrap() };
        let pem = |kind: &str, text: &str| format!("-----BEGIN {kind}-----\n{text}\n-----END {kind}-----\n");
        let generated = |algorithm| rcgen::KeyPair::generate_for(algorithm).unwrap();
        let (p384, ed) = (generated(&rcgen::PKCS_ECDSA_P384_SHA384), generated(&rcgen::PKCS_ED25519));
        let certificate = rcgen::CertificateParams::new(Vec::<String>::new()).unwrap().self_signed(&p384).unwrap();
        for (name, text) in [
            ("rsa", pem("RSA PRIVATE KEY", RSA)),
            ("rsa.pub", pem("PUBLIC KEY", RSA_PUBLIC)),
            ("ec", pem("EC PRIVATE KEY", EC)),
            ("ec.pub", pem("PUBLIC KEY", EC_PUBLIC)),
            ("p384", p384.serialize_pem()),
            ("p384.pub", certificate.pem()),
            ("ed", ed.serialize_pem()),
            ("ed.pub", ed.public_key_pem()),
            ("secret", "anything".to_owned()),
        ] {
            std::fs::write(keys.file(name), text).unwrap();
        }
        keys
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn signer(&self, method: &str, private: Option<&str>, public: Option<&str>) -> Result<Signer, ConfigError> {
        let option = |name: &str, file: Option<&str>| {
            file.map(|file| format!(",{name}={}", self.file(file).display())).unwrap_or_default()
        };
        Signer::new(&format!("sign-method={method},ttl=1m{}{}", option("priv-key", private), option("pub-key", public)))
    }
}

#[test]
fn every_method_signs_and_checks() {
    let keys = Keys::new();
    let table = [
        ("RS256", "rsa"),
        ("RS384", "rsa"),
        ("RS512", "rsa"),
        ("PS256", "rsa"),
        ("PS384", "rsa"),
        ("PS512", "rsa"),
        ("ES256", "ec"),
        ("ES384", "p384"),
        ("EdDSA", "ed"),
    ];
    for (method, key) in table {
        let signer = keys.signer(method, Some(key), Some(&format!("{key}.pub"))).unwrap();
        let checker = keys.signer(method, None, Some(&format!("{key}.pub"))).unwrap();
        let token = signer.sign("ann", 7, 1000).unwrap();
        for reader in [&signer, &checker] {
            assert_eq!(reader.read(&token, 1059), Some(("ann".to_owned(), 7)), "{method}");
            assert_eq!(reader.read(&token, 1060), None, "{method}: it has ended");
        }
        assert!(checker.sign("ann", 7, 1000).unwrap_err().message().contains("verify-only"), "{method}");
        let (message, signature) = token.rsplit_once('.').unwrap();
        let forged = URL_SAFE_NO_PAD.encode(r#"{"username":"root","revision":7,"exp":2000}"#);
        let header = message.split_once('.').unwrap().0;
        assert_eq!(signer.read(&format!("{header}.{forged}.{signature}"), 1000), None, "{method}");
        assert_eq!(signer.read(message, 1000), None, "{method}");
    }
}

#[test]
fn a_token_of_another_method_is_nobodys() {
    let keys = Keys::new();
    let shared = keys.signer("HS256", Some("secret"), None).unwrap();
    let token = shared.sign("ann", 7, 1000).unwrap();
    assert_eq!(shared.read(&token, 1000), Some(("ann".to_owned(), 7)));
    assert_eq!(keys.signer("HS512", Some("secret"), None).unwrap().read(&token, 1000), None);
    // The public key is known to all: a token signed with it as a secret must not pass.
    let public = keys.signer("HS256", Some("rsa.pub"), None).unwrap().sign("root", 7, 1000).unwrap();
    assert_eq!(keys.signer("RS256", None, Some("rsa.pub")).unwrap().read(&public, 1000), None);
    let none = format!("{}.{}.", URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#), token.split('.').nth(1).unwrap());
    assert_eq!(shared.read(&none, 1000), None);
}

#[test]
fn what_cannot_be_used_is_said_at_once() {
    let keys = Keys::new();
    let error = |signer: Result<Signer, ConfigError>| signer.err().unwrap().to_string();
    let table = [
        (error(keys.signer("ES512", Some("ec"), None)), "sign-method \"ES512\""),
        (error(keys.signer("RS256", None, None)), "needs a key"),
        (error(keys.signer("HS256", None, Some("rsa.pub"))), "needs a key"),
        (error(keys.signer("RS256", Some("ec"), None)), "another kind"),
        (error(keys.signer("ES384", Some("ec"), None)), "no key for this sign-method"),
        (error(keys.signer("ES256", Some("ec"), Some("p384.pub"))), "does not match priv-key"),
        (error(keys.signer("ES256", Some("missing"), None)), "missing"),
        (error(Signer::new("sign-method=RS256,ttl=soon")), "ttl"),
        (error(Signer::new("sign-method=RS256,sign-method=RS256")), "given twice"),
        (error(Signer::new("colour=red")), "colour"),
    ];
    for (said, expected) in table {
        assert!(said.contains(expected), "{said}: {expected}");
    }
}

#[test]
fn times_are_gos() {
    let table = [("5m", Some(300)), ("1h30m", Some(5400)), ("1.5h", Some(5400)), ("90s", Some(90)), ("", None)];
    for (text, seconds) in table.into_iter().chain([("5", None), ("m", None), ("10ms", None), ("-5m", None)]) {
        assert_eq!(duration(text).map(|time| time.as_secs()), seconds, "{text}");
    }
}
