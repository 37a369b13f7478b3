//! The Docker API's version prefixes, filters, times, build options and credential headers.

use super::{Target, seen};

const WORDS: &[&str] = &["&", "=", "%", "/v1.", "null", "sha256:", "@", ".999999999", "-", "h", "T", "\"", "[", "{"];

pub const TARGETS: &[Target] =
    &[Target { name: "docker-requests", words: WORDS, inputs: 2000, corpus: targets, run: read }];

fn targets() -> Vec<Vec<u8>> {
    let targets = [
        r#"/v1.41/images/json?filters={"label":["a=b"],"name":["^w.*"],"dangling":{"true":true},"until":["1h"]}"#,
        r#"/events?since=1700000000.5&filters={"until":["2026-01-02T03:04:05Z"]}"#,
        r#"/images/a/tag?repo=localhost:5000/a&tag=1&auth={"username":"a","auth":"YTpi"}"#,
        r#"/build?t=a:1&buildargs={"A":null}&extrahosts=a:10.0.0.1&memory=1&auth={"https://r/v1/":{"auth":"YTpi"}}"#,
    ];
    targets.map(Vec::from).into()
}

fn read(input: &[u8]) {
    seen(docker::read_request(&String::from_utf8_lossy(input)));
}
