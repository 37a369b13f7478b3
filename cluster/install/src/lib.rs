//! Puts a node on a machine and takes it off: `cox install`, `uninstall`, `down` and `reset`.

pub mod down;
pub mod reset;
pub mod service;
pub mod supervisor;
