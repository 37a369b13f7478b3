//! The scheduler: a pure `decide(snapshot, pod)` made of plugins, and a thin loop that binds.

mod binder;
mod cache;
mod claims;
mod decide;
mod drivers;
mod filters;
mod findings;
mod metrics;
mod model;
mod nominations;
mod placed;
mod plan;
mod plugins;
mod preempt;
mod queue;
mod report;
mod requests;
mod reservations;
mod run;
mod shared_images;
mod signature;
#[cfg(test)]
mod tests;

pub use run::{Config, Prediction, Simulation, run};
