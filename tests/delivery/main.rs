//! Secure delivery on real clusters: Apps, signed images, scans, load tests and failure drills.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::disallowed_methods)]

mod apps_compose;
mod apps_compose_cases;
mod apps_flow;
mod apps_helm;
mod chaos;
mod compose_docker;
mod deploy;
mod guards;
mod isolation;
mod load;
mod namespace_guards;
mod scan;
mod signatures;
mod sources;
mod trivy;
mod visitors;
mod workstation;

const COX: &str = env!("CARGO_BIN_EXE_cox");
