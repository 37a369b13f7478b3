//! Converts a Compose project, as `docker compose config` prints it, to Kubernetes objects. No IO.
//! docs/reference/compose.md has the rules.

mod builds;
mod container;
mod context;
mod convert;
mod files;
mod images;
mod model;
mod names;
mod network;
pub mod objects;
mod storage;
mod support;
#[cfg(test)]
mod tests;

pub use builds::{Build, builds};
pub use context::{Content, File, Findings, Options, Repository};
pub use convert::{Converted, convert};
pub use images::Image;
pub use model::{Healthcheck, Project};
