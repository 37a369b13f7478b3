//! Container logs in CRI's format: reading, following, rotating.

pub mod follow;
pub mod options;
pub mod rotate;

pub use kubelet_runtime::log_entry as entry;
