//! `cox cluster`: creates, changes, upgrades and reboots a cluster's machines over SSH.
//!
//! A run keeps no state of its own. It gathers `facts` from the hosts and `state` from a server, and `plan` compares
//! them with the cluster `file`. So any run continues an interrupted one. On the hosts it uses the ordinary commands of
//! `cox`, and `probe`.

mod applied;
mod apply;
mod args;
mod backup_key;
mod checks;
mod commands;
mod copy;
mod drain;
mod facts;
mod file;
mod health;
mod hosts;
mod images;
mod import;
mod kept_data;
mod kubeconfig;
mod kustomize;
mod leave_out;
mod package;
mod plan;
mod probe;
mod progress;
mod reboot;
pub mod remote;
mod remove;
mod service;
mod settings;
mod ssh;
mod state;
mod target;
mod upgrade;

pub use self::args::ClusterAction;
pub use self::commands::run;
pub use self::probe::{Locate, run as probe};
