//! Progress lines on standard output. They may quote a host, so control characters are escaped.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io::{BufRead, Read, Write as _};

use parking_lot::Mutex;

const MAX_RESPONSE_BYTES: u64 = 4096;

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

/// Prints a question, and returns whether the next line of `input` agrees.
pub fn confirm(question: &str, input: impl BufRead) -> bool {
    say(&format!("{question} [y/N]"));
    let mut line = String::new();
    Read::take(input, MAX_RESPONSE_BYTES).read_line(&mut line).is_ok()
        && matches!(line.trim().to_lowercase().as_str(), "y" | "yes")
}

/// Collects warnings about hosts. On drop, it prints each text once, with all hosts to which it applies.
#[derive(Default)]
pub struct Warnings(Mutex<BTreeMap<String, BTreeSet<String>>>);

impl Warnings {
    pub fn add(&self, host: &impl Display, text: &str) {
        self.0.lock().entry(text.to_owned()).or_default().insert(host.to_string());
    }

    fn drain(&mut self) -> Vec<String> {
        let all = std::mem::take(self.0.get_mut());
        all.into_iter().map(|(text, hosts)| format!("{}: {text}", Vec::from_iter(hosts).join(", "))).collect()
    }
}

impl Drop for Warnings {
    fn drop(&mut self) {
        for line in self.drain() {
            warn(&line);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_of_several_hosts_is_printed_once() {
        let mut warnings = Warnings::default();
        for (host, text) in [("b", "swap"), ("b", "clock"), ("a", "swap")] {
            warnings.add(&host, text);
        }
        assert_eq!(warnings.drain(), ["b: clock", "a, b: swap"]);
    }

    #[test]
    fn only_yes_confirms() {
        for (input, expected) in [("y\n", true), ("Yes\r\n", true), ("\ny\n", false), ("no\n", false), ("", false)] {
            assert_eq!(confirm("Remove?", input.as_bytes()), expected, "{input}");
        }
    }
}
