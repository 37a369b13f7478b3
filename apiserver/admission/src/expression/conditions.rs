//! The `matchConditions` of a webhook or policy.

use api::Object;
use api::rules::admission::{Purpose, Scope};
use views::List;
use views::admissionregistration::v1::MatchCondition;

use super::{Effort, Error, Evaluation, Expression, Input};

/// What all conditions of one webhook or policy may cost together.
const BUDGET: u64 = 2_500_000;

/// Compiled match conditions.
#[derive(Debug, Default)]
pub struct Conditions(Vec<Expression>);

impl Conditions {
    /// Compiles a webhook's `matchConditions`.
    pub fn compile(conditions: List<'_, MatchCondition<'_>>) -> Self {
        Self::compile_in(&Scope::new(false, false), conditions)
    }

    pub(crate) fn compile_in(scope: &Scope, conditions: List<'_, MatchCondition<'_>>) -> Self {
        Self(conditions.iter().map(|item| Expression::compile(scope, Purpose::Condition, item.expression())).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether all conditions hold. A false condition takes precedence over errors in others.
    ///
    /// # Errors
    /// A condition failed and none is false, or the budget ran out. The caller applies the failure policy.
    pub fn evaluate(&self, input: &Input<'_>, params: Option<&Object>, effort: &Effort) -> Result<bool, Error> {
        if self.is_empty() {
            return Ok(true);
        }
        let evaluation = Evaluation::new(input, params, &[], BUDGET, effort).without_namespace();
        let mut errors = Vec::new();
        for condition in &self.0 {
            match evaluation.evaluate(condition)? {
                Ok(cel::Value::Bool(false)) => return Ok(false),
                Err(error) if !errors.contains(&error) => errors.push(error),
                _ => {}
            }
        }
        match errors.len() {
            0 => Ok(true),
            1 => Err(errors.swap_remove(0)),
            _ => {
                let messages: Vec<String> = errors.into_iter().map(|error| error.message).collect();
                Err(Error::invalid(format!("[{}]", messages.join(", "))))
            }
        }
    }
}
