//! CEL expressions of admission policies and match conditions: their variables, cost limits and error messages.
//!
//! Expressions read the decoded objects in place. `request`, `namespaceObject`, `authorizer` and a policy's
//! `variables` are built when an expression first reads them.

mod authorizer;
mod conditions;
mod error;
mod evaluation;

use std::cell::Cell;
use std::sync::{Arc, OnceLock};

use api::Object;
use api::rules::admission::{Purpose, Scope, Wrong};
use apiserver_auth::{Authorizer, Objects};
use cel::Program;

use crate::Request;
use crate::matching::Matched;

pub use conditions::Conditions;
pub use error::{Error, ErrorKind};
pub(crate) use evaluation::{Evaluation, OutOfBudget};

/// The cost that one request may spend on a request thread: about a millisecond.
pub const QUICK_COST: u64 = 50_000;

/// What expressions can read of one request, in one version. Reuse it for all policies that match in that version.
pub struct Input<'a> {
    request: &'a Request<'a>,
    matched: &'a Matched,
    object: Option<&'a Object>,
    old: Option<&'a Object>,
    access: &'a Access,
    attributes: OnceLock<Object>,
    namespace: OnceLock<Option<Arc<Object>>>,
    decisions: OnceLock<Arc<authorizer::Decisions>>,
}

/// The parts of the API server that expressions use.
#[derive(Clone)]
pub struct Access {
    pub authorizer: Arc<dyn Authorizer>,
    pub objects: Arc<dyn Objects>,
}

impl<'a> Input<'a> {
    /// `object` and `old` are the request's objects in the version of `matched`.
    pub fn new(
        request: &'a Request<'a>,
        matched: &'a Matched,
        object: Option<&'a Object>,
        old: Option<&'a Object>,
        access: &'a Access,
    ) -> Self {
        let (attributes, namespace, decisions) = Default::default();
        Self { request, matched, object, old, access, attributes, namespace, decisions }
    }
}

/// How long an evaluation may occupy its thread. Evaluation has no side effects, so the caller tries it quickly first
/// and, if that is not enough, discards the result and repeats it on another thread.
#[derive(Debug)]
pub struct Effort(Cell<Allowance>);

#[derive(Clone, Copy, Debug)]
enum Allowance {
    Full,
    Quick(u64),
    Exhausted,
}

impl Effort {
    /// Only upstream's cost limits apply.
    pub fn full() -> Self {
        Self(Cell::new(Allowance::Full))
    }

    /// Gives up after this cost.
    pub fn quick(cost: u64) -> Self {
        Self(Cell::new(Allowance::Quick(cost)))
    }

    /// The cost that is left, or `None` if the evaluation gave up and its result is meaningless.
    pub fn left(&self) -> Option<u64> {
        match self.0.get() {
            Allowance::Full => Some(u64::MAX),
            Allowance::Quick(left) => Some(left),
            Allowance::Exhausted => None,
        }
    }

    fn is_quick(&self) -> bool {
        !matches!(self.0.get(), Allowance::Full)
    }

    fn spend(&self, cost: u64) {
        if let Allowance::Quick(left) = self.0.get() {
            self.0.set(left.checked_sub(cost).map_or(Allowance::Exhausted, Allowance::Quick));
        }
    }
}

/// A compiled expression. One that does not compile fails when it is evaluated.
#[derive(Debug)]
pub(crate) struct Expression {
    pub text: Box<str>,
    program: Result<Program, String>,
    uses_authorizer: bool,
}

/// An item of a policy's `variables`.
#[derive(Debug)]
pub(crate) struct Variable {
    name: Box<str>,
    expression: Expression,
}

impl Expression {
    pub fn compile(scope: &Scope, purpose: Purpose, text: &str) -> Self {
        Self::new(text, scope.compile(purpose, text))
    }

    fn new(text: &str, compiled: Result<Program, Wrong>) -> Self {
        let program = compiled.map_err(|(Wrong::Invalid(why) | Wrong::Fails(why))| why);
        let uses = |name: &str| program.as_ref().is_ok_and(|program| program.uses_variable(name));
        let uses_authorizer = uses("authorizer") || uses("authorizer.requestResource");
        Self { text: text.into(), program, uses_authorizer }
    }
}

impl Variable {
    /// Compiles a variable and adds it to the scope of later expressions.
    pub fn declare(scope: &mut Scope, name: &str, text: &str) -> Self {
        Self { name: name.into(), expression: Expression::new(text, scope.declare(name, text)) }
    }
}
