//! Fails each file-system call of an operation once, with `EIO`, `EMFILE` or `ENOSPC`. Afterwards no data or image may
//! be gone, nothing may run twice, no healthy Pod may have been killed and no guard lifted, no incomplete result may
//! have been called complete, and the node must recover by itself.

#![allow(clippy::disallowed_methods)]

mod backups;
mod injector;
mod node;
mod node_operations;
mod standbys;
mod sweep;

const COX: &str = env!("CARGO_BIN_EXE_cox");
