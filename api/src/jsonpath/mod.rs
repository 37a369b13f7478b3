//! JSONPath expressions in the dialect of Kubernetes: fields, indexes, slices, unions, wildcards, `..` and filters.
//!
//! The printer columns of custom resources and the `-o jsonpath` templates of the command line both use them.

mod parse;
pub mod scan;
mod search;

use json::Value;

pub use search::{Limit, Missing, Search};

/// An expression is malformed or cannot be evaluated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("unterminated array")]
    UnterminatedArray,
    #[error("unrecognized identifier {0}")]
    Identifier(String),
    #[error("invalid array index {0}")]
    Index(String),
    #[error("invalid operand {0} of a filter")]
    Operand(String),
    #[error("filters and unions are nested too deeply")]
    TooDeep,
    #[error("{0} is not found")]
    NotFound(String),
    #[error("array index out of bounds: index {index}, length {length}")]
    OutOfBounds { index: i64, length: usize },
    #[error("the expression finds too much: use fewer `..` steps or nested ranges")]
    TooExpensive,
}

/// A parsed expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Path(Vec<Step>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// `$`
    Root,
    Field(String),
    /// `[*]` or `.*`
    All,
    /// `..`
    Descend,
    /// Negative positions count from the end, here and in `Slice`.
    Index(i64),
    Slice {
        start: Option<i64>,
        end: Option<i64>,
        step: i64,
    },
    Union(Vec<Path>),
    /// `[?(@.a)]`
    Exists(Operand),
    /// `[?(@.a == 1)]`
    Compare(Operand, Operator, Operand),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Operand {
    Value(Value),
    Path(Path),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Path {
    /// Parses an expression without braces, such as `.items[?(@.n > 1)].name`.
    ///
    /// # Errors
    /// The expression is malformed.
    pub fn parse(text: &str) -> Result<Self, Error> {
        parse::path(text, 0)
    }

    /// Splits off the first field, if the rest of the path cannot reach anything outside that field.
    pub(crate) fn split_first_field(&self) -> Option<(&str, Self)> {
        let steps = self.0.strip_prefix(&[Step::Root]).unwrap_or(&self.0);
        match steps {
            [Step::Field(name), rest @ ..] if !uses_root(rest) => Some((name, Self(rest.to_vec()))),
            _ => None,
        }
    }
}

fn uses_root(steps: &[Step]) -> bool {
    let in_operand = |operand: &Operand| matches!(operand, Operand::Path(path) if uses_root(&path.0));
    steps.iter().any(|step| match step {
        Step::Root => true,
        Step::Union(paths) => paths.iter().any(|path| uses_root(&path.0)),
        Step::Exists(operand) => in_operand(operand),
        Step::Compare(left, _, right) => in_operand(left) || in_operand(right),
        Step::Field(_) | Step::All | Step::Descend | Step::Index(_) | Step::Slice { .. } => false,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use json::json;

    use super::*;

    const LIMIT: Limit = Limit { base: 100, per_value: 10 };

    fn find(text: &str, missing: Missing) -> Result<Value, Error> {
        let root = json!({"max": 2, "a b": {"c": 1}, "items": [{"n": 1, "s": "x]"}, {"n": 2}, {"n": 3.0, "on": true}]});
        let found = Search::new(&root, LIMIT).find(&Path::parse(text)?, &root, missing)?;
        Ok(Value::Array(found.into_iter().cloned().collect()))
    }

    #[test]
    fn evaluates_every_kind_of_step() {
        for (text, expected) in [
            ("$.max", json!([2])),
            (".a b .c", json!([1])),
            (".items[-2].n", json!([2])),
            (".items[:2].n", json!([1, 2])),
            (".items[1::2].n", json!([2])),
            (".items[1,0].n", json!([2, 1])),
            (".items[0]['s','n']", json!(["x]", 1])),
            ("..c", json!([1])),
            (".items[?(@.n == 3)].on", json!([true])),
            (".items[?(@.n < $.max)].n", json!([1])),
            (".items[?(@.s == 'x]')].n", json!([1])),
            (".items[?(@.s != 'y')].n", json!([1])),
            (".items[?(@.on)].on", json!([true])),
            (".items[7].n", json!([])),
        ] {
            assert_eq!(find(text, Missing::Skip), Ok(expected), "{text}");
        }
    }

    #[test]
    fn reports_errors() {
        assert_eq!(find(".items[0", Missing::Skip), Err(Error::UnterminatedArray));
        assert_eq!(find(".items[x]", Missing::Skip), Err(Error::Index("x".to_owned())));
        assert_eq!(find(".nope", Missing::Fail), Err(Error::NotFound("nope".to_owned())));
        assert_eq!(find(".items[3]", Missing::Fail), Err(Error::OutOfBounds { index: 3, length: 3 }));
        assert_eq!(find(".items[?(@.on)].on", Missing::Fail), Ok(json!([true])));
    }

    #[test]
    fn work_and_nesting_are_bounded() {
        let descents = "..".repeat(30);
        assert_eq!(find(&descents, Missing::Skip), Err(Error::TooExpensive));
        assert_eq!(find(&format!(".items[?(${descents})]"), Missing::Skip), Err(Error::TooExpensive));
        let nested = format!("{}{}", "[?(@".repeat(5000), ")]".repeat(5000));
        assert_eq!(Path::parse(&nested), Err(Error::TooDeep));
    }
}
