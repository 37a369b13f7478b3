//! Checks a history of requests to Kubernetes API servers: every response, and every watch, must fit one order of
//! events that respects real time.
//!
//! The watches give the order of the writes. The search then places each request in that order, either as the cause of
//! an event or at a state that explains its response. Values repeat, so a response alone does not identify a write.

mod events;
mod model;
mod rules;
mod search;

pub use model::{
    Change, Delete, Event, History, Key, Kind, Object, Operation, Outcome, Request, Response, Stored, Update, Watch,
};

/// Why a history is rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Violation {
    /// A watch or a list contradicts the order of the writes.
    Order(String),
    /// A response or an event fits no order. The text describes where the search got furthest.
    Unexplained(String),
    /// The search reached its limit of work.
    Undecided(String),
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Order(text) => write!(f, "the order of events is contradicted: {text}"),
            Self::Unexplained(text) => write!(f, "no order explains the responses: {text}"),
            Self::Undecided(text) => write!(f, "the search reached its limit: {text}"),
        }
    }
}

/// Returns the number of events if correct API servers could have produced `history`.
pub fn check(history: &History) -> Result<usize, Violation> {
    let log = events::Log::of(history).map_err(Violation::Order)?;
    log.check_watches_and_lists(history).map_err(Violation::Order)?;
    search::run(history, &log)?;
    Ok(log.events.len())
}
