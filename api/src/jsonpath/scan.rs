//! Scanning of brackets and quoted strings, for expressions and for the templates that contain them.

/// The characters outside quotes that are not escaped, each with its byte offset and its depth in brackets. An
/// opening bracket has the depth outside it, and a closing bracket the depth inside it.
pub(super) fn syntax(text: &str) -> impl Iterator<Item = (usize, char, i64)> {
    let (mut quote, mut depth, mut escaped) = (None, 0, false);
    text.char_indices().filter_map(move |(at, c)| {
        match (quote, c) {
            _ if escaped => escaped = false,
            (_, '\\') => escaped = true,
            (Some(open), _) if open == c => quote = None,
            (Some(_), _) => {}
            (None, '\'' | '"') => quote = Some(c),
            (None, _) => {
                let before = depth;
                depth += i64::from(matches!(c, '{' | '[' | '(')) - i64::from(matches!(c, '}' | ']' | ')'));
                return Some((at, c, before));
            }
        }
        None
    })
}

/// The byte offset of the `close` that ends a bracket, given the text after the opening one.
pub fn closing(text: &str, close: char) -> Option<usize> {
    syntax(text).find(|&(_, c, depth)| c == close && depth == 0).map(|(at, ..)| at)
}

/// The value of a string in single or double quotes. `None` if the text is not exactly one such string.
pub fn unquote(text: &str) -> Option<String> {
    let quote = text.chars().next().filter(|c| matches!(c, '"' | '\''))?;
    let mut characters = text.strip_prefix(quote)?.strip_suffix(quote)?.chars();
    let mut value = String::new();
    while let Some(c) = characters.next() {
        value.push(match c {
            '\\' => match characters.next()? {
                'n' => '\n',
                't' => '\t',
                'r' => '\r',
                other => other,
            },
            _ if c == quote => return None,
            _ => c,
        });
    }
    Some(value)
}
