//! The commands for images that also run on a workstation: `cox trust`, and `cox build`, `image load` and `image list`
//! through the API.
//!
//! This crate depends on no component. What acts on a node's own images is in `src/image-commands`.

pub mod build;
pub mod image;
mod server;
pub mod trust;
