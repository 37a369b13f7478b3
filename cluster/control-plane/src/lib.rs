//! Starts a server's components, and serves the requests of `cox member` and `cox secrets`.

pub mod admin_client;
mod changes;
pub mod components;
pub mod encryption;
mod handler;
mod hooks;
mod images;
mod local;
pub mod members;
mod monitor;
pub mod overview;
mod recovery;
mod refusals;
pub mod request;
