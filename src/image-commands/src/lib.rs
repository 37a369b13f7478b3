//! The commands for this node's images: `cox build`, `builder`, `image`, `docker-env` and `docker-engine`.
//!
//! They need the container runtime. What also runs on a workstation is in `ctl/images`.

pub mod app;
pub mod build;
pub mod docker;
pub mod image;
