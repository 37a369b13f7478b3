//! Progress lines on standard output. They may quote a host, so control characters are escaped.

use std::fmt::Display;
use std::io::Write as _;

/// Prints a line about the whole run.
pub fn say(text: &str) {
    // A closed pipe must not stop a change halfway.
    drop(writeln!(std::io::stdout(), "{}", util::terminal::escape(text)));
}

/// Prints a line about one host.
pub fn step(host: &impl Display, text: &str) {
    say(&format!("{host}: {text}"));
}

/// Prints a warning on standard error.
pub fn warn(text: &str) {
    drop(writeln!(std::io::stderr(), "warning: {}", util::terminal::escape(text)));
}
