//! The audit policy, and the request bodies that audit events hold.

use apiserver_audit::body::{self, Body};
use apiserver_audit::{Policy, policy};
use apiserver_auth::{Attributes, UserInfo};

use super::{JSON, Target, seen};

pub const TARGETS: &[Target] = &[
    Target { name: "audit-policy", words: WORDS, inputs: 200, corpus: policies, run: read_policy },
    Target { name: "audit-body", words: JSON, inputs: 1000, corpus: bodies, run: record_body },
];

const WORDS: &[&str] = &["*", "/", "/*", "null", "[]", "level: ", "namespaces: ", "resourceNames: ", "\n  - "];

fn policies() -> Vec<Vec<u8>> {
    vec![policy::DEFAULT.into()]
}

fn read_policy(input: &[u8]) {
    if let Ok(policy) = Policy::parse(input) {
        let user = UserInfo::anonymous();
        seen(policy.evaluate(&Attributes::path(&user, "get", "/")));
        seen(policy.evaluate(&Attributes::resource(&user, "get", "", "pods")));
    }
}

fn bodies() -> Vec<Vec<u8>> {
    vec![br#"{"metadata":{"managedFields":[]},"items":[{"metadata":{"a":"\n"}}],"rows":[{"object":{}}]}"#.to_vec()]
}

/// No body may break the log's one event for each line.
fn record_body(bytes: &[u8]) {
    for content_type in ["application/json", "application/yaml", "application/cbor", api::protobuf::CONTENT_TYPE] {
        if let Ok(value) = (Body { bytes, content_type, is_gzip: false }).decode() {
            assert!(!body::encode(value, true).contains(&b'\n'));
        }
    }
}
