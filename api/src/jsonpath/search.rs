//! Evaluates JSONPath expressions with a bounded amount of work.

use std::cmp::Ordering;

use json::Value;

use super::{Error, Operand, Operator, Path, Step};

/// How many values a search may visit. Without a limit, repeated `..` steps take exponential time.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    /// Visits allowed for any document.
    pub base: usize,
    /// Further visits allowed for each value in the document.
    pub per_value: usize,
}

/// What to do about a field or index that does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missing {
    Skip,
    Fail,
}

/// Evaluates expressions on one document. All of them share one [`Limit`].
pub struct Search<'a> {
    root: &'a Value,
    remaining: usize,
    /// Zero once it has been added to `remaining`. Most searches end without having to measure the document.
    per_value: usize,
}

impl<'a> Search<'a> {
    /// `root` is the value of `$`.
    pub fn new(root: &'a Value, limit: Limit) -> Self {
        Self { root, remaining: limit.base, per_value: limit.per_value }
    }

    /// Counts work against the limit.
    ///
    /// # Errors
    /// The limit is exceeded.
    pub fn charge(&mut self, visits: usize) -> Result<(), Error> {
        if visits > self.remaining && self.per_value > 0 {
            let more = size(self.root).saturating_mul(std::mem::take(&mut self.per_value));
            self.remaining = self.remaining.saturating_add(more);
        }
        self.remaining = self.remaining.checked_sub(visits).ok_or(Error::TooExpensive)?;
        Ok(())
    }

    /// The values that `path` selects, starting at `start`.
    ///
    /// # Errors
    /// The limit is exceeded, or something does not exist and `missing` is [`Missing::Fail`].
    pub fn find(&mut self, path: &Path, start: &'a Value, missing: Missing) -> Result<Vec<&'a Value>, Error> {
        let mut values = vec![start];
        for step in &path.0 {
            if values.is_empty() {
                break;
            }
            for value in std::mem::take(&mut values) {
                let before = values.len();
                self.step(step, value, missing, &mut values)?;
                self.charge(values.len() - before + 1)?;
            }
        }
        Ok(values)
    }

    fn step(&mut self, step: &Step, value: &'a Value, missing: Missing, out: &mut Vec<&'a Value>) -> Result<(), Error> {
        match (step, value) {
            (Step::Root, _) => out.push(self.root),
            (Step::Field(name), Value::Object(map)) => match map.get(name) {
                None if missing == Missing::Fail => return Err(Error::NotFound(name.clone())),
                found => out.extend(found),
            },
            (Step::All, Value::Array(items)) => out.extend(items),
            (Step::All, Value::Object(map)) => out.extend(map.values()),
            (Step::Descend, _) => descend(value, out),
            (&Step::Index(index), Value::Array(items)) => match position(index, items).and_then(|at| items.get(at)) {
                None if missing == Missing::Fail => return Err(Error::OutOfBounds { index, length: items.len() }),
                found => out.extend(found),
            },
            (&Step::Slice { start, end, step }, Value::Array(items)) => {
                let bound = |index| position(index, items).unwrap_or(0);
                let range = items.iter().take(end.map_or(items.len(), bound)).skip(start.map_or(0, bound));
                out.extend(range.step_by(usize::try_from(step).unwrap_or(1).max(1)));
            }
            (Step::Union(paths), _) => {
                for path in paths {
                    out.extend(self.find(path, value, missing)?);
                }
            }
            (Step::Exists(operand), Value::Array(items)) => {
                for item in items {
                    out.extend(self.operand(operand, item)?.map(|_| item));
                }
            }
            (Step::Compare(left, operator, right), Value::Array(items)) => {
                for item in items {
                    let operands = self.operand(left, item)?.zip(self.operand(right, item)?);
                    if operands.is_some_and(|(left, right)| compare(left, *operator, right)) {
                        out.push(item);
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// The first value of a filter's operand. A missing field is never an error there.
    fn operand<'b>(&mut self, operand: &'b Operand, item: &'a Value) -> Result<Option<&'b Value>, Error>
    where
        'a: 'b,
    {
        self.charge(1)?;
        match operand {
            Operand::Value(value) => Ok(Some(value)),
            Operand::Path(path) => Ok(self.find(path, item, Missing::Skip)?.first().copied()),
        }
    }
}

/// Resolves a negative index. `None` if it lies before the first item.
fn position(index: i64, items: &[Value]) -> Option<usize> {
    let distance = usize::try_from(index.unsigned_abs()).ok()?;
    if index < 0 { items.len().checked_sub(distance) } else { Some(distance) }
}

fn compare(left: &Value, operator: Operator, right: &Value) -> bool {
    let order = match (left, right) {
        // Large integers lose digits as floating-point numbers.
        (Value::Number(a), Value::Number(b)) => match a.as_i64().zip(b.as_i64()) {
            Some((a, b)) => Some(a.cmp(&b)),
            None => a.as_f64().partial_cmp(&b.as_f64()),
        },
        (Value::String(a), Value::String(b)) => Some(a.cmp(b)),
        _ => None,
    };
    let equal = || order.map_or_else(|| left == right, Ordering::is_eq);
    match operator {
        Operator::Equal => equal(),
        Operator::NotEqual => !equal(),
        Operator::Less => order.is_some_and(Ordering::is_lt),
        Operator::LessOrEqual => order.is_some_and(Ordering::is_le),
        Operator::Greater => order.is_some_and(Ordering::is_gt),
        Operator::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
    }
}

fn descend<'a>(value: &'a Value, out: &mut Vec<&'a Value>) {
    out.push(value);
    match value {
        Value::Array(items) => items.iter().for_each(|item| descend(item, out)),
        Value::Object(map) => map.values().for_each(|item| descend(item, out)),
        _ => {}
    }
}

fn size(value: &Value) -> usize {
    1 + match value {
        Value::Array(items) => items.iter().map(size).sum(),
        Value::Object(map) => map.values().map(size).sum(),
        _ => 0,
    }
}
