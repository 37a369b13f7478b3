//! The syntax of a configuration file: one YAML mapping from keys to values or lists of values.
//!
//! It is read from parser events, because a value must reach its flag as written: `1.10` and `007` are not numbers.

use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

const NULLS: [&str; 5] = ["", "~", "null", "Null", "NULL"];

/// One key of a file.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Entry {
    pub key: String,
    /// Empty for a null or an empty list.
    pub values: Vec<String>,
    pub line: usize,
}

#[derive(Debug, Eq, PartialEq)]
pub struct SyntaxError {
    pub line: usize,
    pub reason: String,
}

/// What the next event belongs to.
enum State {
    /// Outside the mapping.
    Document,
    Key,
    Value(Entry),
    List(Entry),
}

/// Parses a file. One that is empty or has only comments has no entries.
pub fn parse(text: &str) -> Result<Vec<Entry>, SyntaxError> {
    let mut entries = Vec::new();
    let mut state = State::Document;
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| SyntaxError { line: error.marker().line(), reason: error.info() })?;
        let line = span.start.line();
        let fail = |reason: String| Err(SyntaxError { line, reason });
        state = match (state, event) {
            (_, Event::Alias { .. }) => {
                return fail("aliases are not supported; quote a value that starts with *".to_owned());
            }
            (State::Document, Event::MappingStart { .. }) => State::Key,
            (State::Document, Event::Scalar { value: text, style, .. }) if is_null(&text, style) => State::Document,
            (State::Document, Event::Scalar { .. } | Event::SequenceStart { .. }) => {
                return fail("expected `key: value`, with a space after the colon".to_owned());
            }
            (State::Key, Event::Scalar { value: key, .. }) => {
                State::Value(Entry { key: key.into_owned(), values: Vec::new(), line })
            }
            (State::Key, Event::MappingEnd { .. }) => State::Document,
            (State::Key, Event::MappingStart { .. } | Event::SequenceStart { .. }) => {
                return fail("a key must be a name".to_owned());
            }
            (State::Value(mut entry), Event::Scalar { value: text, style, .. }) => {
                entry.values.extend(value(&text, style));
                entries.push(entry);
                State::Key
            }
            (State::Value(entry), Event::SequenceStart { .. }) => State::List(entry),
            (State::List(mut entry), Event::Scalar { value: text, style, .. }) => {
                entry.values.extend(value(&text, style));
                State::List(entry)
            }
            (State::List(entry), Event::SequenceEnd { .. }) => {
                entries.push(entry);
                State::Key
            }
            (State::Value(entry) | State::List(entry), Event::MappingStart { .. } | Event::SequenceStart { .. }) => {
                let key = if util::redact::is_plain_name(&entry.key) { &entry.key } else { "this key's content" };
                return fail(format!("{key} must be a value or a list of values; write a pair as `- name=value`"));
            }
            (state, _) => state,
        };
    }
    Ok(entries)
}

fn is_null(text: &str, style: ScalarStyle) -> bool {
    matches!(style, ScalarStyle::Plain { .. }) && NULLS.contains(&text)
}

/// A block scalar ends with a line break that is not part of the value.
pub fn value(text: &str, style: ScalarStyle) -> Option<String> {
    (!is_null(text, style) && !text.is_empty()).then(|| text.trim_end_matches('\n').to_owned())
}

/// Decodes UTF-8, or UTF-16 with a byte order mark as Windows tools write it. Drops the mark.
pub fn decode(bytes: &[u8]) -> Option<String> {
    let decoded = util::text::decode(bytes);
    decoded.error.is_none().then(|| decoded.text.into_owned())
}

/// Quotes a value unless it reads back the same without quotes.
pub fn quote(value: &str) -> String {
    let is_plain = value.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '/')
        && value.chars().all(|c| c.is_ascii_alphanumeric() || "/._-=:".contains(c))
        && !value.ends_with(':')
        && !NULLS.contains(&value);
    if is_plain { value.to_owned() } else { serde_json::Value::from(value).to_string() }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn read(bytes: &[u8]) -> Vec<String> {
        let entries = parse(&decode(bytes).unwrap()).unwrap();
        entries.iter().map(|entry| format!("{} {}={}", entry.line, entry.key, entry.values.join("|"))).collect()
    }

    #[test]
    fn a_file_reads_the_same_however_it_was_saved() {
        let text = "# é\na: 1.10\nb:\n  - 007 # why\n  - 'x y'\nc: [on, \"null\"]\nd:\n";
        let utf16 = |unit: fn(u16) -> [u8; 2]| format!("\u{feff}{text}").encode_utf16().flat_map(unit).collect();
        let variants: [Vec<u8>; 7] = [
            text.into(),
            text.trim_end().into(),
            text.replace('\n', "\r\n").into(),
            text.replace('\n', "  \n").into(),
            format!("\u{feff}{text}").into(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ];
        for bytes in variants {
            assert_eq!(read(&bytes), ["2 a=1.10", "3 b=007|x y", "6 c=on|null", "7 d="], "{bytes:?}");
        }
        for empty in ["", "\n", "\u{feff}", "# nothing\n", "---\n", "{}"] {
            assert!(read(empty.as_bytes()).is_empty(), "{empty:?}");
        }
    }

    #[test]
    fn errors_have_a_line() {
        for (text, line, reason) in [
            ("a=b\n", 1, "expected `key: value`"),
            ("- a\n", 1, "expected `key: value`"),
            ("a: 1\nb:\n  c: d\n", 3, "b must be a value or a list"),
            ("a:\n  - b: c\n", 2, "a must be a value or a list"),
            ("a: &x 1\nb: *x\n", 2, "aliases are not supported"),
            ("a: 1\nb: c: d\n", 2, "not allowed"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.line == line && error.reason.contains(reason), "{text:?}: {error:?}");
        }
    }

    #[test]
    fn quoted_values_read_back() {
        for value in ["a", "*,-job", "0 */12 * * *", "null", "a: b", "a:", "x #y", "\"\\", "@daily", "https://a:1"] {
            assert_eq!(parse(&format!("k: {}\n", quote(value))).unwrap()[0].values, [value]);
        }
    }
}
