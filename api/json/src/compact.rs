//! Parses compact JSON, as [`crate::append`] writes it. Stored objects are parsed for every patch and delete, and this
//! is faster than going through serde: text is validated once, and each map is allocated once, at its size.

use crate::{Key, Map, Result, Text, Value};

/// `serde_json` refuses what is nested deeper.
const MAX_DEPTH: usize = 127;

/// Parses a JSON object, with the same result as [`crate::from_slice`].
///
/// # Errors
/// Those of [`crate::from_slice`], which gets every input that is invalid or has whitespace between its tokens.
pub fn parse_object(bytes: &[u8]) -> Result<Map> {
    parse_object_skipping(bytes, &[])
}

/// A member that a caller has no use for. Paths pass through arrays, to each of their items.
pub enum Skip {
    /// The whole member of this name.
    Member(&'static str),
    /// Some members of the member of this name.
    Within(&'static str, &'static [Skip]),
}

/// As [`parse_object`], but faster, because it neither builds nor fully checks what `skips` names. Input with
/// whitespace between its tokens is parsed whole.
///
/// # Errors
/// As for [`parse_object`].
pub fn parse_object_skipping(bytes: &[u8], skips: &[Skip]) -> Result<Map> {
    compact_object(bytes, skips).map_or_else(|| crate::from_slice(bytes), Ok)
}

fn compact_object(bytes: &[u8], skips: &[Skip]) -> Option<Map> {
    let mut parser = Parser { rest: std::str::from_utf8(bytes).ok()?, fields: Vec::with_capacity(64) };
    match parser.value(0, skips)? {
        Value::Object(object) if parser.rest.is_empty() => Some(object),
        _ => None,
    }
}

struct Parser<'a> {
    rest: &'a str,
    /// The fields of all objects that are still open.
    fields: Vec<(Key, Value)>,
}

impl Parser<'_> {
    fn value(&mut self, depth: usize, skips: &[Skip]) -> Option<Value> {
        match self.rest.as_bytes().first()? {
            b'"' => self.text().map(Value::String),
            b'{' if depth < MAX_DEPTH => self.object(depth + 1, skips),
            b'[' if depth < MAX_DEPTH => self.array(depth + 1, skips),
            b'{' | b'[' => None,
            _ => self.scalar(),
        }
    }

    fn object(&mut self, depth: usize, skips: &[Skip]) -> Option<Value> {
        self.take('{');
        let (first, mut is_first) = (self.fields.len(), true);
        while !self.take('}') {
            (std::mem::take(&mut is_first) || self.take(',')).then_some(())?;
            let key = self.text().filter(|_| self.take(':'))?;
            let skip = skips.iter().find(|(Skip::Member(name) | Skip::Within(name, _))| key == *name);
            let value = match skip {
                None => self.value(depth, &[])?,
                Some(Skip::Within(_, below)) => self.value(depth, below)?,
                Some(Skip::Member(_)) => {
                    self.skip_value()?;
                    continue;
                }
            };
            self.fields.push((key, value));
        }
        Some(Value::Object(Map::of(self.fields.drain(first..).collect())))
    }

    /// Moves to the comma or brace after a member's value.
    fn skip_value(&mut self) -> Option<()> {
        let (bytes, mut at, mut depth) = (self.rest.as_bytes(), 0, 0_usize);
        loop {
            match bytes.get(at)? {
                b'"' => at += 1 + text_len(bytes.get(at + 1..)?)?.0,
                b'{' | b'[' => depth += 1,
                b',' | b'}' | b']' if depth == 0 => break,
                b'}' | b']' => depth -= 1,
                _ => {}
            }
            at += 1;
        }
        self.rest = self.rest.get(at..).filter(|_| at > 0)?;
        Some(())
    }

    fn array(&mut self, depth: usize, skips: &[Skip]) -> Option<Value> {
        self.take('[');
        let mut items = Vec::new();
        while !self.take(']') {
            (items.is_empty() || self.take(',')).then_some(())?;
            items.push(self.value(depth, skips)?);
        }
        Some(Value::Array(items))
    }

    fn text(&mut self) -> Option<Text> {
        let inner = self.rest.strip_prefix('"')?;
        let (end, is_escaped) = text_len(inner.as_bytes())?;
        let quoted;
        (quoted, self.rest) = self.rest.split_at_checked(end + 2)?;
        if is_escaped { crate::from_str::<Text>(quoted).ok() } else { inner.get(..end).map(Text::new) }
    }

    fn scalar(&mut self) -> Option<Value> {
        let token;
        (token, self.rest) = self.rest.split_at(self.rest.bytes().position(|byte| matches!(byte, b',' | b'}' | b']'))?);
        match token.as_bytes() {
            b"true" => Some(Value::Bool(true)),
            b"false" => Some(Value::Bool(false)),
            b"null" => Some(Value::Null),
            _ => token.parse().ok().map(Value::Number),
        }
    }

    fn take(&mut self, token: char) -> bool {
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }
}

/// The number of bytes before a text's closing quote, and whether they have escapes.
#[inline]
fn text_len(bytes: &[u8]) -> Option<(usize, bool)> {
    let (mut end, mut is_escaped) = (0, false);
    loop {
        end += plain_len(bytes.get(end..)?);
        match bytes.get(end)? {
            b'"' => return Some((end, is_escaped)),
            b'\\' => (end, is_escaped) = (end + 2, true),
            _ => return None,
        }
    }
}

/// The number of bytes before the first quote, backslash or control character. It tests eight at a time.
fn plain_len(bytes: &[u8]) -> usize {
    const ONES: u64 = u64::MAX / 0xff;
    // Sets the high bit of the first byte that is below `limit`, and of none before it.
    let below = |word: u64, limit: u8| word.wrapping_sub(ONES * u64::from(limit)) & !word & (ONES << 7);
    let (words, tail) = bytes.as_chunks();
    for (index, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        let equal = |byte: u8| below(word ^ (ONES * u64::from(byte)), 1);
        let found = equal(b'"') | equal(b'\\') | below(word, b' ');
        if found != 0 {
            return 8 * index + found.trailing_zeros() as usize / 8;
        }
    }
    8 * words.len() + tail.iter().take_while(|byte| !matches!(byte, b'"' | b'\\' | ..b' ')).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: &str = r#"{"b":[1,-0,2.5e3,18446744073709551616,true,false,null,[],{}],"a":{"k:{\"n\":1}":{},"":"\\"},
"é":"a longer text, with ünïcödé and \u00e9\ud83d\ude00\n","a":{"z":"12345678","y":"1234567"}}"#;

    fn assert_same(bytes: &[u8]) {
        let expected = crate::from_slice::<Map>(bytes).map_err(|error| error.to_string());
        assert_eq!(parse_object(bytes).map_err(|error| error.to_string()), expected, "{}", bytes.escape_ascii());
    }

    #[test]
    fn every_edit_of_one_byte_parses_as_with_serde() {
        let sample = SAMPLE.replace('\n', "").into_bytes();
        assert!(compact_object(&sample, &[]).is_some());
        for at in 0..sample.len() {
            assert_same(&sample[..at]);
            assert_same(&[&sample[..at], &sample[at + 1..]].concat());
            for byte in b"\"\\{}[],: \n\x1f0-+e.u\x7f\xc3\xff" {
                assert_same(&[&sample[..at], &[*byte], &sample[at..]].concat());
                assert_same(&[&sample[..at], &[*byte], &sample[at + 1..]].concat());
            }
        }
    }

    #[test]
    fn skipped_members_are_left_out_at_their_path_only() {
        const SKIPS: &[Skip] = &[Skip::Member("a"), Skip::Within("b", &[Skip::Member("c")])];
        for skipped in [r#"{"}":["]\"{"],"x":{}}"#, "[]", r#""a\\""#, "12", "null"] {
            let text = format!(r#"{{"a":{skipped},"b":[{{"a":1,"c":{skipped}}},{{"c":{skipped}}}],"c":{{"a":2}}}}"#);
            let parsed = parse_object_skipping(text.as_bytes(), SKIPS).map(Value::Object).ok();
            assert_eq!(parsed, Some(crate::json!({"b": [{"a": 1}, {}], "c": {"a": 2}})), "{text}");
            assert!((0..text.len()).all(|end| parse_object_skipping(&text.as_bytes()[..end], SKIPS).is_err()));
        }
    }

    #[test]
    fn nesting_has_the_limit_of_serde() {
        for depth in [120, 125, 126, 127, 128, 100_000] {
            assert_same(format!(r#"{{"a":{}{}}}"#, "[".repeat(depth), "]".repeat(depth)).as_bytes());
        }
    }
}
