//! The expressions of a MutatingAdmissionPolicy, and the patches that they produce.

use api::codec::{self, FieldValidation};
use api::rules::PER_REQUEST;
use api::rules::admission::Purpose;
use api::{Gvk, Object, Schema};
use json::Value;
use views::admissionregistration::v1::{self, MutatingAdmissionPolicySpec};

use super::to_json::Converter;
use super::{Preamble, Spec};
use crate::expression::{Conditions, Effort, Error, ErrorKind, Evaluation, Expression, Input, Variable};

/// A compiled MutatingAdmissionPolicy.
#[derive(Debug)]
pub struct Mutating {
    pub conditions: Conditions,
    /// `reinvocationPolicy: IfNeeded`.
    pub allows_reinvocation: bool,
    variables: Vec<Variable>,
    mutations: Vec<Mutation>,
}

/// An item of `spec.mutations`.
#[derive(Debug)]
struct Mutation {
    purpose: Purpose,
    expression: Expression,
}

/// The result of one mutation's expression.
#[derive(Debug)]
pub enum Patch {
    /// A list of JSON patch operations.
    Json(Value),
    ApplyConfiguration(Object),
}

/// Why a patch was not applied.
#[derive(Debug, thiserror::Error)]
pub enum PatchError {
    /// Subject to the failure policy.
    #[error("{0}")]
    Inapplicable(Error),
    /// A JSON patch produced something that is not of the kind. Upstream fails the request under any failure policy.
    #[error("{0}")]
    Undecodable(String),
}

impl PatchError {
    /// The class under which metrics count it.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Inapplicable(error) => error.kind,
            Self::Undecodable(_) => ErrorKind::Invalid,
        }
    }
}

impl Mutating {
    pub fn compile(spec: Spec<'_>) -> Self {
        let Preamble { conditions, variables, scope } = Preamble::compile(spec);
        let spec = MutatingAdmissionPolicySpec::of(spec.json());
        let mutation = |item: v1::Mutation<'_>| {
            let (purpose, source) = match item.patch_type() {
                "JSONPatch" => (Purpose::Patch, item.json_patch().expression()),
                _ => (Purpose::Configuration, item.apply_configuration().expression()),
            };
            Mutation { purpose, expression: Expression::compile(&scope, purpose, source) }
        };
        Self {
            conditions,
            allows_reinvocation: spec.reinvocation_policy() == "IfNeeded",
            variables,
            mutations: spec.mutations().iter().map(mutation).collect(),
        }
    }

    /// The number of mutations.
    pub fn mutations(&self) -> usize {
        self.mutations.len()
    }

    /// Evaluates one mutation. Each has its own budget and computes the variables again, since the object changes.
    ///
    /// # Errors
    /// The expression fails, or its result is not a patch.
    pub fn patch(
        &self,
        index: usize,
        input: &Input<'_>,
        params: Option<&Object>,
        effort: &Effort,
    ) -> Result<Patch, Error> {
        let Mutation { purpose, expression } =
            self.mutations.get(index).ok_or_else(|| Error::invalid("no such mutation"))?;
        let evaluation = Evaluation::new(input, params, &self.variables, PER_REQUEST, effort);
        let value = evaluation.evaluate(expression)??;
        let mut converter = Converter::new(&evaluation);
        if *purpose == Purpose::Patch {
            converter.operations(&value).map(Patch::Json).map_err(Error::invalid)
        } else {
            converter.configuration(&value).map(Patch::ApplyConfiguration).map_err(Error::invalid)
        }
    }
}

impl Patch {
    /// The patched object, without defaults. `None` if it is unchanged, also because a `test` operation failed.
    ///
    /// # Errors
    /// The patch does not fit the object or its schema.
    pub fn apply(self, object: &Object, gvk: &Gvk, schema: &Schema) -> Result<Option<Object>, PatchError> {
        let patched = match self {
            Self::ApplyConfiguration(mut configuration) => {
                configuration.remove("apiVersion");
                configuration.remove("kind");
                let merged = api::apply::overlay(schema, object, &configuration);
                merged
                    .map_err(|why| PatchError::Inapplicable(Error::invalid(format!("error applying patch: {why}"))))?
            }
            Self::Json(operations) if operations.as_array().is_some_and(Vec::is_empty) => return Ok(None),
            Self::Json(operations) => {
                let mut document = Value::Object(object.clone());
                match api::patch::json::apply_in_place(&mut document, &operations) {
                    Ok(()) => {}
                    Err(api::patch::Failure::Test { .. }) => return Ok(None),
                    Err(why) => return Err(PatchError::Inapplicable(Error::invalid(format!("JSON Patch: {why}")))),
                }
                // Unknown fields of custom resources are pruned, those of built-in kinds are errors.
                let mode = if schema.custom { FieldValidation::Ignore } else { FieldValidation::Strict };
                let decoded = codec::decode_patched(document, Vec::new(), gvk, schema, mode);
                decoded.map_err(|refusal| PatchError::Undecodable(refusal.of_decoder()))?.0
            }
        };
        Ok((patched != *object).then_some(patched))
    }
}
