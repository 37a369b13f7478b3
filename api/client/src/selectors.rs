//! Label and node selectors, parsed once for each Pod and matched many times.

use std::collections::BTreeMap;

use api::labels::{Operator, Requirement};
use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
pub use semantics::selectors::{NodeTerm, fits_node, map_selects, matches_any};

use crate::Lookup;

pub type Labels = BTreeMap<String, String>;

/// A parsed label selector. One that cannot be parsed selects nothing: the API refuses such objects.
#[derive(Clone, Debug, PartialEq)]
pub struct Selector(Option<Vec<Requirement>>);

impl Selector {
    /// Selects nothing, as a missing selector does.
    pub fn nothing() -> Self {
        Self(None)
    }

    pub fn of(selector: Option<&LabelSelector>) -> Self {
        let Some(selector) = selector else { return Self::nothing() };
        let equal = selector
            .match_labels
            .iter()
            .flatten()
            .map(|(key, value)| Requirement::lenient(key, Operator::In, vec![value.clone()]));
        let listed = selector.match_expressions.iter().flatten().map(|requirement| {
            let values = requirement.values.clone().unwrap_or_default();
            Requirement::lenient(&requirement.key, Operator::of_label_selector(&requirement.operator)?, values)
        });
        Self(equal.chain(listed).collect())
    }

    /// Selects what has all these labels.
    pub fn of_labels(labels: &Labels) -> Self {
        labels.iter().fold(Self(Some(Vec::new())), |selector, (key, value)| selector.and(key, value))
    }

    /// Selects what both select.
    pub fn and_all(mut self, other: Self) -> Self {
        match (&mut self.0, other.0) {
            (Some(mine), Some(others)) => mine.extend(others),
            _ => self.0 = None,
        }
        self
    }

    /// One more condition: the label has this value.
    pub fn and(mut self, key: &str, value: &str) -> Self {
        if let Some(requirements) = &mut self.0 {
            requirements.extend(Requirement::lenient(key, Operator::In, vec![value.to_owned()]));
        }
        self
    }

    /// One more condition: the label has not this value.
    pub fn and_not(mut self, key: &str, value: &str) -> Self {
        if let Some(requirements) = &mut self.0 {
            requirements.extend(Requirement::lenient(key, Operator::NotIn, vec![value.to_owned()]));
        }
        self
    }

    /// Its requirements, or `None` if it selects nothing.
    pub fn requirements(&self) -> Option<&[Requirement]> {
        self.0.as_deref()
    }

    /// The labels, as key and value, that every selected object has.
    pub fn required_labels(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().flatten().filter_map(|requirement| match (requirement.operator(), requirement.values()) {
            (Operator::In, [value]) => Some((requirement.key(), value.as_str())),
            _ => None,
        })
    }

    pub fn matches(&self, labels: &impl Lookup) -> bool {
        let Some(requirements) = &self.0 else { return false };
        requirements.iter().all(|requirement| requirement.holds(labels.value(requirement.key())))
    }

    /// Whether it selects everything.
    pub fn is_everything(&self) -> bool {
        self.0.as_ref().is_some_and(Vec::is_empty)
    }
}

/// One term of a node selector.
pub fn node_term(term: &NodeSelectorTerm) -> NodeTerm {
    let parse = |list: &Option<Vec<NodeSelectorRequirement>>| -> Option<Vec<Requirement>> {
        let each = list.iter().flatten().map(|requirement| {
            let values = requirement.values.clone().unwrap_or_default();
            Requirement::lenient(&requirement.key, Operator::of_node_selector(&requirement.operator)?, values)
        });
        each.collect()
    };
    NodeTerm::new(parse(&term.match_expressions), parse(&term.match_fields))
}

/// A node selector: any term.
pub fn node_terms(selector: Option<&NodeSelector>) -> Option<Vec<NodeTerm>> {
    selector.map(|selector| selector.node_selector_terms.iter().map(node_term).collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn node_selector_terms() {
        let labels: Labels = [("size".to_owned(), "5".to_owned()), ("zone".to_owned(), "a".to_owned())].into();
        let cases = [
            (json!({"matchExpressions": [{"key": "size", "operator": "Gt", "values": ["4"]}]}), true),
            (json!({"matchExpressions": [{"key": "size", "operator": "Lt", "values": ["5"]}]}), false),
            (json!({"matchExpressions": [{"key": "size", "operator": "Gt", "values": ["x"]}]}), false),
            (json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]}), true),
            (json!({"matchFields": [{"key": "metadata.name", "operator": "NotIn", "values": ["n1"]}]}), false),
            (json!({}), false),
        ];
        for (term, expected) in cases {
            let parsed = node_term(&serde_json::from_value(term.clone()).unwrap());
            assert_eq!(parsed.matches("n1", &labels), expected, "{term}");
        }
    }

    #[test]
    fn every_form_of_a_label_selector_matches_alike() {
        let labels: Labels = [("a".to_owned(), "5".to_owned())].into();
        let one = |key: &str, operator: &str, values: &[&str]| {
            json!({"matchExpressions": [{"key": key, "operator": operator, "values": values}]})
        };
        for (selector, expected) in [
            (json!({}), true),
            (json!({"matchLabels": {"a": "5"}}), true),
            (json!({"matchLabels": {"a": "6"}}), false),
            (one("a", "In", &["9", "7", "5"]), true),
            (one("b", "NotIn", &["5"]), true),
            (one("a", "Exists", &[]), true),
            (one("a", "DoesNotExist", &[]), false),
            (one("a", "NotIn", &[]), false),
            (one("a", "Exists", &["5"]), false),
            (one("a", "Gt", &["4"]), false),
        ] {
            let typed: LabelSelector = serde_json::from_value(selector.clone()).unwrap();
            let checked = api::labels::Selector::from_label_selector(Some(&json::to_value(&typed).unwrap()));
            assert_eq!(checked.is_ok_and(|it| it.matches(&labels)), expected, "{selector}");
            assert_eq!(Selector::of(Some(&typed)).matches(&labels), expected, "{selector}");
            assert_eq!(crate::labels::selects(Some(&typed), &labels), expected, "{selector}");
        }
    }

    #[test]
    fn a_missing_selector_selects_nothing_and_an_empty_one_everything() {
        assert!(!Selector::of(None).matches(&Labels::new()));
        assert!(Selector::of(Some(&LabelSelector::default())).is_everything());
    }
}
