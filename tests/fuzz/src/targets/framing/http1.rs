//! HTTP/1: after each read, the filter and hyper must have seen the same number of requests begin and end.

use http::{Version, header};
use server::lenient::{Filter, HashInPath, http1};

use super::server::{Log, Server};
use super::{Choices, choose, filtered, reads};

const WORDS: &[&str] = &[
    "\r\n",
    "\n",
    "\r",
    " ",
    "\t",
    ";",
    ":",
    "0",
    "+",
    "\"",
    "Content-Length: 3\r\n",
    "Transfer-Encoding: chunked\r\n",
];
/// Bodies that change if the filter takes them for requests.
const BODIES: &[&str] = &["\"", "GET /\" HTTP/1.1\r\n\r\n", "\r\n0\r\n\r\n\"", "\"\n\n\"é"];

pub fn run(rng: &mut Choices) {
    let mut input: Vec<u8> = (0..=rng.below(4)).flat_map(|_| request(rng).into_bytes()).collect();
    if rng.one_in(2) {
        super::corrupt(rng, &mut input, WORDS);
        input.truncate(4096);
    }
    let shown = input.escape_ascii().to_string();
    let (mut alone, mut behind) = (Server::new(Version::HTTP_11), Server::new(Version::HTTP_11));
    let mut filter = Filter::new(false, HashInPath::EndsTarget);
    for read in reads(rng, &input) {
        alone.receive(read);
        behind.receive(&filtered(&mut filter, &[read]).unwrap_or_default());
        if let Filter::Http1(filter) = &mut filter {
            compare_progress(filter, &behind.log.borrow(), &shown);
        }
    }
    let (alone, behind) = (&alone.log.borrow().requests, &behind.log.borrow().requests);
    let comparable = behind.iter().position(super::server::Request::needs_filter);
    let [alone, behind] = [alone, behind].map(|all| &all[..all.len().min(comparable.unwrap_or(usize::MAX))]);
    assert_eq!(alone, behind, "the filter changed a request: {shown}");
}

fn compare_progress(filter: &mut http1::Filter, log: &Log, shown: &str) {
    let (begun, ended) = (log.requests.len(), log.requests.iter().filter(|it| it.body.is_some()).count());
    let checked = filter.checked_heads();
    assert!(log.first_unfiltered.is_none_or(|index| index >= checked), "the filter missed a target: {shown}");
    if log.is_closed {
        // hyper hides a Content-Length beside Transfer-Encoding, but closes the connection after such a request.
        let has = |name| log.requests.last().is_some_and(|last| last.headers.contains_key(name));
        let was_ambiguous = !log.has_failed && has(header::TRANSFER_ENCODING) && !has(header::CONNECTION);
        assert!(!was_ambiguous || begun > checked, "the filter missed an ambiguous request: {shown}");
    } else if let Some(by_filter) = filter.ended_requests() {
        assert_eq!((checked, by_filter), (begun, ended), "begun and ended, by the filter and by hyper: {shown}");
    }
    if begun == ended {
        filter.set_idle(begun);
    }
}

fn request(rng: &mut Choices) -> String {
    let target = choose(rng, &["/", "/\"", "/\"", "/a\"b?c", "/é?é", "/\"/é", "http://a/\"", "/<?\"#"]);
    let mut text = format!("{}PUT {target} HTTP/1.1{}", choose(rng, &["", "", "\r\n", "\n"]), line_end(rng));
    let rare = ["Upgrade: a", "Expect: 100-continue", "X-Content-Length: 9", "Content-Length: 1"];
    text += &format!("{}{}", if rng.one_in(3) { choose(rng, &rare) } else { "A: \"" }, line_end(rng));
    let body = match rng.below(4) {
        0 => String::new(),
        1 => {
            let body = choose(rng, BODIES);
            let length = format!("{}{}{}", padding(rng, " "), padding(rng, "0"), body.len());
            text += &format!("content-LENGTH:{length}{}{}", padding(rng, "\t"), line_end(rng));
            body.to_owned()
        }
        _ => {
            text += &format!("Transfer-Encoding:{}chunked{}", padding(rng, " "), line_end(rng));
            chunks(rng)
        }
    };
    text + line_end(rng) + &body
}

fn chunks(rng: &mut Choices) -> String {
    let size_line = |rng: &mut Choices, size: usize| {
        let extension = if rng.one_in(3) { format!(";\"{}", padding(rng, "x")) } else { String::new() };
        format!("{}{size:x}{}{extension}\r\n", padding(rng, "0"), padding(rng, " "))
    };
    let mut text = String::new();
    for _ in 0..rng.below(3) {
        let data = choose(rng, BODIES);
        text += &format!("{}{data}\r\n", size_line(rng, data.len()));
    }
    text += &size_line(rng, 0);
    for _ in 0..rng.below(3) {
        text += &format!("T: \"{}{}", "x".repeat(rng.below(100)), line_end(rng));
    }
    text + "\r\n"
}

fn line_end(rng: &mut Choices) -> &'static str {
    if rng.one_in(6) { "\n" } else { "\r\n" }
}

/// Sometimes makes a line about as long as the part of it that the filter reads.
fn padding(rng: &mut Choices, unit: &str) -> String {
    unit.repeat(if rng.one_in(12) { 40 + rng.below(30) } else { rng.below(2) })
}
