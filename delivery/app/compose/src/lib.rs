//! Converts a Compose project, as `docker compose config` prints it, to Kubernetes objects. No IO.
//! docs/reference/compose.md has the rules.

mod binds;
mod builds;
mod container;
mod context;
mod convert;
mod files;
mod images;
mod migration;
mod model;
mod names;
mod network;
mod node_limits;
pub mod objects;
mod placement;
mod pod_options;
mod policies;
mod ports;
mod record;
mod storage;
mod support;
#[cfg(test)]
mod tests;

pub use builds::{Build, builds};
pub use context::{Content, File, Findings, Options, Repository};
pub use convert::{Converted, convert};
pub use files::MAX_FILES;
pub use images::{Image, PullPolicy, Pulled, pulled};
pub use model::{Healthcheck, Project};
pub use names::label;
pub use node_limits::NodeLimits;
pub use record::Record;
