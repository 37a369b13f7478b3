//! What the webhook client reads, and the responses of conversion webhooks.

use base64::Engine as _;

use super::{JSON, Target};
use crate::corpus::texts;

pub const TARGETS: &[Target] = &[
    Target {
        name: "conversion-review",
        words: JSON,
        inputs: 1000,
        corpus: reviews,
        run: apiserver::untrusted::conversion_review,
    },
    Target {
        name: "webhook-kubeconfig",
        words: JSON,
        inputs: 500,
        corpus: kubeconfigs,
        run: apiserver_webhook::untrusted::kubeconfig,
    },
    Target {
        name: "webhook-certificate",
        words: &[],
        inputs: 500,
        corpus: certificates,
        run: apiserver_webhook::untrusted::certificate,
    },
];

fn reviews() -> Vec<Vec<u8>> {
    texts(&[r#"{"apiVersion":"apiextensions.k8s.io/v1","kind":"ConversionReview","response":{"uid":"1",
        "result":{"status":"Success"},"convertedObjects":[{"apiVersion":"example.com/v2","kind":"Foo",
        "metadata":{"name":"a","uid":"u","labels":{"a":"b"},"annotations":{"c":"d"}},"spec":{}}]}}"#])
}

fn kubeconfigs() -> Vec<Vec<u8>> {
    texts(&[r#"{"current-context":"c","contexts":[{"name":"c","context":{"cluster":"s","user":"u"}}],
        "clusters":[{"name":"s","cluster":{"server":"https://[::1]:8443/a?b","certificate-authority-data":"eA=="}}],
        "users":[{"name":"u","user":{"token":"t","client-certificate-data":"eA==","client-key-data":"eA=="}}]}"#])
}

fn certificates() -> Vec<Vec<u8>> {
    // Splitting PEM at its dashes leaves labels and other text, which are not base64, and the certificates.
    let parts = include_str!("../../../../apiserver/webhook/testdata/certificates.txt").split("-----");
    let decoded =
        parts.filter_map(|part| base64::engine::general_purpose::STANDARD.decode(part.replace('\n', "")).ok());
    decoded.filter(|der| !der.is_empty()).collect()
}
