//! Node affinity, and selectors that are a plain map of labels. Nothing here validates names.

use api::labels::{Labels, Operator, Requirement};
use views::List;
use views::core::v1::{Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};

/// The first of the `required` labels that is absent or has another value.
pub fn missing_label<S: AsRef<str>>(
    required: impl IntoIterator<Item = (S, S)>,
    labels: &impl Labels,
) -> Option<(S, S)> {
    required.into_iter().find(|(key, value)| labels.get(key.as_ref()) != Some(value.as_ref()))
}

/// Whether the selector of a Service or ReplicationController matches. An empty one matches nothing.
pub fn map_selects<S: AsRef<str>>(selector: impl IntoIterator<Item = (S, S)>, labels: &impl Labels) -> bool {
    let mut required = selector.into_iter().peekable();
    required.peek().is_some() && missing_label(required, labels).is_none()
}

/// A requirement of a node selector. `None` for an unknown operator, or a number of values that does not suit it.
pub fn node_requirement(requirement: NodeSelectorRequirement<'_>) -> Option<Requirement> {
    let values = requirement.values().iter().map(str::to_owned).collect();
    Requirement::lenient(requirement.key(), Operator::of_node_selector(requirement.operator())?, values)
}

/// One term of a node selector: all its requirements must hold. An empty or invalid term matches no node.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeTerm(Option<(Vec<Requirement>, Vec<Requirement>)>);

impl NodeTerm {
    /// From `matchExpressions` and `matchFields`. A list is `None` if one of its requirements is invalid.
    pub fn new(on_labels: Option<Vec<Requirement>>, on_fields: Option<Vec<Requirement>>) -> Self {
        Self(on_labels.zip(on_fields).filter(|(labels, fields)| !labels.is_empty() || !fields.is_empty()))
    }

    /// As [`NodeTerm::new`], from a view.
    pub fn of(term: NodeSelectorTerm<'_>) -> Self {
        let parse = |list: List<'_, NodeSelectorRequirement<'_>>| list.iter().map(node_requirement).collect();
        Self::new(parse(term.match_expressions()), parse(term.match_fields()))
    }

    /// Whether it matches the node with this name and these labels. The only field is `metadata.name`.
    pub fn matches(&self, name: &str, labels: &impl Labels) -> bool {
        let Some((on_labels, on_fields)) = &self.0 else { return false };
        on_labels.iter().all(|it| it.matches(labels))
            && on_fields.iter().all(|it| it.key() == "metadata.name" && it.holds(Some(name)))
    }
}

/// Whether a node satisfies a required node affinity, of a Pod or a volume: one matching term is enough.
pub fn matches_any(terms: &[NodeTerm], name: &str, labels: &impl Labels) -> bool {
    terms.iter().any(|term| term.matches(name, labels))
}

/// Whether a node satisfies both a Pod's `nodeSelector` and, if it has one, its required node affinity.
pub fn fits_node<S: AsRef<str>>(
    node_selector: impl IntoIterator<Item = (S, S)>,
    affinity: Option<&[NodeTerm]>,
    name: &str,
    labels: &impl Labels,
) -> bool {
    missing_label(node_selector, labels).is_none() && affinity.is_none_or(|terms| matches_any(terms, name, labels))
}

/// The nodes that match any term of a selector.
pub fn select_nodes<'n>(selector: NodeSelector<'_>, nodes: impl Iterator<Item = Node<'n>>) -> Vec<Node<'n>> {
    let terms: Vec<NodeTerm> = selector.node_selector_terms().iter().map(NodeTerm::of).collect();
    let is_selected =
        |node: &Node<'_>| matches_any(&terms, node.metadata().name(), &node.metadata().labels().json().as_object());
    nodes.filter(is_selected).collect()
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    #[test]
    fn an_empty_map_selects_no_pod_but_every_node() {
        let value = json!({"a": "1", "b": "2"});
        let (labels, empty): (_, [(&str, &str); 0]) = (value.as_object(), []);
        assert!(!map_selects(empty, &labels));
        assert!(fits_node(empty, None, "n", &labels));
        assert!(map_selects([("a", "1")], &labels));
        assert_eq!(missing_label([("a", "1"), ("b", "3"), ("c", "")], &labels), Some(("b", "3")));
    }

    #[test]
    fn a_node_needs_the_selector_and_one_valid_term() {
        let term = |operator: &str, values: json::Value| {
            let term = json!({"matchExpressions": [{"key": "a", "operator": operator, "values": values}]});
            NodeTerm::of(NodeSelectorTerm::of(&term))
        };
        let value = json!({"a": "5"});
        let fits = |wanted: &str, terms: &[NodeTerm]| fits_node([("a", wanted)], Some(terms), "n", &value.as_object());
        assert!(fits("5", &[term("Lt", json!(["5"])), term("In", json!(["9", "5", "1"]))]));
        assert!(!fits("6", &[term("Gt", json!(["4"]))]));
        assert!(!fits("5", &[]));
        assert!(!fits("5", &[term("NotIn", json!([])), term("Gt", json!(["1", "2"])), term("Near", json!(["5"]))]));
    }
}
