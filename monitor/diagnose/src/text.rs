//! Wording helpers, and the cleaning of text that comes from the cluster.

use std::fmt::Display;

use crate::redact::mask_credentials;

/// The longest line that is shown, in characters.
const MAX_LINE: usize = 600;
/// The same for a step, whose command would not run if it were cut off.
const MAX_STEP: usize = 4000;
/// The entries that an enumeration names. The rest are counted.
const MAX_LISTED: usize = 4;

/// Makes text from the cluster safe to print: one line of bounded length, without terminal control sequences,
/// passwords in URLs or bearer tokens.
pub fn clean(text: &str) -> String {
    shorten(mask_credentials(&without_controls(text)).trim(), MAX_LINE)
}

/// As [`clean`], for a suggested step.
pub(crate) fn clean_step(step: &str) -> String {
    shorten(mask_credentials(&without_controls(step)).trim(), MAX_STEP)
}

/// Removes escape sequences, control characters and the characters that reorder text. Line breaks become spaces.
pub(crate) fn without_controls(text: &str) -> String {
    let mut cleaned = String::with_capacity(text.len());
    let mut rest = text.chars().peekable();
    while let Some(letter) = rest.next() {
        match letter {
            '\u{1b}' => match rest.next() {
                Some('[') => drop(rest.find(|end| ('@'..='~').contains(end))),
                Some(']' | 'P' | 'X' | '^' | '_') => {
                    let terminator = rest.find(|end| matches!(end, '\u{7}' | '\u{1b}' | '\u{9c}'));
                    if terminator == Some('\u{1b}') {
                        rest.next_if_eq(&'\\');
                    }
                }
                Some('(' | ')') => drop(rest.next()),
                _ => {}
            },
            '\n' | '\r' | '\t' | '\u{2028}' | '\u{2029}' => cleaned.push(' '),
            '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {}
            _ if letter.is_control() => {}
            _ => cleaned.push(letter),
        }
    }
    cleaned
}

pub(crate) fn shorten(text: &str, limit: usize) -> String {
    match text.char_indices().nth(limit) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Quotes a word for a shell if it needs that, because users paste the suggested commands.
pub(crate) fn shell_word(word: &str) -> String {
    match word.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_./:=@,".contains(letter)) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// `1 Pod`, `3 Pods`
pub(crate) fn count(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    format!("{number} {noun}{}", if number == "1" { "" } else { "s" })
}

/// `40 s`, `4 min`, `3 h`, `2 days`
pub(crate) fn span(seconds: i64) -> String {
    match seconds {
        ..120 => format!("{} s", seconds.max(0)),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// `a, b, c, d and 2 more`
pub(crate) fn enumerate<T: Display>(entries: impl IntoIterator<Item = T>) -> String {
    let mut entries = entries.into_iter();
    let named = entries.by_ref().take(MAX_LISTED).map(|entry| entry.to_string()).collect::<Vec<_>>().join(", ");
    match entries.count() {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// `text: message`, or only the text if there is no message.
pub(crate) fn with_message(text: impl Display, message: &str) -> String {
    if message.is_empty() { text.to_string() } else { format!("{text}: {message}") }
}

/// The text between the first `start` and the next `end`.
pub(crate) fn between<'t>(text: &'t str, start: &str, end: &str) -> Option<&'t str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

/// Whether the text contains one of the phrases, which must be in lower case.
pub(crate) fn mentions(text: &str, phrases: &[&str]) -> bool {
    let text = text.to_lowercase();
    phrases.iter().any(|phrase| text.contains(phrase))
}

/// The digits in a name, which tell instances, shards and versions apart.
pub(crate) fn digits(name: &str) -> String {
    name.chars().filter(char::is_ascii_digit).collect()
}

/// Whether one of two different names looks like a typo of the other.
pub(crate) fn is_near(a: &str, b: &str) -> bool {
    let allowed = match a.len().min(b.len()) {
        ..3 => 0,
        3..8 => 1,
        _ => 2,
    };
    let is_close = || a.len().abs_diff(b.len()) <= allowed && strsim::osa_distance(a, b) <= allowed;
    a != b && (a.eq_ignore_ascii_case(b) || is_close())
}
