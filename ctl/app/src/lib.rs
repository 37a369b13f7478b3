//! `cox app` and `cox deploy`: deploying from Git, and from a working directory.

pub mod args;
mod commands;
mod create;
pub mod deploy;
mod files;
mod flags;
mod grant;
mod health;
mod manifest;
mod outage;
mod output;
mod promote;
mod report;
mod secrets;
mod set;
mod settings;
mod variables;
mod waits;
mod webhook;

pub use commands::run;
use ctl::connection;
