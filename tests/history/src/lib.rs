//! Proves or refutes what a store with etcd's API promises, from what its clients asked and were told.
//!
//! Record a [`History`], give it to [`check`]: the proof has the one order of writes that explains every answer, the
//! failure says which promise was broken and shows the piece of the history around it. Nothing here knows how a store
//! is made, so that ours and etcd can be asked the same, in simulation or as processes.

mod answers;
pub mod api;
mod choices;
mod compaction;
mod describe;
mod facts;
mod keys;
mod leases;
mod model;
mod report;
mod search;
mod sessions;
mod state;
mod times;
mod watches;
mod workload;

pub use keys::Keys;
pub use model::{
    Answer, Batch, Compare, Content, Event, History, KeyValue, Op, OpAnswer, Operation, Range, RangeAnswer, Refusal,
    Relation, Reply, Request, Target, Txn, TxnAnswer, Watch,
};
pub use report::{Failure, Promise, Violation};
pub use search::Proof;
pub use state::{Change, State};
pub use workload::{Leases, Mix, Random, Workload};

/// How much work a check may be before it gives up, for each operation and revision, and at least.
const STEPS_EACH: u64 = 200;
const STEPS_LEAST: u64 = 5_000_000;

/// Whether a store that keeps its promises could have given these answers.
///
/// The time is near linear in the history's length while few outcomes are unknown; it is bounded always:
/// [`Failure::Undecided`] says that the bound was met.
pub fn check(history: &History) -> Result<Proof, Failure> {
    let found = times::Times::new(history).and_then(|times| {
        times.check(history)?;
        sessions::check(history)?;
        let compactions = compaction::Compactions::new(history);
        compactions.check(history)?;
        let leases = leases::Leases::new(history);
        leases.check(history)?;
        let watched = watches::Watched::new(history, &times, &compactions)?;
        let facts = facts::Facts::new(history, &times)?;
        let limit = STEPS_LEAST + STEPS_EACH * (history.operations.len() as u64 + times.count());
        search::Search::new(history, times, facts, watched, leases, limit).run()
    });
    found.map_err(|stop| stop.explain(history))
}
