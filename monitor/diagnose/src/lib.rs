//! Explains why Kubernetes objects are unhealthy: objects, events and the time in, chains of causes out.
//!
//! The crate does no IO and reads no clock. Fill a [`World`] with the kinds in [`SOURCES`], and query it through an
//! [`Engine`]. Log lines and revision differences need [`Evidence`], which `diagnose-fetch` collects on request.

mod blocking;
mod cause;
mod changes;
mod checks;
mod claims;
mod containers;
mod data_risks;
mod dependencies;
mod engine;
mod evidence;
mod graph;
mod inside;
mod kinds;
mod logs;
mod lookups;
mod notices;
mod observed;
mod outgoing;
mod overview;
mod piles;
mod recent;
mod redact;
mod render;
mod rights;
mod rules;
mod settings;
mod sources;
mod standby;
#[cfg(test)]
mod tests;
mod text;
mod time;
mod versions;
mod world;

pub use blocking::{blocks_rollout, has_not_started};
pub use cause::{Cause, Health, Reason};
pub use changes::{Revision, template_changes};
pub use claims::ClaimUsers;
pub use engine::{Engine, Style};
pub use evidence::{Evidence, ListRequest, LogRequest, Need, PortRequest, telling_lines};
pub use graph::{Graph, GraphNode};
pub use notices::headline;
pub use observed::Observations;
pub use redact::{Redactor, secrets_of};
pub use render::render;
pub use rules::app::Idle;
pub use sources::{APP, GATEWAY, ROUTES, SOURCES, Source, kind_name};
pub use standby::StandbyCopy;
pub use text::clean;
pub use versions::{hide_in_change, hide_in_versions};
pub use world::{Change, Key, Object, World};
