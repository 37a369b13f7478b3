//! Which kinds a policy is checked against, and the warnings about its expressions.

use std::collections::BTreeSet;

use api::rules::admission::Scope;
use api::{Gvk, Gvr, Object};
use json::Value;
use serde::Serialize;
use util::sort::Sort;

/// How many resources of one policy are looked up. A rule names the product of three lists.
const MAX_RESOURCES: usize = 100;

/// A kind with its OpenAPI schema, references resolved.
pub struct Typed {
    pub gvk: Gvk,
    pub schema: Object,
}

/// An item of `status.typeChecking.expressionWarnings`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Warning {
    pub field_ref: String,
    pub warning: String,
}

pub fn text<'v>(value: &'v Value, pointer: &str) -> &'v str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

pub fn items<'v>(value: &'v Value, pointer: &str) -> &'v [Value] {
    value.pointer(pointer).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

pub fn is_outdated(policy: &Value) -> bool {
    let number = |pointer: &str| policy.pointer(pointer).and_then(Value::as_i64).unwrap_or(0);
    number("/metadata/generation") > number("/status/observedGeneration")
}

/// The resources that the rules name. Subresources, and rules with a wildcard group or version, are not checked.
pub fn resources(policy: &Value) -> BTreeSet<Gvr> {
    let mut found = BTreeSet::new();
    for rule in items(policy, "/spec/matchConstraints/resourceRules") {
        let names = |pointer: &str| -> Vec<&str> {
            let all = items(rule, pointer).iter().filter_map(Value::as_str);
            all.filter(|name| !name.contains(['*', '/'])).take(MAX_RESOURCES).collect()
        };
        let (versions, resources) = (names("/apiVersions"), names("/resources"));
        for group in names("/apiGroups") {
            for version in &versions {
                let room = MAX_RESOURCES - found.len();
                found.extend(resources.iter().take(room).map(|resource| Gvr::new(group, version, resource)));
            }
        }
    }
    found
}

/// A resource's kind, from the discovery document of its group version.
pub fn kind_of(discovery: &Value, gvr: &Gvr) -> Option<Gvk> {
    let resource = items(discovery, "/resources").iter().find(|resource| text(resource, "/name") == gvr.resource)?;
    Some(Gvk::new(&gvr.group, &gvr.version, text(resource, "/kind")))
}

/// Checks each validation's `expression` and `messageExpression` against each kind.
pub fn warnings(policy: &Value, mut kinds: Vec<Typed>, params: Option<&Typed>) -> Vec<Warning> {
    kinds.order_by(|a, b| a.gvk.cmp(&b.gvk));
    let scopes: Vec<(&Gvk, Scope)> = kinds.iter().map(|kind| (&kind.gvk, scope(policy, kind, params))).collect();
    let mut warnings = Vec::new();
    for (index, validation) in items(policy, "/spec/validations").iter().enumerate() {
        for field in ["expression", "messageExpression"] {
            let Some(source) = validation.get(field).and_then(Value::as_str).filter(|text| !text.is_empty()) else {
                continue;
            };
            let issue = |(gvk, scope): &(&Gvk, Scope)| scope.check(source).err().map(|why| format!("{gvk}: {why}\n"));
            let issues: Vec<String> = scopes.iter().filter_map(issue).collect();
            if !issues.is_empty() {
                let field_ref = format!("spec.validations[{index}].{field}");
                warnings.push(Warning { field_ref, warning: issues.join("\n") });
            }
        }
    }
    warnings
}

fn scope(policy: &Value, kind: &Typed, params: Option<&Typed>) -> Scope {
    let has_params = !text(policy, "/spec/paramKind/kind").is_empty();
    let mut scope = Scope::new(has_params, true).with_object(&kind.gvk.kind, &kind.schema);
    if let Some(params) = params {
        scope = scope.with_params(&params.gvk.kind, &params.schema);
    }
    for variable in items(policy, "/spec/variables") {
        // As upstream, a variable that does not check is not reported, and has any type.
        scope.declare(text(variable, "/name"), text(variable, "/expression")).ok();
    }
    scope
}
