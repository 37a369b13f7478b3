//! The Docker Engine API on the built-in runtime. It shares the node's images, and has containers of its own.

pub mod error;
pub mod query;
