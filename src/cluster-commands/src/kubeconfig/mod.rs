//! The parts of `cox kubeconfig` that need a server's keys, and the contexts of labs.

pub mod create;
pub(crate) mod lab_context;
pub mod print;

use ctl::credential::shell_word as quoted;
use ctl_cluster::kubeconfig::{merge, sudo};
pub(crate) use ctl_cluster::kubeconfig::{view, warn_of_expiry};
