//! One resource rule: operations, groups, versions, resources, scope and names.

use api::Gvr;
use views::admissionregistration::v1::NamedRuleWithOperations;

use super::attributes::{is_namespace, name_of};
use crate::{Operation, Request};

/// A compiled `RuleWithOperations` or `NamedRuleWithOperations`.
#[derive(Debug)]
pub struct Rule {
    operations: Vec<Operation>,
    groups: Vec<Box<str>>,
    versions: Vec<Box<str>>,
    resources: Vec<Pattern>,
    scope: Scope,
    /// Empty for any name.
    names: Vec<Box<str>>,
}

/// `pods`, `pods/log`, `*/scale`. A subresource of `*` also matches the resource itself.
#[derive(Debug)]
struct Pattern {
    resource: Box<str>,
    subresource: Box<str>,
}

#[derive(Clone, Copy, Debug)]
enum Scope {
    All,
    Cluster,
    Namespaced,
}

impl Rule {
    pub fn new(rule: NamedRuleWithOperations<'_>) -> Self {
        let all = [Operation::Create, Operation::Update, Operation::Delete, Operation::Connect];
        let is_listed = |operation: &Operation| rule.operations().iter().any(|name| covers(name, operation.as_str()));
        let pattern = |name: &str| {
            let (resource, subresource) = name.split_once('/').unwrap_or((name, ""));
            Pattern { resource: resource.into(), subresource: subresource.into() }
        };
        Self {
            operations: all.into_iter().filter(is_listed).collect(),
            groups: rule.api_groups().iter().map(Box::from).collect(),
            versions: rule.api_versions().iter().map(Box::from).collect(),
            resources: rule.resources().iter().map(pattern).collect(),
            scope: match rule.scope() {
                "Cluster" => Scope::Cluster,
                "Namespaced" => Scope::Namespaced,
                _ => Scope::All,
            },
            names: rule.resource_names().iter().map(Box::from).collect(),
        }
    }

    /// The plural names in the rule, `*` included.
    pub fn resources(&self) -> impl Iterator<Item = &str> {
        self.resources.iter().map(|pattern| &*pattern.resource)
    }

    /// Ignores scope and names. With `equivalent`, also ignores what differs between versions of a resource.
    pub fn may_match(&self, operation: Operation, gvr: &Gvr, subresource: &str, equivalent: bool) -> bool {
        let named =
            |pattern: &Pattern| covers(&pattern.resource, &gvr.resource) && covers(&pattern.subresource, subresource);
        self.operations.contains(&operation)
            && self.resources.iter().any(named)
            && (equivalent || any_covers(&self.versions, &gvr.version))
            // Only Events are served in two groups.
            && (any_covers(&self.groups, &gvr.group) || (equivalent && gvr.resource == "events"))
    }

    /// Whether the request would match if it had been made for `gvr`.
    pub fn matches(&self, request: &Request<'_>, gvr: &Gvr) -> bool {
        let is_namespaced = || !request.namespace.is_empty() && !is_namespace(gvr);
        self.may_match(request.operation, gvr, request.subresource, false)
            && match self.scope {
                Scope::All => true,
                Scope::Cluster => !is_namespaced(),
                Scope::Namespaced => is_namespaced(),
            }
            && (self.names.is_empty() || self.names.iter().any(|name| **name == *name_of(request)))
    }
}

fn covers(pattern: &str, value: &str) -> bool {
    pattern == "*" || pattern == value
}

fn any_covers(patterns: &[Box<str>], value: &str) -> bool {
    patterns.iter().any(|pattern| covers(pattern, value))
}
