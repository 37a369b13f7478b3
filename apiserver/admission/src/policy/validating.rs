//! The expressions of a ValidatingAdmissionPolicy.

use api::rules::PER_REQUEST;
use api::rules::admission::Purpose;
use api::{Object, Reason};
use views::admissionregistration::v1::{self, AuditAnnotation, ValidatingAdmissionPolicySpec};

use super::{Preamble, Spec};
use crate::expression::{Conditions, Effort, Error, ErrorKind, Evaluation, Expression, Input, OutOfBudget, Variable};

/// A longer result of a `messageExpression` is not used.
const MAX_MESSAGE: usize = 5 << 10;
/// A longer value of an audit annotation is truncated.
const MAX_ANNOTATION: usize = 10 << 10;

/// A compiled ValidatingAdmissionPolicy.
#[derive(Debug)]
pub struct Validating {
    conditions: Conditions,
    variables: Vec<Variable>,
    validations: Vec<Validation>,
    annotations: Vec<Annotation>,
}

#[derive(Debug)]
struct Validation {
    condition: Expression,
    message_expression: Option<Expression>,
    /// Used if there is no `message_expression`, or it gives no usable message.
    message: String,
    reason: Reason,
}

#[derive(Debug)]
struct Annotation {
    key: String,
    value: Expression,
}

/// The result of a policy for one binding and parameter, before the failure policy and the actions are applied.
#[derive(Debug, Default)]
pub struct Verdict {
    pub failures: Vec<Failure>,
    /// Keys and values for the audit log.
    pub annotations: Vec<(String, String)>,
    /// Errors of `valueExpression`s. Unless ignored, they deny the request whatever the binding's actions are.
    pub annotation_errors: Vec<Error>,
}

/// A validation that is false, or an error.
#[derive(Debug)]
pub struct Failure {
    /// The index in `spec.validations`; 0 for an error that concerns the whole policy.
    pub index: usize,
    pub message: String,
    pub reason: Reason,
    pub kind: ErrorKind,
    /// Errors are subject to the failure policy.
    pub is_error: bool,
}

impl Failure {
    fn error(index: usize, Error { kind, message }: Error) -> Self {
        Self { index, message, reason: Reason::Invalid, kind, is_error: true }
    }
}

impl Validating {
    pub fn compile(spec: Spec<'_>) -> Self {
        let Preamble { conditions, variables, scope } = Preamble::compile(spec);
        let spec = ValidatingAdmissionPolicySpec::of(spec.json());
        let validation = |item: v1::Validation<'_>| {
            let expression = item.expression();
            let message_expression = Some(item.message_expression()).filter(|source| !source.is_empty());
            Validation {
                condition: Expression::compile(&scope, Purpose::Condition, expression),
                message_expression: message_expression.map(|text| Expression::compile(&scope, Purpose::Message, text)),
                message: match item.message().trim() {
                    "" => format!("failed expression: {}", expression.trim()),
                    message => message.to_owned(),
                },
                reason: match item.reason() {
                    "Forbidden" => Reason::Forbidden,
                    "Unauthorized" => Reason::Unauthorized,
                    "RequestEntityTooLarge" => Reason::RequestEntityTooLarge,
                    _ => Reason::Invalid,
                },
            }
        };
        let annotation = |item: AuditAnnotation<'_>| Annotation {
            key: item.key().to_owned(),
            value: Expression::compile(&scope, Purpose::Annotation, item.value_expression()),
        };
        Self {
            conditions,
            variables,
            validations: spec.validations().iter().map(validation).collect(),
            annotations: spec.audit_annotations().iter().map(annotation).collect(),
        }
    }

    /// Evaluates the match conditions and, if they hold, every validation and audit annotation.
    pub fn evaluate(&self, input: &Input<'_>, params: Option<&Object>, effort: &Effort) -> Verdict {
        let verdict = match self.conditions.evaluate(input, params, effort) {
            Ok(true) => {
                let evaluation = Evaluation::new(input, params, &self.variables, PER_REQUEST, effort);
                self.validate(&evaluation).map_err(Error::from)
            }
            Ok(false) => Ok(Verdict::default()),
            Err(error) => Err(error),
        };
        verdict.unwrap_or_else(|error| Verdict { failures: vec![Failure::error(0, error)], ..Verdict::default() })
    }

    fn validate<'a>(&'a self, evaluation: &Evaluation<'a>) -> Result<Verdict, OutOfBudget> {
        let mut verdict = Verdict::default();
        for (index, validation) in self.validations.iter().enumerate() {
            match evaluation.evaluate(&validation.condition)? {
                Ok(cel::Value::Bool(true)) => {}
                Ok(_) => {
                    let (message, reason) = (validation.message.clone(), validation.reason);
                    verdict.failures.push(Failure {
                        index,
                        message,
                        reason,
                        kind: ErrorKind::Invalid,
                        is_error: false,
                    });
                }
                Err(error) => verdict.failures.push(Failure::error(index, error)),
            }
        }
        // Messages get what the validations have left of the budget.
        for failure in verdict.failures.iter_mut().filter(|failure| !failure.is_error) {
            let Some(expression) = &self.validations[failure.index].message_expression else { continue };
            match evaluation.evaluate(expression) {
                Ok(Ok(cel::Value::String(text))) if is_message(text.trim()) => {
                    text.trim().clone_into(&mut failure.message);
                }
                Ok(_) => {}
                Err(error) => {
                    *failure =
                        Failure::error(failure.index, Error::invalid(format!("failed messageExpression: {error}")))
                }
            }
        }
        evaluation.reset_budget(PER_REQUEST);
        for Annotation { key, value } in &self.annotations {
            match evaluation.evaluate(value)? {
                Ok(cel::Value::String(text)) if !text.trim().is_empty() => {
                    verdict.annotations.push((key.clone(), truncated(text.trim()).to_owned()));
                }
                Ok(cel::Value::String(_) | cel::Value::Null) => {}
                Ok(other) => verdict.annotation_errors.push(Error::invalid(format!(
                    "valueExpression '{}' resulted in unsupported return type: {}. \
                     Return type must be either string or null.",
                    value.text,
                    other.type_name()
                ))),
                Err(error) => verdict.annotation_errors.push(error),
            }
        }
        Ok(verdict)
    }
}

fn is_message(text: &str) -> bool {
    !text.is_empty() && text.len() <= MAX_MESSAGE && !text.contains('\n')
}

fn truncated(text: &str) -> &str {
    let end = (0..=MAX_ANNOTATION.min(text.len())).rev().find(|end| text.is_char_boundary(*end));
    &text[..end.unwrap_or(0)]
}
