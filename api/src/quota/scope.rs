//! Scopes: a quota may count only some objects, chosen by facts about them.

use std::collections::BTreeSet;

use json::Value;

use super::text;
use crate::Object;
use crate::object;

/// What scopes ask about an object. Only Pods and PersistentVolumeClaims are in any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Facts {
    #[default]
    None,
    Pod {
        /// `spec.activeDeadlineSeconds` is set.
        has_deadline: bool,
        is_best_effort: bool,
        priority_class: String,
        /// Its affinity looks at other namespaces' Pods.
        looks_abroad: bool,
    },
    Claim {
        volume_attributes_classes: BTreeSet<String>,
    },
}

/// One condition of a quota's `scopes` or `scopeSelector`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scope {
    name: String,
    operator: String,
    values: Vec<String>,
}

/// All conditions of a quota; it counts what meets every one.
pub fn scopes(quota: &Object) -> Vec<Scope> {
    let list = |path: &[&str]| object::at(quota, path).and_then(Value::as_array).into_iter().flatten();
    let plain = list(&["spec", "scopes"]).filter_map(Value::as_str);
    let exists = |name: &str| Scope { name: name.to_owned(), operator: "Exists".to_owned(), values: Vec::new() };
    let selected = list(&["spec", "scopeSelector", "matchExpressions"]).map(|term| Scope {
        name: text(term, "scopeName").to_owned(),
        operator: text(term, "operator").to_owned(),
        values: strings(term.get("values")),
    });
    plain.map(exists).chain(selected).collect()
}

fn strings(list: Option<&Value>) -> Vec<String> {
    let items = list.and_then(Value::as_array).into_iter().flatten();
    items.filter_map(Value::as_str).map(str::to_owned).collect()
}

impl Scope {
    /// Whether an object is in it.
    pub fn holds(&self, facts: &Facts) -> bool {
        match facts {
            Facts::None => false,
            Facts::Pod { has_deadline, is_best_effort, priority_class, looks_abroad } => match self.name.as_str() {
                "Terminating" => *has_deadline,
                "NotTerminating" => !has_deadline,
                "BestEffort" => *is_best_effort,
                "NotBestEffort" => !is_best_effort,
                "PriorityClass" => self.selects((!priority_class.is_empty()).then_some(priority_class)),
                "CrossNamespacePodAffinity" => *looks_abroad,
                _ => false,
            },
            Facts::Claim { volume_attributes_classes: classes } if self.name == "VolumeAttributesClass" => {
                if classes.is_empty() { self.selects(None) } else { classes.iter().any(|c| self.selects(Some(c))) }
            }
            Facts::Claim { .. } => false,
        }
    }

    fn selects(&self, value: Option<&String>) -> bool {
        crate::labels::Operator::of_label_selector(&self.operator)
            .is_some_and(|operator| operator.holds(&self.values, value.map(String::as_str)))
    }
}
