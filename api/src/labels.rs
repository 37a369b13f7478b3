//! Label selectors, in text (`app=web,tier in (a,b),!old`) and as `metav1.LabelSelector` (apimachinery `labels`).

mod parse;

use std::collections::BTreeMap;
use std::fmt;

use json::Value;

use crate::Object;
use crate::field::{FieldError, Path, go_quote};
use crate::names;

/// The text or object is no label selector; the message is upstream's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SelectorError(pub String);

/// How a requirement relates a key and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operator {
    Equals,
    DoubleEquals,
    NotEquals,
    In,
    NotIn,
    Exists,
    DoesNotExist,
    GreaterThan,
    LessThan,
}

/// One condition on one label.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requirement {
    key: String,
    operator: Operator,
    /// In order.
    values: Vec<String>,
}

/// Labels that a selector can be matched against.
pub trait Labels {
    fn get(&self, key: &str) -> Option<&str>;
}

impl Labels for Object {
    fn get(&self, key: &str) -> Option<&str> {
        Object::get(self, key).and_then(Value::as_str)
    }
}

impl Labels for BTreeMap<String, String> {
    fn get(&self, key: &str) -> Option<&str> {
        BTreeMap::get(self, key).map(String::as_str)
    }
}

/// Pairs sorted by key.
impl<S: AsRef<str>> Labels for [(S, S)] {
    fn get(&self, key: &str) -> Option<&str> {
        self.binary_search_by(|(k, _)| k.as_ref().cmp(key)).ok().map(|i| self[i].1.as_ref())
    }
}

impl<L: Labels + ?Sized> Labels for Option<&L> {
    fn get(&self, key: &str) -> Option<&str> {
        self.and_then(|labels| labels.get(key))
    }
}

impl Requirement {
    /// # Errors
    /// The key or a value is no label key or value, or the number of values does not suit the operator.
    pub fn new(key: &str, operator: Operator, values: Vec<String>) -> Result<Self, SelectorError> {
        let mut errors = Vec::new();
        let wrong = names::qualified_name(key);
        if !wrong.is_empty() {
            errors.push(FieldError::invalid(&Path::new("key"), key, wrong.join("; ")));
        }
        let path = Path::new("values");
        if let Some(message) = operator.wrong_count(values.len()) {
            errors.push(FieldError::invalid(&path, values.clone(), message));
        }
        for (i, value) in values.iter().enumerate() {
            if matches!(operator, Operator::GreaterThan | Operator::LessThan) && value.parse::<i64>().is_err() {
                let message = "for 'Gt', 'Lt' operators, the value must be an integer";
                errors.push(FieldError::invalid(&path.index(i), value.as_str(), message));
            }
        }
        for (i, value) in values.iter().enumerate() {
            let wrong = names::label_value(value);
            if !wrong.is_empty() {
                errors.push(FieldError::invalid(&path.index(i).key(key), value.as_str(), wrong.join("; ")));
            }
        }
        match errors.as_slice() {
            [] => {
                let mut values = values;
                values.sort();
                Ok(Self { key: key.to_owned(), operator, values })
            }
            [one] => Err(SelectorError(one.to_string())),
            many => {
                let texts: Vec<_> = many.iter().map(ToString::to_string).collect();
                Err(SelectorError(format!("[{}]", texts.join(", "))))
            }
        }
    }

    /// As [`Requirement::new`], but the key and the values may be any text. `None` if the number of values does not
    /// suit the operator.
    pub fn lenient(key: &str, operator: Operator, mut values: Vec<String>) -> Option<Self> {
        values.sort_unstable();
        operator.wrong_count(values.len()).is_none().then(|| Self { key: key.to_owned(), operator, values })
    }

    pub fn key(&self) -> &str {
        &self.key
    }

    pub fn operator(&self) -> Operator {
        self.operator
    }

    pub fn values(&self) -> &[String] {
        &self.values
    }

    #[inline]
    pub fn matches(&self, labels: &(impl Labels + ?Sized)) -> bool {
        self.holds(labels.get(&self.key))
    }

    /// Whether it holds for this value of its key. `None` means that the key is absent.
    #[inline]
    pub fn holds(&self, value: Option<&str>) -> bool {
        let is_listed = |value: &str| self.values.binary_search_by(|v| v.as_str().cmp(value)).is_ok();
        self.operator.evaluate(&self.values, value, is_listed)
    }
}

impl Operator {
    /// An operator of a `metav1.LabelSelector`.
    pub fn of_label_selector(name: &str) -> Option<Self> {
        match name {
            "In" => Some(Self::In),
            "NotIn" => Some(Self::NotIn),
            "Exists" => Some(Self::Exists),
            "DoesNotExist" => Some(Self::DoesNotExist),
            _ => None,
        }
    }

    /// An operator of a node selector, which can also compare numbers.
    pub fn of_node_selector(name: &str) -> Option<Self> {
        match name {
            "Gt" => Some(Self::GreaterThan),
            "Lt" => Some(Self::LessThan),
            _ => Self::of_label_selector(name),
        }
    }

    /// As [`Requirement::holds`], for a requirement that is matched once. `values` may be in any order.
    pub fn holds(self, values: &[String], value: Option<&str>) -> bool {
        self.wrong_count(values.len()).is_none() && self.evaluate(values, value, |it| values.iter().any(|v| v == it))
    }

    #[inline]
    fn evaluate(self, values: &[String], value: Option<&str>, is_listed: impl Fn(&str) -> bool) -> bool {
        let numbers = || Some((value?.parse::<i64>().ok()?, values.first()?.parse::<i64>().ok()?));
        match self {
            Self::In | Self::Equals | Self::DoubleEquals => value.is_some_and(is_listed),
            Self::NotIn | Self::NotEquals => !value.is_some_and(is_listed),
            Self::Exists => value.is_some(),
            Self::DoesNotExist => value.is_none(),
            Self::GreaterThan => numbers().is_some_and(|(label, bound)| label > bound),
            Self::LessThan => numbers().is_some_and(|(label, bound)| label < bound),
        }
    }

    /// What is wrong with this number of values.
    fn wrong_count(self, count: usize) -> Option<&'static str> {
        match self {
            Self::In | Self::NotIn if count == 0 => Some("for 'in', 'notin' operators, values set can't be empty"),
            Self::Equals | Self::DoubleEquals | Self::NotEquals if count != 1 => {
                Some("exact-match compatibility requires one single value")
            }
            Self::Exists | Self::DoesNotExist if count != 0 => {
                Some("values set must be empty for exists and does not exist")
            }
            Self::GreaterThan | Self::LessThan if count != 1 => {
                Some("for 'Gt', 'Lt' operators, exactly one value is required")
            }
            _ => None,
        }
    }
}

impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, values) = (&self.key, self.values.join(","));
        match self.operator {
            Operator::Equals => write!(f, "{key}={values}"),
            Operator::DoubleEquals => write!(f, "{key}=={values}"),
            Operator::NotEquals => write!(f, "{key}!={values}"),
            Operator::GreaterThan => write!(f, "{key}>{values}"),
            Operator::LessThan => write!(f, "{key}<{values}"),
            Operator::In => write!(f, "{key} in ({values})"),
            Operator::NotIn => write!(f, "{key} notin ({values})"),
            Operator::Exists => write!(f, "{key}"),
            Operator::DoesNotExist => write!(f, "!{key}"),
        }
    }
}

/// All requirements must hold; without requirements everything matches, unless it is [`Selector::nothing`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selector {
    requirements: Vec<Requirement>,
    nothing: bool,
}

impl Selector {
    pub fn everything() -> Self {
        Self::default()
    }

    pub fn nothing() -> Self {
        Self { requirements: Vec::new(), nothing: true }
    }

    /// Reads the text form of query parameters and command lines.
    ///
    /// # Errors
    /// The text does not follow the grammar, or a key or value is no label key or value.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        Ok(Self::of(parse::parse(text)?))
    }

    /// Reads a `metav1.LabelSelector`. Missing or null matches nothing, an empty one everything.
    ///
    /// # Errors
    /// An unknown operator, or what [`Requirement::new`] refuses.
    pub fn from_label_selector(selector: Option<&Value>) -> Result<Self, SelectorError> {
        let Some(selector) = selector.and_then(Value::as_object) else { return Ok(Self::nothing()) };
        let mut requirements = Vec::new();
        for (key, value) in selector.get("matchLabels").and_then(Value::as_object).into_iter().flatten() {
            let value = value.as_str().unwrap_or_default().to_owned();
            requirements.push(Requirement::new(key, Operator::Equals, vec![value])?);
        }
        for expression in selector.get("matchExpressions").and_then(Value::as_array).into_iter().flatten() {
            requirements.push(from_expression(expression)?);
        }
        Ok(Self::of(requirements))
    }

    /// The selector of a Service or ReplicationController: every label has exactly this value. It is not validated.
    pub fn from_map(labels: &Object) -> Self {
        let equals = |(key, value): (&json::Key, &Value)| Requirement {
            key: key.to_string(),
            operator: Operator::Equals,
            values: vec![value.as_str().unwrap_or_default().to_owned()],
        };
        Self::of(labels.iter().map(equals).collect())
    }

    fn of(mut requirements: Vec<Requirement>) -> Self {
        requirements.sort_by(|a, b| a.key.cmp(&b.key));
        Self { requirements, nothing: false }
    }

    /// Whether everything matches.
    pub fn is_empty(&self) -> bool {
        self.requirements.is_empty() && !self.nothing
    }

    pub fn requirements(&self) -> &[Requirement] {
        &self.requirements
    }

    pub fn matches(&self, labels: &(impl Labels + ?Sized)) -> bool {
        !self.nothing && self.requirements.iter().all(|r| r.matches(labels))
    }
}

fn from_expression(expression: &Value) -> Result<Requirement, SelectorError> {
    let text = |key: &str| expression.get(key).and_then(Value::as_str).unwrap_or_default();
    let name = text("operator");
    let operator = Operator::of_label_selector(name)
        .ok_or_else(|| SelectorError(format!("{} is not a valid label selector operator", go_quote(name))))?;
    let values = expression.get("values").and_then(Value::as_array).into_iter().flatten();
    let values = values.map(|v| v.as_str().unwrap_or_default().to_owned()).collect();
    Requirement::new(text("key"), operator, values)
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, requirement) in self.requirements.iter().enumerate() {
            let comma = if i > 0 { "," } else { "" };
            write!(f, "{comma}{requirement}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
