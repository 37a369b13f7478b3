//! Compares the servers' request filter with hyper, so that the two cannot disagree on where a request ends.
//!
//! An input seeds a generator of connections, half of which are then damaged. One hyper server gets a connection as it
//! is, and another gets it through the filter. Most targets have bytes that the filter replaces although hyper accepts
//! them, such as `"` in a path, so both servers must see the same requests while the filter is rewriting.

mod hpack;
mod http1;
mod http2;
mod server;

use ::server::lenient::Filter;

use super::Target;
use crate::mutate::Shape;
use crate::rng::Rng;

pub const TARGETS: &[Target] = &[
    Target {
        name: "ingress-framing-http1",
        shape: Shape::Bytes,
        inputs: 1000,
        corpus: seeds,
        run: |input| http1::run(&mut rng(input)),
    },
    Target {
        name: "ingress-framing-http2",
        shape: Shape::Bytes,
        inputs: 600,
        corpus: seeds,
        run: |input| http2::run(&mut rng(input)),
    },
];

fn seeds() -> Vec<Vec<u8>> {
    (0..64).map(|first| (first..first + 64).collect()).collect()
}

fn rng(input: &[u8]) -> Rng {
    Rng::of_input(0, &input.escape_ascii().to_string(), 0)
}

fn choose<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len())]
}

/// Splits bytes as the reads from a socket might.
fn reads<'a>(rng: &mut Rng, mut bytes: &'a [u8]) -> Vec<&'a [u8]> {
    let longest = choose(rng, &[1, 8, 8, 40, 40, 200, 10_000]) + bytes.len() / 500;
    let next = || bytes.split_off(..bytes.len().min(1 + rng.below(longest))).filter(|read| !read.is_empty());
    std::iter::from_fn(next).collect()
}

/// What hyper gets for some reads. `None` if the filter closes the connection.
fn filtered(filter: &mut Filter, reads: &[&[u8]]) -> Option<Vec<u8>> {
    let mut result = Vec::new();
    for read in reads {
        let mut output = Vec::new();
        result.extend_from_slice(&read[..filter.apply(read, &mut output).ok()?]);
        result.append(&mut output);
    }
    Some(result)
}
