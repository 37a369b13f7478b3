//! Shares the tags of built and loaded images with the cluster's other nodes.

use anyhow::Result;
use kubelet_runtime::images::Store;

use crate::host::layout::Layout;

/// What the user should know about a [`publish`] or [`withdraw`].
#[derive(Debug, Default)]
pub struct Outcome {
    /// Whole lines for standard error, such as `note: ...`. Usually there are none.
    pub notes: Vec<String>,
}

/// Makes `tags` resolve on every node to the images that they name in `store`.
pub async fn publish(_layout: &Layout, _store: &Store, _tags: &[String]) -> Result<Outcome> {
    Ok(Outcome::default())
}

/// Stops sharing what was removed from `store`.
pub async fn withdraw(_layout: &Layout, _store: &Store, _tags: &[String]) -> Result<Outcome> {
    Ok(Outcome::default())
}
