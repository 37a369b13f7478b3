//! Builds, image commands and the Docker Engine API, with the real Docker CLI and Compose.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod course;

/// The program under test.
const COX: &str = env!("CARGO_BIN_EXE_cox");
