//! What a run needs of a node, and what the node gets of the run. The crate `app-build` implements it, so that this one
//! also works on a machine without a container runtime.

use std::any::Any;
use std::sync::Arc;

pub use app_compose::{PullPolicy, Pulled};
use futures::future::LocalBoxFuture;
use sandbox_spec::{Command, Network, Output};

pub use crate::artifacts::Artifact;
pub use crate::build::{Built, SharedBy, TEST_STAGE, image_stages, is_test};
pub use crate::compose::{ReadImage, Unread};
pub use crate::error::{Error, Result};
pub use crate::inspect::{built as describe_image, pulled as describe_pulled_image};
pub use crate::job::Job;
pub use crate::promoted::Reused;
use crate::protocol::{Message, send};
pub use crate::tree::{Tree, split as split_path};
use crate::{Index, Variant};

/// The node that a run works on.
pub trait Node {
    /// Connects sandboxes and build steps.
    fn network(&self) -> Arc<dyn Network>;
    /// Runs a program to its end in a sandbox. Dropping the future kills it.
    fn run(&self, command: Command) -> LocalBoxFuture<'_, std::result::Result<Output, sandbox_spec::Error>>;
    /// Runs every `test` stage, and then builds every image. It starts those steps of `job`, also if it fails early,
    /// and calls [`report_built`] for each image in order.
    fn build<'a>(
        &'a self,
        job: &'a Job,
        tree: &'a Tree,
        artifacts: &'a [Artifact],
        shared_by: SharedBy,
    ) -> LocalBoxFuture<'a, Result<Vec<Built>>>;
    /// Describes and pushes a promoted image, as if it had been built from these stages of `artifact`.
    fn reuse<'a>(
        &'a self,
        job: &'a Job,
        artifact: &'a Artifact,
        stages: &'a [dockerfile::ast::Stage],
        image: &'a Reused,
    ) -> LocalBoxFuture<'a, Result<Built>>;
    /// Reads the configuration of images that Pods will pull. There is a result for each, in their order.
    fn read_images<'a>(&'a self, job: &'a Job, images: &'a [Pulled]) -> LocalBoxFuture<'a, Vec<ReadImage>>;
    /// Has the kernel kill this process if it needs more memory, until the result is dropped.
    fn limit_memory(&self, bytes: u64) -> anyhow::Result<Box<dyn Any>>;
    /// Pushes indexes to the registry of `spec.push`.
    fn push_indexes<'a>(&'a self, job: &'a Job, indexes: &'a [Index]) -> LocalBoxFuture<'a, Result<()>>;
}

/// Tells the process that started the run that an image is in the store.
pub fn report_built(variant: Variant) {
    send(&Message::Built(variant));
}
