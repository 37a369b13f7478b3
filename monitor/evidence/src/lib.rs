//! What only a node can see, for `cox why`: how a node reads it, and how a server collects it.

pub mod canaries;
pub mod disks;
pub mod files;
pub mod server;
pub mod sockets;
