//! The commands that operate a cluster from one of its machines, such as `cox status`, `token` and `backup`.

pub mod access;
pub mod args;
pub mod backup;
pub mod certificates;
pub mod ingress_class;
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
