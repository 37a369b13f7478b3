//! The scheduler: a pure `decide(snapshot, pod)` made of plugins, and a thin loop that binds.

mod binder;
mod cache;
mod claims;
mod decide;
mod drivers;
mod findings;
mod metrics;
mod model;
mod plugins;
mod preempt;
mod queue;
mod run;
mod shared_images;
mod signature;

pub use run::{Config, run};
