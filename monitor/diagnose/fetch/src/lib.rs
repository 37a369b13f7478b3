//! Reads what the `diagnose` engine needs through the Kubernetes API, with the caller's own rights. Only
//! [`unblock()`] writes.

mod app_health;
mod canaries;
mod custom;
mod evidence;
mod list;
mod observe;
mod pace;
mod parse;
mod unblock;
mod verdict;
mod watch;

pub use app_health::{AppHealth, AppState};
pub use canaries::canaries;
pub use evidence::{Question, explain, is_port_open};
pub use list::{Collection, Snapshot, custom_objects, full_snapshot, snapshot, snapshot_with};
pub use observe::{observe, standbys};
pub use unblock::{Unblocked, unblock};
pub use verdict::{Verdict, Verdicts};
pub use watch::watch;
