//! Strict reading of configuration documents. Every error names the path of its field.

use std::cell::RefCell;
use std::time::Duration;

use api::{ErrorList, FieldError, Path};
use json::Value;

const VERSIONS: [&str; 3] =
    ["apiserver.config.k8s.io/v1", "apiserver.config.k8s.io/v1beta1", "apiserver.config.k8s.io/v1alpha1"];

/// Parses a YAML or JSON document of this `kind` with `read`. `known` are its fields beside `apiVersion` and `kind`.
pub fn parse<T>(text: &[u8], kind: &str, known: &[&str], read: impl FnOnce(&Fields<'_>) -> T) -> Result<T, String> {
    let document = api::yaml::parse(text).map_err(|error| error.to_string())?;
    if let Some(duplicate) = document.duplicates.first() {
        return Err(duplicate.clone());
    }
    if views::Object::of(&document.value).kind() != kind {
        return Err(format!("kind: must be {kind}"));
    }
    let read = with_fields(&document.value, &[known, &["apiVersion", "kind"]].concat(), |root| {
        root.one_of("apiVersion", &VERSIONS);
        read(root)
    });
    read.map_err(|errors| errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))
}

/// Reads an object with `read`, and fails if that reported errors.
pub fn with_fields<T>(value: &Value, known: &[&str], read: impl FnOnce(&Fields<'_>) -> T) -> Result<T, ErrorList> {
    let errors = RefCell::default();
    let result = read(&Fields::new(Some(value), Path::root(), known, &errors));
    let errors: ErrorList = errors.into_inner();
    if errors.is_empty() { Ok(result) } else { Err(errors) }
}

/// An object in a document. Its getters report a value of the wrong type, and treat it, like null, as absent.
pub struct Fields<'a> {
    map: Option<&'a json::Map>,
    pub path: Path,
    errors: &'a RefCell<ErrorList>,
}

impl<'a> Fields<'a> {
    fn new(value: Option<&'a Value>, path: Path, known: &[&str], errors: &'a RefCell<ErrorList>) -> Self {
        let fields = Self { map: value.and_then(Value::as_object), path, errors };
        if value.is_some() && fields.map.is_none() {
            fields.report(FieldError::invalid_without_value(&fields.path, "must be an object"));
        }
        for (key, _) in fields.map.into_iter().flatten().filter(|(key, _)| !known.contains(&key.as_str())) {
            let detail = format!("unknown field; the fields here are {}", known.join(", "));
            fields.report(FieldError::forbidden(&fields.at(key), detail));
        }
        fields
    }

    pub fn at(&self, key: &str) -> Path {
        self.path.child(key)
    }

    pub fn report(&self, error: FieldError) {
        self.errors.borrow_mut().push(error);
    }

    /// Reports that a field's value is invalid.
    pub fn invalid(&self, key: &str, detail: impl Into<String>) {
        self.report(FieldError::invalid(&self.at(key), self.get(key).cloned().unwrap_or_default(), detail));
    }

    pub fn has(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    fn get(&self, key: &str) -> Option<&'a Value> {
        self.map?.get(key).filter(|value| !value.is_null())
    }

    fn typed<T>(&self, key: &str, expected: &str, convert: impl FnOnce(&'a Value) -> Option<T>) -> Option<T> {
        let converted = convert(self.get(key)?);
        if converted.is_none() {
            self.invalid(key, format!("must be {expected}"));
        }
        converted
    }

    /// Empty if absent.
    pub fn text(&self, key: &str) -> &'a str {
        self.typed(key, "a string", Value::as_str).unwrap_or_default()
    }

    pub fn required(&self, key: &str) -> &'a str {
        if self.get(key).is_none_or(|value| *value == "") {
            self.report(FieldError::required(&self.at(key), ""));
        }
        self.text(key)
    }

    /// A required string with one of the given values.
    pub fn one_of(&self, key: &str, supported: &[&str]) -> &'a str {
        let text = self.required(key);
        if !text.is_empty() && !supported.contains(&text) {
            self.report(FieldError::not_supported(&self.at(key), text, supported));
        }
        text
    }

    pub fn boolean(&self, key: &str) -> Option<bool> {
        self.typed(key, "true or false", Value::as_bool)
    }

    pub fn duration(&self, key: &str) -> Option<Duration> {
        self.typed(key, "a duration such as 30s", |value| util::duration::parse_flag(value.as_str()?).ok())
    }

    pub fn texts(&self, key: &str) -> Vec<&'a str> {
        let all = |value: &'a Value| value.as_array()?.iter().map(Value::as_str).collect::<Option<Vec<_>>>();
        self.typed(key, "a list of strings", all).unwrap_or_default()
    }

    /// Has no fields if absent.
    pub fn object(&self, key: &str, known: &[&str]) -> Self {
        Self::new(self.get(key), self.at(key), known, self.errors)
    }

    /// A list of at most `max` objects.
    pub fn objects(&self, key: &str, known: &[&str], max: usize) -> Vec<Self> {
        let items = self.typed(key, "a list", Value::as_array).map_or(&[][..], Vec::as_slice);
        if items.len() > max {
            self.report(FieldError::too_many(&self.at(key), items.len(), max));
        }
        let item = |(index, item)| Self::new(Some(item), self.at(key).index(index), known, self.errors);
        items.iter().take(max).enumerate().map(item).collect()
    }
}

/// Reports each item whose non-empty string `key` equals that of an earlier item.
pub fn require_unique(items: &[Fields<'_>], key: &str) {
    let mut seen = std::collections::HashSet::new();
    for item in items {
        let value = item.get(key).and_then(Value::as_str).unwrap_or_default();
        if !value.is_empty() && !seen.insert(value) {
            item.report(FieldError::duplicate(&item.at(key), value));
        }
    }
}
