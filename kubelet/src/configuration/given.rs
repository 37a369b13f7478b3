//! What somebody said of the configuration: an object in the form of KubeletConfiguration, and typed looks into it.
//! Everything in it has the kind that its field has.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Map, Value};

/// Only fields that were given.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Given(Map<String, Value>);

/// Whole numbers of which 0 is "not given" to upstream.
const ZERO_IS_ABSENT: [&str; 3] = ["port", "maxPods", "nodeLeaseDurationSeconds"];

impl Given {
    /// The field at a path; what is null was not given.
    pub fn at(&self, path: &str) -> Option<&Value> {
        let (first, rest) = path.split_once('.').map_or((path, None), |(first, rest)| (first, Some(rest)));
        let mut value = self.0.get(first)?;
        for key in rest.into_iter().flat_map(|rest| rest.split('.')) {
            value = value.get(key)?;
        }
        Some(value).filter(|value| !value.is_null())
    }

    pub fn set(&mut self, path: &str, value: Value) {
        let patch = path.rsplit('.').fold(value, |inner, key| Value::Object(Map::from_iter([(key.to_owned(), inner)])));
        if let Value::Object(patch) = patch {
            self.merge(patch);
        }
    }

    /// A JSON merge patch, as drop-ins are.
    pub fn merge(&mut self, patch: Map<String, Value>) {
        merge(&mut self.0, patch);
    }

    /// A text that is not empty.
    pub fn text(&self, path: &str) -> Option<&str> {
        self.at(path)?.as_str().filter(|text| !text.is_empty())
    }

    pub fn number(&self, path: &str) -> Option<i64> {
        self.at(path)?.as_i64().filter(|number| *number != 0 || !ZERO_IS_ABSENT.contains(&path))
    }

    pub fn flag(&self, path: &str) -> Option<bool> {
        self.at(path)?.as_bool()
    }

    /// A duration; none at all is "not given" to upstream.
    pub fn span(&self, path: &str) -> Option<Duration> {
        let nanos = util::duration::parse(self.at(path)?.as_str()?).ok()?;
        u64::try_from(nanos).ok().filter(|nanos| *nanos > 0).map(Duration::from_nanos)
    }

    pub fn texts(&self, path: &str) -> Option<Vec<String>> {
        let list = self.at(path)?.as_array()?;
        Some(list.iter().filter_map(Value::as_str).map(str::to_owned).collect())
    }

    pub fn map(&self, path: &str) -> Option<BTreeMap<String, String>> {
        let map = self.at(path)?.as_object()?;
        Some(map.iter().filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect())
    }

    pub fn into_value(self) -> Value {
        Value::Object(self.0)
    }
}

fn merge(target: &mut Map<String, Value>, patch: Map<String, Value>) {
    for (key, value) in patch {
        match value {
            Value::Null => drop(target.remove(&key)),
            Value::Object(inner) => {
                let slot = target.entry(key).or_insert_with(|| Value::Object(Map::new()));
                if !slot.is_object() {
                    *slot = Value::Object(Map::new());
                }
                if let Value::Object(slot) = slot {
                    merge(slot, inner);
                }
            }
            other => drop(target.insert(key, other)),
        }
    }
}
