//! Labels of a Pod in one piece of memory: there are as many as there are Pods, and few in each.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use api::labels::Operator;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use crate::Commons;

/// What has values by key, as selectors ask for them.
pub trait Lookup: api::labels::Labels {
    fn value(&self, key: &str) -> Option<&str>;
}

impl Lookup for BTreeMap<String, String> {
    fn value(&self, key: &str) -> Option<&str> {
        self.get(key).map(String::as_str)
    }
}

/// Whether a selector matches labels. None selects nothing, an empty one everything. The API
/// refuses what cannot be read.
pub fn selects(selector: Option<&LabelSelector>, labels: &impl Lookup) -> bool {
    let Some(selector) = selector else { return false };
    semantics::selectors::missing_label(selector.match_labels.iter().flatten(), labels).is_none()
        && selector.match_expressions.iter().flatten().all(|it| {
            let (values, value) = (it.values.as_deref().unwrap_or_default(), labels.value(&it.key));
            Operator::of_label_selector(&it.operator).is_some_and(|operator| operator.holds(values, value))
        })
}

/// Labels as one text, `app=web,tier=front`, in the order of their keys. Neither `=` nor `,` can be in a label.
/// The Pods of one template share the text.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Labels(Option<Arc<Box<str>>>);

static SHARED: Commons<Box<str>> = Commons::new();

impl Labels {
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    fn text(&self) -> &str {
        self.0.as_deref().map_or("", |text| text)
    }

    /// Keys with values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.text().split(',').filter_map(|label| label.split_once('='))
    }
}

impl Lookup for Labels {
    fn value(&self, key: &str) -> Option<&str> {
        /// Labels of up to this many bytes are scanned.
        const SHORT: usize = 1024;
        // A binary search, or a selector with many keys would cost their product with the labels.
        let mut text = self.text();
        while text.len() > SHORT {
            let middle = text.len() / 2;
            let Some(comma) = text.as_bytes()[middle..].iter().position(|byte| *byte == b',') else { break };
            let (before, after) = (&text[..middle + comma], &text[middle + comma + 1..]);
            text = if after.split('=').next().is_some_and(|first| first <= key) { after } else { before };
        }
        let mut labels = text.split(',').filter_map(|label| label.split_once('='));
        labels.find(|(other, _)| *other == key).map(|(_, value)| value)
    }
}

impl api::labels::Labels for Labels {
    fn get(&self, key: &str) -> Option<&str> {
        self.value(key)
    }
}

impl From<BTreeMap<String, String>> for Labels {
    fn from(labels: BTreeMap<String, String>) -> Self {
        let length = labels.iter().map(|(key, value)| key.len() + value.len() + 2).sum();
        let mut text = String::with_capacity(length);
        for (key, value) in &labels {
            if !text.is_empty() {
                text.push(',');
            }
            text.extend([key, "=", value]);
        }
        Self((!text.is_empty()).then(|| SHARED.share(&text, text.as_str().into())))
    }
}

impl fmt::Debug for Labels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_of_many_labels_is_found() {
        let map: BTreeMap<String, String> = (0..2000).map(|it| (format!("k{}", 2 * it), it.to_string())).collect();
        let labels = Labels::from(map.clone());
        for key in (0..4000).map(|number| format!("k{number}")).chain(["a".to_owned(), "z".to_owned()]) {
            assert_eq!(labels.value(&key), map.value(&key), "{key}");
        }
    }

    #[test]
    fn labels_are_found_by_their_whole_key() {
        let all = [("app", "web"), ("app.kubernetes.io/name", "x"), ("empty", "")];
        let map: BTreeMap<String, String> = all.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let labels = Labels::from(map.clone());
        for key in ["app", "app.kubernetes.io/name", "empty", "ap", "pp", "web", ""] {
            assert_eq!(labels.value(key), map.value(key), "{key}");
        }
        assert!(labels.iter().eq(all));
        let none = Labels::from(BTreeMap::new());
        assert!(none.is_empty() && none == Labels::default() && none.iter().next().is_none());
    }
}
