//! The App controller: it polls each App's source, runs what is new, and reports the result.
//! See docs/internals/apps.md.

mod account;
mod architectures;
mod background;
mod builds;
mod conditions;
pub mod install;
mod jobs;
mod leader;
pub mod logs;
pub mod object;
mod plan;
mod progress;
mod run;
mod runs;
mod service;
pub mod settings;
mod shared;
mod slots;
mod timing;
pub mod words;
mod worker;

pub use service::{Config, run};

/// Owns what the controller applies as itself: the CRD, its roles and the logs of runs.
const FIELD_MANAGER: &str = "cox-apps";
