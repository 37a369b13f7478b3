//! Node selector terms, and the requirements that they share with label selectors. Nothing here validates names.

use api::labels::Labels;
use views::List;
use views::core::v1::{Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};

/// An operator with its values, which are sorted.
#[derive(Clone, Debug, PartialEq)]
pub enum Test {
    In(Vec<String>),
    NotIn(Vec<String>),
    Exists,
    DoesNotExist,
    Gt(i64),
    Lt(i64),
}

/// One condition on one label or field.
#[derive(Clone, Debug, PartialEq)]
pub struct Requirement {
    pub key: String,
    pub test: Test,
}

impl Requirement {
    /// `None` for an unknown operator, or a comparison without a number.
    pub fn parse(key: &str, operator: &str, values: &[String]) -> Option<Self> {
        let number = || values.first().and_then(|value| value.parse().ok());
        let sorted = || {
            let mut values = values.to_vec();
            values.sort_unstable();
            values
        };
        let test = match operator {
            "In" => Test::In(sorted()),
            "NotIn" => Test::NotIn(sorted()),
            "Exists" => Test::Exists,
            "DoesNotExist" => Test::DoesNotExist,
            "Gt" => Test::Gt(number()?),
            "Lt" => Test::Lt(number()?),
            _ => return None,
        };
        Some(Self { key: key.to_owned(), test })
    }

    /// As [`Requirement::parse`], from a view.
    pub fn of(requirement: NodeSelectorRequirement<'_>) -> Option<Self> {
        let values: Vec<String> = requirement.values().iter().map(str::to_owned).collect();
        Self::parse(requirement.key(), requirement.operator(), &values)
    }

    /// Whether it holds for this value of its key. `None` means that the key is absent.
    pub fn holds(&self, value: Option<&str>) -> bool {
        let number = || value.and_then(|value| value.parse::<i64>().ok());
        let is_in = |values: &[String]| value.is_some_and(|it| values.binary_search_by(|v| v.as_str().cmp(it)).is_ok());
        match &self.test {
            Test::In(values) => is_in(values),
            Test::NotIn(values) => !is_in(values),
            Test::Exists => value.is_some(),
            Test::DoesNotExist => value.is_none(),
            Test::Gt(bound) => number().is_some_and(|n| n > *bound),
            Test::Lt(bound) => number().is_some_and(|n| n < *bound),
        }
    }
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
        let parse = |list: List<'_, NodeSelectorRequirement<'_>>| list.iter().map(Requirement::of).collect();
        Self::new(parse(term.match_expressions()), parse(term.match_fields()))
    }

    /// Whether it matches the node with this name and these labels. The only field is `metadata.name`.
    pub fn matches(&self, name: &str, labels: &impl Labels) -> bool {
        let Some((on_labels, on_fields)) = &self.0 else { return false };
        on_labels.iter().all(|it| it.holds(labels.get(&it.key)))
            && on_fields.iter().all(|it| it.key == "metadata.name" && it.holds(Some(name)))
    }
}

/// The nodes that match any term of a selector.
pub fn select_nodes<'n>(selector: NodeSelector<'_>, nodes: impl Iterator<Item = Node<'n>>) -> Vec<Node<'n>> {
    let terms: Vec<NodeTerm> = selector.node_selector_terms().iter().map(NodeTerm::of).collect();
    let is_selected = |node: &Node<'_>| {
        terms.iter().any(|term| term.matches(node.metadata().name(), &node.metadata().labels().json().as_object()))
    };
    nodes.filter(is_selected).collect()
}
