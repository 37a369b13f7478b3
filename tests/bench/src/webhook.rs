//! A mutating admission webhook that does as little as possible, because it shares the CPUs with the API server.

use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use reference::https::Server;

/// The label that the webhook adds to every object.
pub const LABEL: &str = "injected";

/// Starts the webhook, which responds at any path.
pub async fn start() -> Result<Server> {
    Server::start(|_, body| std::future::ready(review(&body))).await
}

fn review(body: &[u8]) -> Option<String> {
    const FIELD: &[u8] = br#""request":{"uid":""#;
    let rest = &body[memchr::memmem::find(body, FIELD)? + FIELD.len()..];
    let uid = std::str::from_utf8(&rest[..memchr::memchr(b'"', rest)?]).ok()?;
    let patch = STANDARD.encode(format!(r#"[{{"op":"add","path":"/metadata/labels/{LABEL}","value":"true"}}]"#));
    let response = format!(r#"{{"uid":"{uid}","allowed":true,"patchType":"JSONPatch","patch":"{patch}"}}"#);
    Some(format!(r#"{{"apiVersion":"admission.k8s.io/v1","kind":"AdmissionReview","response":{response}}}"#))
}
