//! Which kinds a policy is checked against, and the warnings about its expressions.

use std::collections::BTreeSet;

use api::rules::admission::Scope;
use api::{Gvk, Gvr, Object};
use serde::Serialize;
use util::sort::Sort;
use views::admissionregistration::v1::ValidatingAdmissionPolicy;
use views::meta::v1::APIResourceList;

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

pub fn is_outdated(policy: ValidatingAdmissionPolicy<'_>) -> bool {
    policy.metadata().generation().unwrap_or(0) > policy.status().observed_generation().unwrap_or(0)
}

/// The resources that the rules name. Subresources, and rules with a wildcard group or version, are not checked.
pub fn resources(policy: ValidatingAdmissionPolicy<'_>) -> BTreeSet<Gvr> {
    let mut found = BTreeSet::new();
    for rule in policy.spec().match_constraints().resource_rules() {
        let [groups, versions, resources] = [rule.api_groups(), rule.api_versions(), rule.resources()].map(|names| {
            names.iter().filter(|name| !name.contains(['*', '/'])).take(MAX_RESOURCES).collect::<Vec<&str>>()
        });
        for group in groups {
            for version in &versions {
                let room = MAX_RESOURCES - found.len();
                found.extend(resources.iter().take(room).map(|resource| Gvr::new(group, version, resource)));
            }
        }
    }
    found
}

/// A resource's kind, from the discovery document of its group version.
pub fn kind_of(discovery: APIResourceList<'_>, gvr: &Gvr) -> Option<Gvk> {
    let resource = discovery.resources().iter().find(|resource| resource.name() == gvr.resource)?;
    Some(Gvk::new(&gvr.group, &gvr.version, resource.kind()))
}

/// Checks each validation's `expression` and `messageExpression` against each kind.
pub fn warnings(policy: ValidatingAdmissionPolicy<'_>, mut kinds: Vec<Typed>, params: Option<&Typed>) -> Vec<Warning> {
    kinds.order_by(|a, b| a.gvk.cmp(&b.gvk));
    let scopes: Vec<(&Gvk, Scope)> = kinds.iter().map(|kind| (&kind.gvk, scope(policy, kind, params))).collect();
    let mut warnings = Vec::new();
    for (index, validation) in policy.spec().validations().iter().enumerate() {
        let sources = [("expression", validation.expression()), ("messageExpression", validation.message_expression())];
        for (field, source) in sources.into_iter().filter(|(_, source)| !source.is_empty()) {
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

fn scope(policy: ValidatingAdmissionPolicy<'_>, kind: &Typed, params: Option<&Typed>) -> Scope {
    let has_params = !policy.spec().param_kind().kind().is_empty();
    let mut scope = Scope::new(has_params, true).with_object(&kind.gvk.kind, &kind.schema);
    if let Some(params) = params {
        scope = scope.with_params(&params.gvk.kind, &params.schema);
    }
    for variable in policy.spec().variables() {
        // As upstream, a variable that does not check is not reported, and has any type.
        scope.declare(variable.name(), variable.expression()).ok();
    }
    scope
}
