//! The grammar of JSONPath expressions.

use json::Value;

use super::scan::{closing, syntax, unquote};
use super::{Error, Operand, Operator, Path, Step};

/// Bounds the recursion of parsing and evaluation. API clients supply expressions.
const MAX_DEPTH: usize = 32;

/// Longer symbols come before their prefixes.
const OPERATORS: [(&str, Operator); 6] = [
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("<=", Operator::LessOrEqual),
    (">=", Operator::GreaterOrEqual),
    ("<", Operator::Less),
    (">", Operator::Greater),
];

/// Parses an expression that is nested in `depth` brackets.
pub(super) fn path(text: &str, depth: usize) -> Result<Path, Error> {
    let mut steps = Vec::new();
    let mut rest = text.trim();
    if let Some(after) = rest.strip_prefix('$') {
        steps.push(Step::Root);
        rest = after;
    }
    rest = rest.strip_prefix('@').unwrap_or(rest);
    while !rest.is_empty() {
        if let Some(after) = rest.strip_prefix('[') {
            let end = closing(after, ']').ok_or(Error::UnterminatedArray)?;
            steps.push(bracket(after[..end].trim(), depth + 1)?);
            rest = &after[end + 1..];
            continue;
        }
        rest = rest.strip_prefix('.').ok_or_else(|| Error::Identifier(rest.to_owned()))?;
        if let Some(after) = rest.strip_prefix('.') {
            steps.push(Step::Descend);
            rest = after;
        }
        let (name, after) = field(rest);
        rest = after;
        match name.as_str() {
            "" => {}
            "*" => steps.push(Step::All),
            _ => steps.push(Step::Field(name)),
        }
    }
    Ok(Path(steps))
}

/// A field's name without trailing spaces, and the text after it. A backslash escapes the next character.
fn field(text: &str) -> (String, &str) {
    let (mut name, mut length, mut rest) = (String::new(), 0, "");
    let mut characters = text.char_indices();
    while let Some((at, c)) = characters.next() {
        match c {
            '\\' => name.extend(characters.next().map(|(_, escaped)| escaped)),
            '.' | '[' => {
                rest = &text[at..];
                break;
            }
            _ => name.push(c),
        }
        if !c.is_whitespace() {
            length = name.len();
        }
    }
    name.truncate(length);
    (name, rest)
}

/// Parses the text between square brackets.
fn bracket(text: &str, depth: usize) -> Result<Step, Error> {
    if depth > MAX_DEPTH {
        return Err(Error::TooDeep);
    }
    if text == "*" {
        return Ok(Step::All);
    }
    if let Some(condition) = text.strip_prefix("?(").and_then(|rest| rest.strip_suffix(')')) {
        return filter(condition, depth);
    }
    if let Some(name) = unquote(text) {
        return Ok(Step::Field(name));
    }
    let members = split_union(text);
    if members.len() > 1 {
        return members.into_iter().map(|text| union_member(text, depth)).collect::<Result<_, _>>().map(Step::Union);
    }
    let number = |part: &str| part.parse::<i64>().map_err(|_| Error::Index(text.to_owned()));
    if !text.contains(':') {
        return number(text).map(Step::Index);
    }
    let mut parts = text.split(':').map(str::trim);
    let mut next = || parts.next().filter(|part| !part.is_empty()).map(number).transpose();
    Ok(Step::Slice { start: next()?, end: next()?, step: next()?.unwrap_or(1) })
}

/// Splits at the commas outside quotes and brackets.
fn split_union(text: &str) -> Vec<&str> {
    let (mut members, mut start) = (Vec::new(), 0);
    for (at, ..) in syntax(text).filter(|&(_, c, depth)| c == ',' && depth == 0) {
        members.push(text[start..at].trim());
        start = at + 1;
    }
    members.push(text[start..].trim());
    members
}

fn union_member(text: &str, depth: usize) -> Result<Path, Error> {
    if text.starts_with(['.', '@', '$']) { path(text, depth) } else { Ok(Path(vec![bracket(text, depth + 1)?])) }
}

fn filter(text: &str, depth: usize) -> Result<Step, Error> {
    for (at, ..) in syntax(text).filter(|&(_, _, depth)| depth == 0) {
        if let Some((symbol, operator)) = OPERATORS.into_iter().find(|(symbol, _)| text[at..].starts_with(symbol)) {
            let (left, right) = (&text[..at], &text[at + symbol.len()..]);
            return Ok(Step::Compare(operand(left, depth)?, operator, operand(right, depth)?));
        }
    }
    operand(text, depth).map(Step::Exists)
}

fn operand(text: &str, depth: usize) -> Result<Operand, Error> {
    let text = text.trim();
    if let Some(string) = unquote(text) {
        return Ok(Operand::Value(Value::from(string)));
    }
    if text.starts_with(['@', '$', '.']) {
        return path(text, depth).map(Operand::Path);
    }
    json::from_str(text).map(Operand::Value).map_err(|_| Error::Operand(text.to_owned()))
}
