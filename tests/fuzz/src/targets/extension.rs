//! The discovery and OpenAPI documents that extension API servers send.

use super::Target;
use crate::corpus::texts;

pub const TARGETS: &[Target] = &[Target {
    name: "extension-document",
    words: WORDS,
    inputs: 3000,
    corpus,
    run: apiserver::untrusted::extension_document,
}];

const WORDS: &[&str] =
    &["null", "{}", "[]", "1", "/", "~", "\"$ref\":", "\"#/parameters/p\"", "\"#/definitions/A\"", "\"name\":"];

fn corpus() -> Vec<Vec<u8>> {
    texts(&[
        r#"{"resources":[{"name":"a/b","kind":"B","verbs":["get"]},
            {"name":"a","namespaced":true,"shortNames":["x"]}]}"#,
        r#"{"paths":{"apis/g/v1":{"serverRelativeURL":"/openapi/v3/apis/g/v1?hash=1"}}}"#,
        r##"{"paths":{"/apis/g/v1/a":{"parameters":[{"$ref":"#/parameters/p"}]}},
            "parameters":{"p":{"schema":{"$ref":"#/definitions/A"}}},
            "definitions":{"A":{"items":{"$ref":"#/definitions/A"}}}}"##,
    ])
}
