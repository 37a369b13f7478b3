//! The targets: what is run, with what, and how its inputs look.

mod admission;
mod app_names;
mod app_releases;
mod app_sources;
mod audit;
mod change_history;
mod command_line;
mod custom;
mod dashboard_requests;
mod devices;
mod diagnosis;
mod docker_containers;
mod docker_networks;
mod docker_requests;
mod docker_streams;
mod dockerfiles;
mod extension;
mod framing;
mod load_and_scan;
mod log_history;
mod login;
mod machine;
mod netlink_messages;
mod node;
mod objects;
mod patches;
mod proxy;
mod request;
mod restic;
mod rules;
mod s3;
mod signatures;
mod tar_streams;
mod texts;
mod uploads;
mod usage;
mod volume_copies;
mod volumes;
mod webhook;

use anyhow::{Context as _, Result};

/// One decoder, or a way through several.
#[derive(Clone, Copy)]
pub struct Target {
    pub name: &'static str,
    /// The dictionary: words that mean something in an input. libFuzzer ignores those of more than 64 bytes.
    pub words: &'static [&'static str],
    /// Inputs that CI runs: what a second or so is enough for.
    pub inputs: u64,
    pub corpus: fn() -> Vec<Vec<u8>>,
    /// Panics when something is wrong.
    pub run: fn(&[u8]),
}

/// All targets that `fuzz` runs when none is named.
pub fn all() -> Vec<Target> {
    [
        admission::TARGETS,
        app_names::TARGETS,
        app_releases::TARGETS,
        app_sources::TARGETS,
        objects::TARGETS,
        patches::TARGETS,
        texts::TARGETS,
        change_history::TARGETS,
        load_and_scan::TARGETS,
        log_history::TARGETS,
        login::TARGETS,
        machine::TARGETS,
        node::TARGETS,
        proxy::TARGETS,
        request::TARGETS,
        rules::TARGETS,
        command_line::TARGETS,
        custom::TARGETS,
        dashboard_requests::TARGETS,
        devices::TARGETS,
        volumes::TARGETS,
        volume_copies::TARGETS,
        restic::TARGETS,
        s3::TARGETS,
        tar_streams::TARGETS,
        netlink_messages::TARGETS,
        diagnosis::TARGETS,
        audit::TARGETS,
        docker_containers::TARGETS,
        docker_networks::TARGETS,
        docker_requests::TARGETS,
        docker_streams::TARGETS,
        dockerfiles::TARGETS,
        extension::TARGETS,
        framing::TARGETS,
        signatures::TARGETS,
        uploads::TARGETS,
        usage::TARGETS,
        webhook::TARGETS,
    ]
    .concat()
}

/// A target by name, also of those that test the harness.
pub fn find(name: &str) -> Result<Target> {
    let found = all().into_iter().chain(SELF.iter().copied()).find(|target| target.name == name);
    let names = || all().iter().map(|target| target.name).collect::<Vec<_>>().join(", ");
    found.with_context(|| format!("there is no target {name}\nhint: the targets are {}", names()))
}

/// The dictionary of targets that read JSON.
#[rustfmt::skip]
const JSON: &[&str] = &[
    "{", "}", "[", "]", ":", ",", "\"", "null", "true", "-", "0", "1e999", "1E-999", "-0", "18446744073709551616",
    "\\u0000", "\\ud800", "\\udc00\\ud800", "\"a\":", "{\"a\":", "[[[[[[[[", "\u{feff}", "\"\"", ".5", "1.", "\\x",
    "//", "NaN",
];

/// Separates the parts of an input that stands for several files.
const SEPARATOR: &str = "\n--\n";

fn parts(input: &[u8]) -> Vec<&[u8]> {
    let (mut parts, mut rest) = (Vec::new(), input);
    while let Some(end) = rest.windows(SEPARATOR.len()).position(|window| window == SEPARATOR.as_bytes()) {
        parts.push(&rest[..end]);
        rest = &rest[end + SEPARATOR.len()..];
    }
    parts.push(rest);
    parts
}

/// The value of a step that no input can make fail.
#[track_caller]
#[allow(clippy::unwrap_used)]
fn must<T, E: std::fmt::Debug>(result: Result<T, E>) -> T {
    result.unwrap()
}

/// Targets that fail in each of the ways there are.
const SELF: &[Target] = &[
    Target { name: "self-panic", words: &[], inputs: 1, corpus: nothing, run: |_| found() },
    Target { name: "self-overflow", words: &[], inputs: 1, corpus: nothing, run: |input| seen(deeper(input.len())) },
    Target { name: "self-memory", words: &[], inputs: 1, corpus: nothing, run: |_| hoard() },
    Target { name: "self-escape", words: &[], inputs: 1, corpus: nothing, run: |_| escape() },
];

fn nothing() -> Vec<Vec<u8>> {
    vec![Vec::new()]
}

#[allow(clippy::panic)]
fn found() {
    panic!("found");
}

fn deeper(depth: usize) -> usize {
    let here = std::hint::black_box([depth; 64]);
    if here[0] == usize::MAX { 0 } else { deeper(depth + 1) + std::hint::black_box(here)[1] }
}

fn hoard() {
    std::hint::black_box(Vec::<u8>::with_capacity(2 << 30));
}

/// Tries to create a file beside the target's directory.
fn escape() {
    seen(std::fs::write("../escaped", ""));
}

/// Something was read, and that is all that was asked.
fn seen<T>(_: T) {}

/// An input as text, where a decoder takes text.
fn text(input: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(input)
}
