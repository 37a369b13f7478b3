//! Admission policies, compiled and evaluated for one binding and parameter at a time. Evaluation has no side effects.

mod binding;
mod mutating;
mod to_json;
mod validating;

use api::rules::admission::Scope;
use api::{Gvk, meta};
use views::List;
use views::admissionregistration::v1::{self, MatchCondition, MatchResources, ParamKind};

use crate::expression::{Conditions, Variable};

pub use binding::{Action, Binding, ParamRef, ParamSelection};
pub use mutating::{Mutating, Patch, PatchError};
pub use validating::{Failure, Validating, Verdict};

views::view! {
    /// What the specs of both kinds of policy have in common.
    pub struct Spec<'a> {
        param_kind: ParamKind<'a> = "paramKind",
        failure_policy: &'a str = "failurePolicy",
        match_constraints: MatchResources<'a> = "matchConstraints",
        match_conditions: List<'a, MatchCondition<'a>> = "matchConditions",
        variables: List<'a, v1::Variable<'a>>,
    }
}

/// The kind of a policy's parameters, if it has any.
pub fn param_kind(spec: Spec<'_>) -> Option<Gvk> {
    let kind = Some(spec.param_kind()).filter(|kind| kind.is_set())?;
    let (group, version) = meta::split_api_version(kind.api_version()).unwrap_or_default();
    Some(Gvk::new(group, version, kind.kind()))
}

/// Whether errors are ignored (`failurePolicy: Ignore`) instead of denying the request.
pub fn ignores_errors(spec: Spec<'_>) -> bool {
    spec.failure_policy() == "Ignore"
}

/// What both kinds of policy compile first.
struct Preamble {
    conditions: Conditions,
    variables: Vec<Variable>,
    /// The scope of the remaining expressions.
    scope: Scope,
}

impl Preamble {
    fn compile(spec: Spec<'_>) -> Self {
        let has_params = param_kind(spec).is_some();
        let conditions = Conditions::compile_in(&Scope::new(has_params, false), spec.match_conditions());
        let mut scope = Scope::new(has_params, true);
        let declare = |item: v1::Variable<'_>| Variable::declare(&mut scope, item.name(), item.expression());
        let variables = spec.variables().iter().map(declare).collect();
        Self { conditions, variables, scope }
    }
}
