//! The rows of usage history, as a node sends and stores them.

use super::Target;

pub const TARGETS: &[Target] =
    &[Target { name: "usage-rows", words: &[], inputs: 4000, corpus, run: monitor_usage::decode_untrusted }];

fn corpus() -> Vec<Vec<u8>> {
    // A Pod named `a`, with 15 seconds of CPU and memory.
    let row: &[u8] = &[1, 1, b'a', 8, 5, 7, 0, 15, 15, 3, 100, 64];
    let response = [&[1, 1, b'n', 30, 24], row, row, &[2, 1, b'w']].concat();
    vec![row.to_vec(), response]
}
