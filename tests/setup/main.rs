//! End-to-end tests of `cox cluster`, on blank hosts with real sshd and sudo.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

mod changes;
mod checks;
mod create;
mod data;
mod databases;
mod import;
mod kustomize;
mod reboot;
mod removal;
mod secrets;
mod support;
mod upgrade;
mod workstation;
