//! The commands that operate a cluster from one of its machines, such as `cox status`, `token` and `backup`.
//!
//! They act on its data directory, and need the components. What also runs on a workstation is in `ctl/cluster`.

pub mod access;
pub mod backup;
pub mod certificates;
pub mod kubeconfig;
pub mod lab;
pub mod member;
pub mod rotate_ca;
pub mod secrets;
mod session;
pub mod settings;
pub mod status;
pub mod token;
pub mod volume;

use ctl_cluster::args;
