//! What the Docker API parses for attach, logs and top: detach keys, log options, log lines and the output of `ps`.

use super::{Target, seen};

const WORDS: &[&str] = &["ctrl-", "DEL", ",", "kib", " stdout ", " P ", "PID", "-", "\n"];

pub const TARGETS: &[Target] =
    &[Target { name: "docker-streams", words: WORDS, inputs: 2000, corpus: samples, run: parse }];

fn samples() -> Vec<Vec<u8>> {
    let samples = [
        "ctrl-p,DEL,x",
        "1.5 MiB",
        "3",
        "2026-01-02T03:04:05.000000006Z stdout P a\n2026-01-02T03:04:05Z stderr F b\r\n",
        "UID PID CMD\nroot 1 sh -c true\nroot - -\n",
    ];
    samples.map(Vec::from).into()
}

fn parse(input: &[u8]) {
    seen(docker::untrusted_streams::parse(input));
}
