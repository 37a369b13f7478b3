//! What device plugins send and write: HTTP/2 header blocks, and CDI specifications.

use kubelet_devices::authority::rewrite;

use super::{JSON, Target};

pub const TARGETS: &[Target] = &[
    Target { name: "grpc-authority", words: &[], inputs: 8000, corpus: blocks, run: block },
    Target { name: "cdi-spec", words: JSON, inputs: 1000, corpus: specs, run: spec },
];

fn blocks() -> Vec<Vec<u8>> {
    vec![b"\x3f\xe1\x1f\x83\x86\x44\x02/a\x41\x07/a.sock\x40\x02te\x08trailers\xbe".to_vec()]
}

fn block(input: &[u8]) {
    if let Some(rewritten) = rewrite(input) {
        assert!(rewritten.len() <= input.len());
        assert_eq!(rewrite(&rewritten), Some(rewritten));
    }
}

fn specs() -> Vec<Vec<u8>> {
    let spec = r#"{"cdiVersion": "0.7.0", "kind": "a.test/gpu", "devices": [{"name": "0", "containerEdits": {
        "env": ["A=b"], "deviceNodes": [{"path": "/dev/a", "type": "c", "major": 1, "minor": 2}],
        "mounts": [{"hostPath": "/a", "containerPath": "/b", "options": ["ro"]}],
        "hooks": [{"hookName": "prestart", "path": "/c", "timeout": 1}], "additionalGids": [44]}}]}"#;
    vec![spec.as_bytes().to_vec()]
}

fn spec(input: &[u8]) {
    drop(kubelet_runtime::cdi::check_spec(&String::from_utf8_lossy(input)));
}
