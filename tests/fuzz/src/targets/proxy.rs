//! What the Ingress reads with code of its own: backends' responses, requests, and PROXY protocol headers.

use super::{Target, text};
use crate::corpus::texts;

pub const TARGETS: &[Target] = &[
    Target {
        name: "ingress-response",
        words: RESPONSE,
        inputs: 4000,
        corpus: responses,
        run: ingress::proxy::untrusted_response,
    },
    Target { name: "ingress-path", words: PATH, inputs: 4000, corpus: paths, run: path },
    Target {
        name: "ingress-requests",
        words: RESPONSE,
        inputs: 2000,
        corpus: requests,
        run: server::lenient::untrusted_requests,
    },
    Target {
        name: "ingress-proxy-header",
        words: RESPONSE,
        inputs: 4000,
        corpus: proxy_headers,
        run: ingress::proxy::untrusted_proxy_header,
    },
    Target {
        name: "ingress-client-certificate",
        words: &[],
        inputs: 1000,
        corpus: certificates,
        run: ingress::proxy::untrusted_certificate,
    },
];

const RESPONSE: &[&str] =
    &["\r\n", "\n", ":", " ", ";", "0", "ffffffffffffffff", "Content-Length: ", "Transfer-Encoding: chunked\r\n"];
const PATH: &[&str] = &["/", ".", "..", "%", "%2f", "%2e", "%25", "%00", "%ff", ";", "\\"];

fn responses() -> Vec<Vec<u8>> {
    texts(&[
        "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close, a\r\nA:\r\n\r\nok",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2;a=b\r\nok\r\n0\r\nSum: 1\r\n\r\n",
        "HTTP/1.0 200 OK\r\n\r\nok",
    ])
}

fn requests() -> Vec<Vec<u8>> {
    vec![
        b"PUT /<?\"# HTTP/1.1\r\nContent-Length: 1\r\n\r\n<GET /\xE9 HTTP/1.1\r\nUpgrade: a\r\n\r\n".to_vec(),
        b"PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n1;a\r\n<\r\n0\r\nA: b\r\n\r\n".to_vec(),
        b"\0\0\x04\x01\x08\0\0\0\x01\x01\x44\x02\0\0\0\x07\x09\x04\0\0\0\x01/<\xBE\x04\x82\x63\xFF".to_vec(),
    ]
}

fn proxy_headers() -> Vec<Vec<u8>> {
    vec![
        b"PROXY TCP4 192.0.2.1 192.0.2.2 5000 443\r\n".to_vec(),
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x10aaaabbbbccdd\x20\0\x01\x01".to_vec(),
    ]
}

fn certificates() -> Vec<Vec<u8>> {
    let made = rcgen::generate_simple_self_signed(["client.test".to_owned()]);
    made.into_iter().map(|made| made.cert.der().to_vec()).collect()
}

fn paths() -> Vec<Vec<u8>> {
    texts(&["/a/b", "/a/../b//c/./", "/a%2F%2e%2e/%C3%A4"])
}

fn path(input: &[u8]) {
    if let Some(path) = ingress::table::normalize(&text(input)) {
        assert!(path.starts_with('/') && !path.contains("//"));
        assert!(path.split('/').all(|segment| !matches!(segment, "." | "..")));
    }
}
