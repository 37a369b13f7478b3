//! The failure of an expression, with the class under which metrics count it.

use super::OutOfBudget;

/// Upstream's `error_type` of a failed check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    Compile,
    OutOfBudget,
    /// Any other failure, including a validation that is false.
    Invalid,
}

/// Why an expression has no usable result.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub kind: ErrorKind,
    pub message: String,
}

impl Error {
    /// An error of the kind [`ErrorKind::Invalid`].
    pub fn invalid(message: impl Into<String>) -> Self {
        Self { kind: ErrorKind::Invalid, message: message.into() }
    }
}

impl From<OutOfBudget> for Error {
    fn from(error: OutOfBudget) -> Self {
        Self { kind: ErrorKind::OutOfBudget, message: error.to_string() }
    }
}
