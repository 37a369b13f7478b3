//! The error of a step, and whose fault it is.

use std::io;
use std::path::Path;

use app::{Failure, Fault, Right, Step};

/// In characters. The log has the whole text.
const MAX_MESSAGE: usize = 700;

/// What programs and libraries print when a server, the network or the disk fails. In lower case.
const TRANSIENT: [&str; 22] = [
    "no space left on device",
    "disk quota exceeded",
    "input/output error",
    "too many open files",
    "connection refused",
    "connection reset",
    "connection closed",
    "could not resolve host",
    "couldn't connect",
    "dial tcp",
    "dns error",
    "error sending request",
    "i/o timeout",
    "timed out",
    "network is unreachable",
    "no route to host",
    "no such host",
    "temporary failure",
    "too many requests",
    "internal server error",
    "bad gateway",
    "service unavailable",
];

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub fault: Fault,
    pub message: String,
    pub missing_rights: Vec<Right>,
}

/// For the errors of `util::fs`, which name their operation and path.
impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::environment(error.to_string())
    }
}

impl Error {
    pub fn revision(message: impl Into<String>) -> Self {
        Self { fault: Fault::Revision, message: message.into(), missing_rights: Vec::new() }
    }

    pub fn environment(message: impl Into<String>) -> Self {
        Self { fault: Fault::Environment, ..Self::revision(message) }
    }

    /// The revision's fault, unless the message names a failure of a server, the network or the disk.
    pub fn judged(message: String) -> Self {
        let lower = message.to_lowercase();
        let is_transient = TRANSIENT.iter().any(|sign| lower.contains(sign));
        if is_transient { Self::environment(message) } else { Self::revision(message) }
    }

    /// Converts the error of an operation on one of our own files.
    pub fn io<'a>(operation: &'a str, path: &'a Path) -> impl Fn(io::Error) -> Self + 'a {
        move |error| Self::environment(format!("{operation} {}: {error}", path.display()))
    }

    /// The failure of `step`, on one line.
    pub fn at(self, step: Step) -> Failure {
        let words: Vec<&str> = self.message.split_whitespace().collect();
        let mut message = util::terminal::escape_line(&words.join(" ")).into_owned();
        if let Some((end, _)) = message.char_indices().nth(MAX_MESSAGE) {
            message.replace_range(end.., "…");
        }
        Failure { missing_rights: self.missing_rights, ..Failure::new(step, self.fault, message) }
    }
}

/// Names the first few of `items`, and counts the rest.
pub fn some_of(items: &[&str]) -> String {
    const SHOWN: usize = 6;
    match items.split_at_checked(SHOWN) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => items.join(", "),
    }
}
