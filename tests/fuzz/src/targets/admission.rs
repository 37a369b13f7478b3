//! The response of an admission webhook, with its patch.

use super::{JSON, Target};
use crate::corpus::texts;

pub const TARGETS: &[Target] = &[Target {
    name: "admission-response",
    words: JSON,
    inputs: 2000,
    corpus,
    run: apiserver::untrusted::admission_response,
}];

fn corpus() -> Vec<Vec<u8>> {
    texts(&[
        r#"{"apiVersion":"admission.k8s.io/v1","kind":"AdmissionReview","response":{"uid":"u","allowed":true,
            "patchType":"JSONPatch","patch":"W3sib3AiOiJhZGQiLCJwYXRoIjoiL2EiLCJ2YWx1ZSI6MX1d",
            "warnings":["w"],"auditAnnotations":{"k":"v"}}}"#,
        r#"{"apiVersion":"admission.k8s.io/v1","kind":"AdmissionReview","response":{"uid":"u","allowed":false,
            "status":{"code":422,"reason":"Invalid","message":"no","details":{"causes":[{"field":"spec"}]}}}}"#,
    ])
}
