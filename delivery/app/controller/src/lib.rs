//! The App controller: it polls each App's source, runs what is new, and reports the result.
//! See docs/internals/apps.md.

mod account;
mod architectures;
mod background;
mod builds;
mod conditions;
mod jobs;
mod leader;
mod plan;
mod progress;
mod promoted;
mod promotion;
mod run;
mod runs;
#[cfg(test)]
mod schema_tests;
mod service;
mod shared;
mod slots;
mod timing;
mod worker;

use app_objects::{install, logs, object, settings, words};
pub use service::{Config, run};
