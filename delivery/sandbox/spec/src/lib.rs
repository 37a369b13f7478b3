//! What untrusted work is and what it may use: a command, its limits and its network. The crate `sandbox` enforces
//! them on a node. A workstation has no sandbox, and runs the same commands as the user.

pub mod build;
pub mod command;
pub mod egress;
pub mod limits;
pub mod network;

pub use command::{Command, Error, Loopback, Output, SECRETS, find};
pub use egress::Egress;
pub use limits::{Exceeded, Limits};
pub use network::{Dns, Network, Restriction, parse_range};
