//! What clients, OIDC issuers and the authentication and authorization webhooks send.

use apiserver_login::untrusted;

use super::{JSON, Target};
use crate::corpus::texts;

pub const TARGETS: &[Target] = &[
    Target { name: "oidc-claims", words: JSON, inputs: 1000, corpus: claims, run: untrusted::token_claims },
    Target { name: "oidc-key-set", words: JSON, inputs: 1000, corpus: key_sets, run: untrusted::key_set },
    Target { name: "auth-webhook", words: JSON, inputs: 1000, corpus: reviews, run: untrusted::webhook_response },
];

fn claims() -> Vec<Vec<u8>> {
    texts(&[
        r#"{"aud":["a"],"exp":1,"nbf":"0","sub":"s","email":"e","email_verified":true,"groups":["g"],"a.b":["c"]}"#,
        r#"{"aud":"a","exp":1.5,"sub":"s","email":"e","jti":"j","_claim_names":{"groups":"s"},"a.b":{"a.b":1}}"#,
    ])
}

fn key_sets() -> Vec<Vec<u8>> {
    let rsa = format!(r#"{{"keys":[{{"kty":"RSA","kid":"a","use":"sig","n":"{}w","e":"AQAB"}}]}}"#, "z".repeat(341));
    texts(&[&rsa, r#"{"keys":[{"kty":"EC","crv":"P-256","x":"AQAB","y":"AQ=="}]}"#])
}

fn reviews() -> Vec<Vec<u8>> {
    texts(&[
        r#"{"status":{"authenticated":true,"audiences":["a"],"user":{"username":"u","extra":{"a":[]}}}}"#,
        r#"{"status":{"allowed":false,"denied":true,"reason":"r","error":"e"}}"#,
    ])
}
