//! Evaluates the expressions of one policy for one binding and parameter, within a cost budget.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use api::Object;
use api::rules::PER_CALL;
use apiserver_auth::objects::NAMESPACES;
use cel::{Bindings, Fault, Key, Map, Meter, Outcome, Program, Shape, Text, Value, Work};

use super::authorizer::{self, Decisions};
use super::{Effort, Error, ErrorKind, Expression, Input, Variable};
use crate::matching::requested;

/// What one `check()` of the authorizer costs. It is a limit on their number, and does not reflect CPU time.
const CHECK_COST: u64 = 350_000;

static ANY: Shape = Shape::ANY;

/// The expressions that share a budget have used it up.
#[derive(Clone, Copy, Debug)]
pub struct OutOfBudget;

impl fmt::Display for OutOfBudget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("validation failed due to running out of cost budget, no further validation rules will be run")
    }
}

/// The variables and the remaining budget of a series of expressions.
pub struct Evaluation<'a> {
    input: &'a Input<'a>,
    params: Option<&'a Object>,
    /// Match conditions see `namespaceObject` as null.
    has_namespace: bool,
    variables: &'a [Variable],
    /// Results of `variables` by index. Empty until the first one is read.
    values: RefCell<Vec<Option<Outcome<'a>>>>,
    /// `None` once it is overdrawn.
    budget: Cell<Option<u64>>,
    effort: &'a Effort,
    work: Work,
}

impl<'a> Evaluation<'a> {
    pub fn new(
        input: &'a Input<'a>,
        params: Option<&'a Object>,
        variables: &'a [Variable],
        budget: u64,
        effort: &'a Effort,
    ) -> Self {
        Self {
            input,
            params,
            has_namespace: true,
            variables,
            values: RefCell::default(),
            budget: Cell::new(Some(budget)),
            effort,
            work: if effort.is_quick() { Work::brief() } else { Work::default() },
        }
    }

    pub fn without_namespace(self) -> Self {
        Self { has_namespace: false, ..self }
    }

    /// Starts a new budget. Variables keep their values.
    pub fn reset_budget(&self, budget: u64) {
        self.budget.set(Some(budget));
    }

    /// Counts work that is done outside of expressions.
    pub fn note_work(&self, items: usize) -> Result<(), Fault> {
        self.work.note(items).inspect_err(|_| self.effort.spend(u64::MAX))
    }

    /// The expression's value, or its error.
    ///
    /// # Errors
    /// The budget is used up, so no further expression may run.
    pub fn evaluate(&self, expression: &'a Expression) -> Result<Result<Value<'a>, Error>, OutOfBudget> {
        let program = match &expression.program {
            Ok(program) => program,
            Err(why) => {
                return Ok(Err(Error { kind: ErrorKind::Compile, message: format!("compilation error: {why}") }));
            }
        };
        let outcome = self.run(program, expression.uses_authorizer);
        self.budget.get().ok_or(OutOfBudget)?;
        Ok(outcome
            .map_err(|fault| Error::invalid(format!("expression '{}' resulted in error: {fault}", expression.text))))
    }

    fn run(&self, program: &'a Program, uses_authorizer: bool) -> Outcome<'a> {
        let (Some(_), Some(left)) = (self.budget.get(), self.effort.left()) else {
            self.budget.set(None);
            return Err(Fault::Exceeded);
        };
        let checks = if uses_authorizer { PER_CALL / CHECK_COST * CHECK_COST } else { 0 };
        let meter = Meter::new(left.saturating_add(checks).min(PER_CALL), &self.work);
        let outcome = program.run_with(self, &meter);
        // Variables that were read meanwhile have taken their own cost from the budget.
        self.budget.set(self.budget.get().and_then(|budget| budget.checked_sub(meter.cost())));
        self.effort.spend(match outcome {
            Err(Fault::Exceeded) => u64::MAX,
            _ if uses_authorizer => meter.cost() % CHECK_COST,
            _ => meter.cost(),
        });
        outcome
    }

    /// The value of one of the policy's variables. It is evaluated at most once.
    fn composed(&self, index: usize) -> Outcome<'a> {
        let Variable { name, expression } = &self.variables[index];
        {
            let mut values = self.values.borrow_mut();
            values.resize(self.variables.len(), None);
            if let Some(known) = &values[index] {
                return known.clone();
            }
            values[index] = Some(Err("a variable refers to itself".into()));
        }
        let outcome = match &expression.program {
            Ok(program) => self
                .run(program, expression.uses_authorizer)
                .map_err(|fault| Fault::new(format!("composited variable {name:?} fails to evaluate: {fault}"))),
            Err(why) => Err(Fault::new(format!("composited variable {name:?} fails to compile: {why}"))),
        };
        self.values.borrow_mut()[index] = Some(outcome.clone());
        outcome
    }

    /// `variables` as a whole, without those that fail.
    fn all_composed(&self) -> Value<'a> {
        let mut entries = BTreeMap::new();
        for (index, variable) in self.variables.iter().enumerate() {
            if let Ok(value) = self.composed(index) {
                entries.insert(Key::String(Text::Borrowed(&variable.name)), value);
            }
        }
        Value::Map(Map::Values(Arc::new(entries)))
    }

    fn namespace(&self) -> Outcome<'a> {
        let (input, name) = (self.input, self.input.request.namespace);
        if !self.has_namespace || name.is_empty() || input.request.gvr == &*NAMESPACES {
            return Ok(Value::Null);
        }
        match input.namespace.get_or_init(|| input.access.objects.get(&NAMESPACES, "", name)) {
            Some(namespace) => Ok(view(Some(namespace))),
            None => Err(Fault::new(format!("namespaces {name:?} not found"))),
        }
    }

    fn decisions(&self) -> Arc<Decisions> {
        let Input { decisions, access, request, .. } = self.input;
        decisions.get_or_init(|| Arc::new(Decisions::new(access, request.user))).clone()
    }
}

fn view(object: Option<&Object>) -> Value<'_> {
    object.map_or(Value::Null, |object| Value::Map(Map::Json(object, &ANY)))
}

impl<'a> Bindings<'a> for Evaluation<'a> {
    fn variable(&self, name: &str) -> Outcome<'a> {
        let input = self.input;
        Ok(match name {
            "object" => view(input.object),
            "oldObject" => view(input.old),
            "params" => view(self.params),
            "request" => view(Some(input.attributes.get_or_init(|| requested(input.request, input.matched)))),
            "namespaceObject" => self.namespace()?,
            "authorizer" => api::rules::authorizer(self.decisions()),
            "authorizer.requestResource" => {
                api::rules::resource_check(self.decisions(), authorizer::check_of(input.request))
            }
            "variables" => self.all_composed(),
            _ => return Err(Fault::new(format!("no such attribute(s): {name}"))),
        })
    }

    fn field(&self, variable: &str, field: &str) -> Option<Outcome<'a>> {
        if variable != "variables" {
            return None;
        }
        self.variables.iter().rposition(|known| *known.name == *field).map(|index| self.composed(index))
    }
}
