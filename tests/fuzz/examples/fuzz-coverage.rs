//! The fuzzer that `cargo xtask fuzz` builds with coverage instrumentation.
//!
//! As an example it does not replace `target/debug/fuzz`, and its dependencies get the features of a build with tests.
#![cfg_attr(not(test), no_main)]

#[path = "../src/program.rs"]
mod program;
