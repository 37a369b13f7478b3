//! Explains the error at the end of a container's log with the Pod's spec and the objects around it.
//!
//! A *proven* cause has two sides: the log says what failed, and an object says why. A *likely* one has only the log
//! and the setting that it concerns, so it is used only if nothing else explains the failure.

mod connections;
mod credentials;
mod files;
mod inputs;
mod limits;
mod prerequisites;
mod privileges;
mod rotation;
mod service_links;
mod unused_keys;
mod variables;

use views::core::v1::Container;

use crate::cause::{Cause, Health, Reason};
use crate::engine::Engine;
use crate::evidence::is_error;
use crate::settings::Settings;
use crate::text::mentions;
use crate::world::Object;

/// The lines of one error that are examined.
const MAX_LINES: usize = 16;
/// The lines that count if none looks like an error, and that may lie between two lines of one error.
const NEARBY: usize = 3;
const FAILURE_WORDS: [&str; 22] = [
    "no such",
    "not found",
    "not set",
    "not permitted",
    "not exist",
    "is a directory",
    "missing",
    "required",
    "must ",
    "invalid",
    "unable",
    "could not",
    "emerg",
    "forbidden",
    "unauthorized",
    "timed out",
    "bad address",
    "unbound",
    "killed",
    "noauth",
    "wrongpass",
    "x509",
];

/// The unindented lines at the end of a running container's log in which an error counts as current.
const CURRENT_LINES: usize = 8;
/// How an app says that it carries on after a failure.
const SURVIVED: [&str; 11] = [
    "warn",
    "[wrn]",
    "level=info",
    "[info]",
    "using default",
    "falling back",
    "ignoring",
    "skipping",
    "continuing",
    "non-fatal",
    "(optional)",
];

fn current_lines(log: &str) -> impl Iterator<Item = &str> {
    log.lines().rev().filter(|line| !line.is_empty() && !line.starts_with([' ', '\t'])).take(CURRENT_LINES)
}

/// The errors at the end of a log that the app does not call harmless, newest first.
pub(crate) fn current_errors(log: &str) -> Vec<&str> {
    current_lines(log).filter(|line| is_error(line) && !mentions(line, &SURVIVED)).collect()
}

/// Whether the log has not moved on since its last failure.
pub(crate) fn ends_in_failure(log: &str) -> bool {
    current_lines(log).any(is_failure)
}

/// The runs of letters and digits in a name or line, in lower case.
fn parts(text: &str) -> Vec<String> {
    let parts = text.split(|letter: char| !letter.is_ascii_alphanumeric());
    parts.filter(|part| !part.is_empty()).map(str::to_lowercase).collect()
}

/// The parts of a variable's or key's name that say what it is for, such as `oauth` in `OAUTH_CLIENT_SECRET`.
fn subjects(name: &str) -> Vec<String> {
    const GENERIC: &str = "access admin api app auth client config connection data default enabled error file for host \
        key level log login mode name pass password path port pwd request root secret server service the token type \
        uri url user username value";
    parts(name).into_iter().filter(|part| part.len() > 2 && GENERIC.split(' ').all(|word| word != part)).collect()
}

pub(crate) fn is_failure(line: &str) -> bool {
    is_error(line) || (!line.starts_with([' ', '\t']) && mentions(line, &FAILURE_WORDS))
}

/// The last error of a log with the lines that continue it, oldest first. Earlier errors were survived.
pub(crate) fn last_error(log: &str) -> Vec<&str> {
    let lines: Vec<&str> = log.lines().filter(|line| !line.trim().is_empty()).collect();
    let mut failures = (0..lines.len()).rev().filter(|index| is_failure(lines[*index]));
    let Some(last) = failures.next() else { return lines[lines.len().saturating_sub(NEARBY)..].to_vec() };
    let mut first = last;
    for index in failures.take(NEARBY) {
        if first - index > NEARBY {
            break;
        }
        first = index;
    }
    lines.into_iter().skip(first).take(MAX_LINES).collect()
}

/// A container with the last error of its log.
pub(crate) struct Failure<'e, 'w> {
    engine: &'e Engine<'w>,
    pod: &'w Object,
    container: Container<'w>,
    lines: Vec<&'e str>,
    settings: Settings,
}

impl<'e, 'w> Failure<'e, 'w> {
    pub fn new(engine: &'e Engine<'w>, pod: &'w Object, container: Container<'w>, log: &'e str) -> Self {
        Self { engine, pod, container, lines: last_error(log), settings: engine.settings(pod, container) }
    }

    pub fn proven(&self) -> Option<Cause> {
        let of_system = |line: &&str| crate::inside::log_errors::explain(self.engine, self.pod, self.container, line);
        privileges::proven(self)
            .or_else(|| self.lines.iter().rev().find_map(of_system))
            .or_else(|| files::proven(self))
            .or_else(|| variables::proven(self))
            .or_else(|| credentials::proven(self))
            .or_else(|| limits::proven(self))
    }

    /// A guess that rests on a mere warning is only a notice.
    pub fn likely(mut self) -> Option<Cause> {
        let with_warnings = self.guess();
        self.lines.retain(|line| !mentions(line, &SURVIVED));
        self.guess().or(with_warnings.map(|cause| cause.at_most(Health::Notice)))
    }

    fn guess(&self) -> Option<Cause> {
        prerequisites::likely(self)
            .or_else(|| connections::likely(self))
            .or_else(|| service_links::likely(self))
            .or_else(|| unused_keys::likely(self))
            .or_else(|| credentials::likely(self))
            .or_else(|| variables::likely(self))
            .or_else(|| files::likely(self))
            .or_else(|| inputs::likely(self))
            .or_else(|| limits::likely(self))
    }

    /// The lines with one of the phrases, newest first.
    fn lines_with(&self, phrases: &[&str]) -> Vec<&'e str> {
        self.lines.iter().rev().copied().filter(|line| mentions(line, phrases)).collect()
    }

    fn mentions(&self, phrases: &[&str]) -> bool {
        self.lines.iter().any(|line| mentions(line, phrases))
    }

    fn cause(&self, reason: Reason, text: impl Into<String>, fix: impl Into<String>) -> Cause {
        Cause::broken(self.pod, reason, text).suggest(fix)
    }

    /// A word of the log, or `instead` if it may hold a Secret's value.
    fn shown<'t>(&self, word: &'t str, instead: &'t str) -> &'t str {
        if self.engine.may_show(self.pod, word) { word } else { instead }
    }
}
