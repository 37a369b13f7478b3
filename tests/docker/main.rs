//! Builds, image commands and the Docker Engine API, with the real Docker CLI and Compose.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::disallowed_methods)]

mod build;
mod build_context;
mod build_files;
mod build_storage;
mod build_support;
mod buildah;
mod buildx;
mod cdi;
mod compose;
mod containers;
mod course;
mod engine;
mod image_commands;
mod images;
mod networks;
mod sharing;
mod streams;
mod tilt;
mod tour;

/// The program under test.
const COX: &str = env!("CARGO_BIN_EXE_cox");
