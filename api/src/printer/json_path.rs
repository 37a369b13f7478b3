//! The cells of a CRD's `additionalPrinterColumns`, each of which a JSONPath expression selects.

use std::borrow::Cow;

use json::Value;

use super::human;
use super::shown::Shown;
use crate::Object;
use crate::jsonpath::{Error, Limit, Missing, Path, Search};

/// The server evaluates a column for every row, so the work must stay proportional to the object's size.
const LIMIT: Limit = Limit { base: 1000, per_value: 16 };

/// The parsed path of a column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JsonPath {
    /// The top-level field that `path` starts in. If there is none, the object has to be copied into a `Value`.
    field: Option<String>,
    path: Path,
}

impl JsonPath {
    /// Parses `.spec.replicas`, `spec.replicas` or `{.spec.replicas}`.
    ///
    /// # Errors
    /// The expression is malformed.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let inner = text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')).unwrap_or(text);
        let inner = inner.strip_prefix('$').unwrap_or(inner);
        let dot = if inner.starts_with(['.', '[']) { "" } else { "." };
        let path = Path::parse(&format!("{dot}{inner}"))?;
        Ok(match path.split_first_field() {
            Some((field, path)) => Self { field: Some(field.to_owned()), path },
            None => Self { field: None, path },
        })
    }

    /// The first value that the path selects. `None` also if the search exceeds its limit.
    fn first<'a>(&self, object: &'a Object) -> Option<Cow<'a, Value>> {
        fn find<'a>(path: &Path, root: &'a Value) -> Option<&'a Value> {
            Search::new(root, LIMIT).find(path, root, Missing::Skip).ok()?.first().copied()
        }
        match &self.field {
            Some(field) => find(&self.path, object.get(field)?).map(Cow::Borrowed),
            None => find(&self.path, &Value::Object(object.clone())).cloned().map(Cow::Owned),
        }
    }
}

/// The cell of a custom resource's column; null when there is nothing at the path, or something of another type.
pub(super) fn cell(path: &JsonPath, ty: &str, object: &Object) -> Shown {
    let found = path.first(object);
    let value = match (ty, found.as_deref().unwrap_or(&Value::Null)) {
        ("string", Value::String(text)) => Value::from(text.as_str()),
        ("string", Value::Null) => Value::Null,
        ("string", other) => Value::from(other.to_string()),
        ("integer", Value::Number(number)) => match number.as_i64() {
            Some(whole) => Value::from(whole),
            None => number.as_f64().map_or(Value::Null, |float| Value::from(float as i64)),
        },
        ("number", Value::Number(number)) => Value::Number(number.clone()),
        ("boolean", Value::Bool(value)) => Value::Bool(*value),
        ("date", Value::String(time)) => match human::seconds(time) {
            Some(at) => return Shown::age(at),
            None => Value::from("<invalid>"),
        },
        _ => Value::Null,
    };
    Shown::Value(value)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

    use json::json;

    use super::*;

    #[test]
    fn cells_of_custom_resources() {
        let object = json!({
            "metadata": {"creationTimestamp": "2020-01-01T00:00:00Z", "annotations": {"a.b/c": "x"}},
            "spec": {"n": 3, "f": 1.5, "list": ["a", "b"], "on": true},
            "status": {"conditions": [{"type": "A", "status": "False"}, {"type": "Ready", "status": "True"}]},
        });
        let Value::Object(object) = object else { panic!() };
        let now = human::seconds("2020-01-01T00:01:00Z").unwrap();
        for (path, ty, expected) in [
            (".spec.n", "integer", json!(3)),
            (".spec.n", "string", json!("3")),
            (".spec.f", "number", json!(1.5)),
            (".spec.f", "integer", json!(1)),
            (".spec.on", "boolean", json!(true)),
            (".spec.on", "integer", json!(null)),
            (".spec.list[1]", "string", json!("b")),
            (".spec.list[-1]", "string", json!("b")),
            (".spec.list[9]", "string", json!(null)),
            (".spec.list[*]", "string", json!("a")),
            (".spec.list[-1:]", "string", json!("b")),
            ("spec.n", "integer", json!(3)),
            ("{$.spec.n}", "integer", json!(3)),
            ("..f", "number", json!(1.5)),
            (".status.conditions[?(@.type > 'B')].type", "string", json!("Ready")),
            (".spec.list[?(@ < $.metadata.annotations['a.b/c'])]", "string", json!("a")),
            (".status.conditions[?(@.type==\"Ready\")].status", "string", json!("True")),
            (".status.conditions[?(@.type=='No')].status", "string", json!(null)),
            (".metadata.annotations.a\\.b/c", "string", json!("x")),
            (".metadata.annotations['a.b/c']", "string", json!("x")),
            (".metadata.creationTimestamp", "date", json!("60s")),
            (".spec.list[0]", "date", json!("<invalid>")),
        ] {
            let parsed = JsonPath::parse(path).unwrap();
            assert_eq!(*cell(&parsed, ty, &object).at(now), expected, "{path} as {ty}");
        }
        assert!(JsonPath::parse(".spec.list[").is_err());
    }
}
