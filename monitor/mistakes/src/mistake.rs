//! One finding: where it is, what it breaks, and how to fix it.

use serde::Serialize;

/// The way in which a mistake comes about. The names appear in JSON output, so they must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
pub enum Mechanism {
    /// A name, key, label or port that refers to nothing.
    UnresolvedReference,
    /// A value in the wrong unit, encoding or syntax.
    WrongValue,
    /// Two things want one port, path, name or volume.
    Conflict,
    /// An account or a user lacks a right.
    MissingRight,
    /// Settings that are each valid, and cannot work together.
    Contradiction,
}

/// The symptom that a mistake causes, by which a diagnosis tells whether it explains a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// The API server refuses the object, or its Pods.
    Refused,
    /// A Pod finds no node, or a claim no volume.
    NotScheduled,
    /// A container cannot be created or started, or is killed at once.
    NotStarted,
    /// The app gets a wrong or no value, file or address, so it may crash, log errors or fail its probes.
    WrongInput,
    /// A probe cannot succeed, or kills the app.
    ProbeFails,
    /// Requests do not reach the app, or reach the wrong one.
    Unreachable,
    /// The app's requests to the Kubernetes API are refused.
    Forbidden,
    /// A Job, a rollout, a drain or an autoscaler never finishes or acts.
    Stuck,
    /// Data or a setting is silently lost or ignored.
    Ignored,
    /// Two Pods write the same files. An app that locks them fails, and another may corrupt them.
    SecondWriter,
}

/// How sure it is that the author did not mean it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Certainty {
    /// Working apps have this too. It is the cause only of an observed failure that it fits, and otherwise a guess.
    Possible,
    /// It is reported even if nothing has failed yet.
    Certain,
}

/// One step of the path to a field.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    Field(String),
    Index(usize),
}

/// A mistake in one object. Its texts hold names from the objects, so callers remove control characters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mistake {
    /// The check's name, such as `memory-in-millibytes`. It appears in output, so it must not change.
    pub check: &'static str,
    pub mechanism: Mechanism,
    pub effect: Effect,
    pub certainty: Certainty,
    /// From the object's root to the field, or to where an absent field belongs.
    pub path: Vec<Step>,
    /// The container that it concerns, if one.
    pub container: Option<String>,
    /// What is wrong and what follows from it, in one line that does not name the object itself.
    pub text: String,
    /// The change that cures it.
    pub fix: String,
    /// A failing app's log supports a [`Certainty::Possible`] mistake if it has one of these, in any case: the path,
    /// the variable, or words such as `password`. Empty if the effect alone is enough.
    pub clues: Vec<String>,
}
