//! What selectors read of an object: its labels and the values of its selectable fields, in one allocation.

use std::cmp::Ordering;

use api::labels::Labels;
use api::{Object, Resource};
use json::Value;

/// The number of fields, the number of texts, the offset at which each text ends, and then the texts. These are the
/// fields in the row's order, followed by each label's key and value, sorted by key. All numbers have
/// the [`width`] of the whole.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts(Box<[u8]>);

impl Facts {
    /// Nothing to select by, for entries that are not cached.
    pub fn none() -> Self {
        Self::default()
    }

    /// Reads the labels and selectable fields of a decoded object.
    pub fn of(resource: &Resource, object: &Object) -> Self {
        let labels = views::Object::of_map(object).metadata().labels().json().as_object();
        let labels = labels.into_iter().flatten().filter_map(|(key, value)| Some((key.as_str(), value.as_str()?)));
        match resource.hooks.fields {
            Some(fields) => Self::new(fields(object).iter().map(AsRef::as_ref), labels),
            None => {
                let fields: Vec<json::Text> = resource.selectable.iter().map(|path| text_at(object, path)).collect();
                Self::new(fields.iter().map(json::Text::as_str), labels)
            }
        }
    }

    /// `labels` are sorted by key.
    pub fn new<'t>(fields: impl Iterator<Item = &'t str>, labels: impl Iterator<Item = (&'t str, &'t str)>) -> Self {
        let mut texts = Vec::with_capacity(32);
        texts.extend(fields);
        let field_count = texts.len();
        texts.extend(labels.flat_map(|(key, value)| [key, value]));
        let text_bytes: usize = texts.iter().map(|text| text.len()).sum();
        let length = |width: usize| (2 + texts.len()) * width + text_bytes;
        let width = [1, 2].into_iter().find(|tried| width(length(*tried)) == *tried).unwrap_or(4);
        let (mut end, mut bytes) = ((2 + texts.len()) * width, Vec::with_capacity(length(width)));
        let ends = texts.iter().map(|text| {
            end += text.len();
            end
        });
        for number in [field_count, texts.len()].into_iter().chain(ends) {
            bytes.extend_from_slice(&number.to_le_bytes()[..width]);
        }
        texts.iter().for_each(|text| bytes.extend_from_slice(text.as_bytes()));
        Self(bytes.into())
    }

    /// The same with the [`abbreviation`] of each field, for objects whose number makes their facts large.
    pub fn abbreviated(&self) -> Self {
        let fields: Vec<json::Text> = (0..self.number(0)).map(|index| abbreviation(self.text(index))).collect();
        Self::new(fields.iter().map(json::Text::as_str), self.labels())
    }

    /// The value of the selectable field with this index.
    pub fn field(&self, index: usize) -> Option<&str> {
        (index < self.number(0)).then(|| self.text(index))
    }

    pub fn label(&self, key: &str) -> Option<&str> {
        let first = self.number(0);
        let (mut low, mut high) = (0, (self.number(1) - first) / 2);
        while low < high {
            let middle = low.midpoint(high);
            match self.bytes(first + 2 * middle).cmp(key.as_bytes()) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Some(self.text(first + 2 * middle + 1)),
                Ordering::Greater => high = middle,
            }
        }
        None
    }

    /// Keys and values, sorted by key.
    pub fn labels(&self) -> impl Iterator<Item = (&str, &str)> {
        (self.number(0)..self.number(1)).step_by(2).map(|key| (self.text(key), self.text(key + 1)))
    }

    fn number(&self, index: usize) -> usize {
        let bytes = &self.0;
        let number = match width(bytes.len()) {
            1 => bytes.get(index).map(|number| usize::from(*number)),
            2 => bytes.as_chunks().0.get(index).map(|number| u16::from_le_bytes(*number).into()),
            _ => bytes.as_chunks().0.get(index).map(|number| u32::from_le_bytes(*number) as usize),
        };
        number.unwrap_or(0)
    }

    fn bytes(&self, index: usize) -> &[u8] {
        let start = if index == 0 { (2 + self.number(1)) * width(self.0.len()) } else { self.number(1 + index) };
        &self.0[start..self.number(2 + index)]
    }

    fn text(&self, index: usize) -> &str {
        std::str::from_utf8(self.bytes(index)).unwrap_or_default()
    }
}

/// Starts an [`abbreviation`] that stands for many values.
const HASHED: char = '\x7f';

/// A short value as it is, and otherwise three bytes with its hash.
pub fn abbreviation(value: &str) -> json::Text {
    if value.len() <= 8 && !is_ambiguous(value) {
        return value.into();
    }
    let [first, second, ..] = crc32fast::hash(value.as_bytes()).to_le_bytes();
    [HASHED, char::from(first & 0x7f), char::from(second & 0x7f)].into_iter().collect()
}

/// Whether several values have this abbreviation.
pub fn is_ambiguous(abbreviation: &str) -> bool {
    abbreviation.starts_with(HASHED)
}

/// The bytes of each number in facts of this length. An object is far smaller than 4 GiB.
fn width(length: usize) -> usize {
    match length {
        0..=0xff => 1,
        0x100..=0xffff => 2,
        _ => 4,
    }
}

impl Labels for Facts {
    fn get(&self, key: &str) -> Option<&str> {
        self.label(key)
    }
}

/// The value of a dotted path as field selectors compare it: text as it is, numbers and booleans in their JSON form.
fn text_at(object: &Object, path: &str) -> json::Text {
    let mut keys = path.trim_start_matches('.').split('.');
    let first = keys.next().and_then(|key| object.get(key));
    match first.and_then(|first| keys.try_fold(first, |value, key| value.get(key))) {
        Some(Value::String(text)) => text.clone(),
        Some(value @ (Value::Number(_) | Value::Bool(_))) => value.to_string().into(),
        _ => json::Text::default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_keep_their_positions_and_labels_are_found() {
        let labels = [("a", "1"), ("app", ""), ("b/c", "x"), ("z", "last")];
        let facts = Facts::new(["", "nöde", "", "Running"].into_iter(), labels.into_iter());
        let found: Vec<_> = (0..5).map(|index| facts.field(index)).collect();
        assert_eq!(found, [Some(""), Some("nöde"), Some(""), Some("Running"), None]);
        assert!(facts.labels().eq(labels) && labels.iter().all(|(key, value)| facts.get(key) == Some(value)));
        assert!(["", "1", "ap", "nöde", "zz"].iter().all(|key| facts.get(key).is_none()));
        let none = Facts::none();
        assert_eq!((none.field(0), none.get("a"), none.labels().count()), (None, None, 0));
    }

    #[test]
    fn texts_are_found_where_the_numbers_get_wider() {
        for length in (220..270).chain(65_490..65_550) {
            let long = "x".repeat(length);
            let facts = Facts::new([long.as_str(), "last"].into_iter(), [("a", "1"), ("b", "2")].into_iter());
            assert_eq!((facts.field(0), facts.field(1), facts.field(2)), (Some(long.as_str()), Some("last"), None));
            assert!(facts.labels().eq([("a", "1"), ("b", "2")]) && facts.label("b") == Some("2"), "{length}");
        }
    }
}
