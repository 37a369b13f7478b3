//! A revisioned key-value store with etcd's model. It knows bytes and revisions, never kinds.
//!
//! [`Kv`] is what a reader or writer may ask; the embedded [`Store`] implements it, and so can a client of real etcd.
//! What is promised, under which faults, and how that is shown: docs/internals/store.md.

mod check;
pub mod codec;
pub mod command;
mod copier;
pub mod core;
pub mod disk;
mod driver;
pub mod engine;
mod image;
mod keeper;
pub mod keys;
pub mod kv;
mod look;
mod member;
pub mod metrics;
mod pages;
mod preallocator;
mod quota;
mod remains;
mod restore;
mod sabotage;
mod sled_state;
pub mod snapshot;
mod store;
mod survivor;
mod transfer;
pub mod untrusted;
pub mod wal;
mod watch;
mod writer;

pub use copier::copy_newest;
pub use kv::{
    Compare, CompareResult, CompareTarget, Error, Event, EventKind, KeyValue, Kv, LeaseInfo, Op, OpResponse,
    Pinned, PutRequest, RangeRequest, RangeResponse, TxnRequest, TxnResponse, WatchBatch, WatchRequest, WatchStream,
};
pub use look::{MemberState, look, look_at_member};
pub use member::{Beginning, Ending, Peers, Question, Standing};
pub use pages::read_all;
pub use remains::{Remains, remains, set_aside};
pub use restore::{has_data, restore};
pub use store::{Access, Config, Ids, Status, Store, random as random_id};
pub use survivor::{Findings, Survivor};
pub use transfer::{Receiver, is_there};

#[cfg(test)]
mod simulation;
