//! The binding of a policy: where it applies, with which parameters, and what a failed validation does.

use api::labels::Selector;
use views::admissionregistration::v1::{self, ValidatingAdmissionPolicyBindingSpec};

use crate::matching::Criteria;

/// The spec of a ValidatingAdmissionPolicyBinding or MutatingAdmissionPolicyBinding.
#[derive(Debug)]
pub struct Binding {
    pub policy: String,
    pub criteria: Criteria,
    pub params: Option<ParamRef>,
    /// Empty for mutating policies.
    pub actions: Vec<Action>,
}

views::names! {
    /// An item of `validationActions`.
    pub enum Action { Deny, Warn, Audit }
}

/// A binding's `paramRef`.
#[derive(Debug)]
pub struct ParamRef {
    pub selection: ParamSelection,
    namespace: String,
    /// `parameterNotFoundAction: Deny`.
    pub is_required: bool,
}

/// How a binding chooses its parameters.
#[derive(Debug)]
pub enum ParamSelection {
    Name(String),
    Labels(Selector),
    /// The reference is invalid for this reason.
    Invalid(String),
}

impl Binding {
    /// A mutating binding has the same fields, except for `validationActions`.
    pub fn new(spec: ValidatingAdmissionPolicyBindingSpec<'_>) -> Self {
        Self {
            policy: spec.policy_name().to_owned(),
            criteria: Criteria::of_policy(spec.match_resources()),
            params: Some(spec.param_ref()).filter(|reference| reference.is_set()).map(ParamRef::new),
            actions: spec.validation_actions().iter().filter_map(Action::parse).collect(),
        }
    }
}

impl ParamRef {
    fn new(reference: v1::ParamRef<'_>) -> Self {
        let selection = match (reference.name(), Some(reference.selector().json()).filter(|value| !value.is_null())) {
            ("", None) => ParamSelection::Invalid("one of name or selector must be provided".to_owned()),
            ("", selector) => Selector::from_label_selector(selector)
                .map_or_else(|error| ParamSelection::Invalid(error.to_string()), ParamSelection::Labels),
            (name, _) => ParamSelection::Name(name.to_owned()),
        };
        Self {
            selection,
            namespace: reference.namespace().to_owned(),
            is_required: reference.parameter_not_found_action() == "Deny",
        }
    }

    /// The namespace that holds the parameters for a request in `requested`. Empty for a cluster-scoped kind.
    ///
    /// # Errors
    /// The reference does not suit the scope of the parameters or of the request.
    pub fn namespace<'a>(&'a self, kind_is_namespaced: bool, requested: &'a str) -> Result<&'a str, &'static str> {
        match (kind_is_namespaced, self.namespace.as_str(), requested) {
            (false, "", _) => Ok(""),
            (false, ..) => Err("paramRef.namespace must not be provided for a cluster-scoped `paramKind`"),
            (true, "", "") => {
                Err("cannot use namespaced paramRef in policy binding that matches cluster-scoped resources")
            }
            (true, "", namespace) | (true, namespace, _) => Ok(namespace),
        }
    }
}
