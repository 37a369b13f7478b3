//! The differential test of the controllers and the scheduler, with upstream's control plane as the oracle.
//!
//! A [`Scenario`] is a list of steps that run in one namespace, on nodes with simulated kubelets. After a step the
//! objects settle, and their state becomes a set of facts without generated names and times. A [`Record`] holds
//! upstream's facts, and a replay requires the same ones of `cox`. This crate uses none of the product's code, so
//! that a fault cannot be on both sides.

mod act;
pub mod api;
mod canary;
pub mod differential;
mod facts;
mod faults;
pub mod generate;
mod invariants;
pub mod known;
mod kubelet;
mod leaders;
mod mock;
pub mod object;
mod plane;
mod proxy;
mod record;
mod run;
mod situations;
mod step;
mod world;

pub use faults::Faults;
pub use known::Known;
pub use record::Record;
pub use run::{Outcome, Replay};
pub use step::Scenario;
