//! The second half of an App's run: applies a release, runs its hooks, verifies it, and rolls it back if it fails. It
//! also undoes drift and removes an App's objects. See docs/internals/apps.md.
//!
//! All progress is stored in Secrets of the App's namespace, so every function can be interrupted at any point, and
//! called again on any server.

mod baseline;
mod canaries;
mod checks;
mod config_hash;
mod conflicts;
mod context;
mod drift;
mod error;
mod fields;
mod findings;
mod helm;
mod hooks;
mod host_ports;
mod logs;
mod mistakes;
mod objects;
mod observer;
mod placeholders;
mod plan;
mod prerequisites;
mod progress;
mod published;
mod regressions;
mod removal;
mod repeats;
mod rights;
mod route_errors;
mod rules;
mod run;
mod safeguards;
mod sleep;
mod storage;
mod surroundings;
mod tasks;
#[cfg(test)]
mod tests;
mod verify;
mod workload;
mod write;

pub use baseline::{Baseline, Repeat, baseline, repeat};
pub use context::{Context, DEFAULT_SETTLE, DEFAULT_TIMEOUT, Outcome, validate};
pub use drift::{Corrected, DriftWatch, Kind, correct_drift};
pub use plan::is_applicable;
pub use removal::{orphan, remove};
pub use run::{MIGRATIONS_NOTE, deploy, restore, resume, rollback, short};
pub use storage::{Stored, history, images_in_use, is_deployed};
