//! The fuzzer without coverage instrumentation, for the tests.
#![cfg_attr(not(test), no_main)]

mod program;
