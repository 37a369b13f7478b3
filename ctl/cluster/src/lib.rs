//! The commands for a cluster as a whole that also run on a workstation, and the arguments of those that do not.
//!
//! This crate depends on no component. What needs one, on a machine of the cluster, is in `src/cluster-commands`.

pub mod args;
pub mod ingress_class;
pub mod kubeconfig;
pub mod local;
pub mod status;
