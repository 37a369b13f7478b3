//! What a load test reads from its target, and what a scan reads from trivy.

use super::{Target, seen, text};

pub const TARGETS: &[Target] = &[
    Target { name: "load-response", words: &[], inputs: 4000, corpus: responses, run: response },
    Target {
        name: "load-threshold",
        words: &[],
        inputs: 2000,
        corpus: || vec![b"http_req_duration:p(99.9)<=200".to_vec()],
        run: |input| seen(monitor_load::Threshold::parse(&text(input))),
    },
    Target { name: "scan-output", words: &[], inputs: 2000, corpus: outputs, run: |it| seen(scan::output::parse(it)) },
];

fn responses() -> Vec<Vec<u8>> {
    vec![
        b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok".to_vec(),
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2;a=b\r\nok\r\n0\r\nA: b\r\n\r\n".to_vec(),
    ]
}

fn response(input: &[u8]) {
    let (mut parser, mut pending) = (monitor_load::response::Parser::new(&http::Method::GET), Vec::new());
    for piece in input.chunks(input.len() / 8 + 1) {
        pending.extend_from_slice(piece);
        let Ok(used) = parser.feed(&pending) else {
            return;
        };
        pending.drain(..used);
    }
}

fn outputs() -> Vec<Vec<u8>> {
    vec![b"cox-scan begin\ncox-scan target\n[\"CVE-1\",\"HIGH\",\"musl\",\"1\",\"2\"]\ncox-scan end\n".to_vec()]
}
