//! The checker is checked: histories of a store that keeps its promises pass, and every kind of lie is found.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod api;
mod cases;
mod lies;
mod reference;
mod truths;
