//! The Host header and query of a request to `cox dashboard`.

use dashboard::untrusted::{is_allowed_host, object_path};

use super::Target;
use crate::corpus::texts;

pub const TARGETS: &[Target] = &[Target { name: "dashboard", words: WORDS, inputs: 2000, corpus, run }];

const WORDS: &[&str] = &["/", "%2F", "%25", "..", "&name=", "proxy", "watch", "@", ":", "127.0.0.1"];

fn corpus() -> Vec<Vec<u8>> {
    texts(&[
        "localhost:8642",
        "[::1]:80",
        "api=v1&resource=pods&namespace=a&name=b",
        "api=apps%2Fv1&resource=deployments&namespace=a&name=b%3Fc+%2e",
    ])
}

fn run(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    if is_allowed_host(&text) {
        let name = text.trim_end_matches(|letter: char| letter.is_ascii_digit());
        assert!(["localhost", "localhost:", "127.0.0.", "127.0.0.1:", "[::1]", "[::1]:"].contains(&name));
    }
    if let Some(path) = object_path(&text) {
        let decoded = path.replace("%2F", "/");
        let after_version: Vec<&str> =
            decoded.split('/').skip(if path.starts_with("/apis/") { 4 } else { 3 }).collect();
        assert!(matches!(after_version[..], [_, _] | ["namespaces", _, _, _]), "{path} is not an object's path");
        assert!(!path.contains(['?', '#']) && !after_version.contains(&".."));
    }
}
