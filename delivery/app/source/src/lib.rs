//! The first half of an App's run: from a Git revision, a chart or a directory to a release. It polls, fetches, tests,
//! builds, renders and decrypts, in a child process. See docs/internals/apps.md.

mod artifacts;
mod build;
mod chart;
pub mod child;
mod cluster;
mod directory;
mod error;
mod generate;
mod git;
mod images;
mod input;
mod job;
mod parent;
mod pipeline;
mod programs;
mod protocol;
pub mod remote;
mod render;
mod state;
mod tree;
pub mod untrusted;
mod url;
mod validate;
mod versions;

pub use cluster::service_hosts;
pub use generate::had_manifests;
pub use images::rename_image;
pub use input::{Cluster, Index, Input, Owner, SecretData, Secrets, Source, Variant};
pub use job::Node;
pub use parent::{Prepared, poll, prepare, prepare_with_variants, prepare_without_build};
pub use state::{remove, stored};
pub use validate::{validate, validate_directory};
