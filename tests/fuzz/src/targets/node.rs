//! What a node reads: DNS and ARP packets, DNS configuration, lines of logs, frames of streams.

use super::{Target, seen, text};
use crate::corpus::texts;

pub const TARGETS: &[Target] = &[
    Target { name: "dns", words: &[], inputs: 8000, corpus: packets, run: dns },
    Target { name: "corefile", words: COREFILE, inputs: 2000, corpus: corefiles, run: corefile },
    Target { name: "arp", words: &[], inputs: 2000, corpus: announcements, run: arp },
    Target { name: "log-line", words: LOG, inputs: 8000, corpus: lines, run: line },
    Target { name: "spdy", words: &[], inputs: 4000, corpus: frames, run: spdy },
    Target { name: "channel", words: &[], inputs: 5000, corpus: channels, run: channel },
];

const LOG: &[&str] = &[" ", "\n", "stdout", "stderr", "F", "P", ":", "2026-01-02T03:04:05.000000006Z", "Z"];

/// A query: header, name, type, class; the second with an OPT record.
fn packets() -> Vec<Vec<u8>> {
    let query = |kind: u8, more: &[u8]| {
        let mut packet = vec![0x12, 0x34, 1, 0, 0, 1, 0, 0, 0, 0, 0, u8::from(!more.is_empty())];
        for label in ["kubernetes", "default", "svc", "cluster", "local"] {
            packet.push(label.len() as u8);
            packet.extend_from_slice(label.as_bytes());
        }
        packet.extend_from_slice(&[0, 0, kind, 0, 1]);
        packet.extend_from_slice(more);
        packet
    };
    let mut pointer = query(1, &[]);
    pointer.extend_from_slice(&[0xc0, 12, 0, 1, 0, 1]);
    vec![query(1, &[]), query(33, &[0, 0, 41, 16, 0, 0, 0, 0, 0, 0, 0]), query(12, &[]), pointer]
}

fn dns(input: &[u8]) {
    seen(kube_proxy::dns::untrusted(input));
}

const COREFILE: &[&str] =
    &["\n", " ", " {\n", "}\n", "\"", "\\", "#", ",", ".", ":53", "/9", "{1}", "{{", "}}", "*", "é", "fallthrough"];

fn corefiles() -> Vec<Vec<u8>> {
    texts(&[
        "a.test:53, 10.0.0.0/8 fd00::/9 {\ncache 5\nforward . 10.0.0.1 [::2]:54 {\nexcept b.a.test\n}\n}\n",
        "hosts a.server {\n10.0.0.1 a.test *.a.test\nttl 5\nfallthrough\n}\nkubernetes a.test\nlog a.test\n",
        "rewrite continue name suffix .a.test .test answer auto\nrewrite {\nname regex (.)\\.test {1}.cluster.local\n\
         answer name (.*)\\.local {1}\n}\n",
        "template IN A {\nmatch (?P<x>a)\nanswer \"{{ .Name }} 5 IN CNAME {{ .Group.x }}.{{ index .Match 0 }}\"\n}\n",
    ])
}

fn corefile(input: &[u8]) {
    kube_proxy::dns::untrusted_corefile(&text(input));
}

/// A node's announcement of 192.0.2.200.
fn announcements() -> Vec<Vec<u8>> {
    let (mac, address) = ([2, 0, 0, 0, 0, 1], [192, 0, 2, 200]);
    vec![[&[0xff; 6][..], &mac, &[8, 6, 0, 1, 8, 0, 6, 4, 0, 1], &mac, &address, b"\x02cxa\0\x01", &address].concat()]
}

fn arp(input: &[u8]) {
    seen(kube_proxy::untrusted_arp(input));
}

fn lines() -> Vec<Vec<u8>> {
    texts(&["2026-01-02T03:04:05.000000006Z stdout F a b\n", "2026-01-02T03:04:05Z stderr P x"])
}

fn line(input: &[u8]) {
    kubelet::untrusted::log_line(input);
}

/// A ping, data, and a new stream with an empty block.
fn frames() -> Vec<Vec<u8>> {
    vec![
        vec![0x80, 3, 0, 6, 0, 0, 0, 4, 0, 0, 0, 1],
        vec![0, 0, 0, 1, 1, 0, 0, 2, b'h', b'i'],
        vec![
            0x80, 3, 0, 1, 0, 0, 0, 22, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0x78, 0xbb, 0xe3, 0xc6, 0xa7, 0xc2, 2, 0, 0, 0,
            0xff, 0xff,
        ],
        vec![0x80, 3, 0, 3, 0, 0, 0, 8, 0, 0, 0, 1, 0, 0, 0, 5],
    ]
}

fn spdy(input: &[u8]) {
    kubelet::untrusted::spdy(input);
}

fn channels() -> Vec<Vec<u8>> {
    vec![b"\0input".to_vec(), b"\x04{\"Width\":80,\"Height\":24}".to_vec(), vec![255, 0], vec![1]]
}

fn channel(input: &[u8]) {
    kubelet::untrusted::channel(input);
}
