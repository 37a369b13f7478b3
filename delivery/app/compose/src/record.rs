//! What a workload records for the App's next release.

use app::{ComposeWorkload, Surroundings};
use serde::{Deserialize, Serialize};

use crate::images::Image;

/// The content of [`app::COMPOSE_ANNOTATION`].
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Record {
    /// The project's own name, by which `cox deploy` recognizes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// The pulled image as it was read. Like Docker's cache, it saves a request to the registry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<Image>,
    /// The mounted directories of the claim for bind mounts. They may have data, so they stay there.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub directories: Vec<String>,
    /// The claims that it mounts read-only, and that the node may fill through a mount of its own.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub filled_claims: Vec<String>,
}

impl Record {
    /// A workload from before the migration has at most the project's name.
    pub fn of(workload: &ComposeWorkload) -> Option<Self> {
        serde_json::from_str(workload.record.as_deref()?).ok()
    }

    /// Those of the live release.
    pub fn all(surroundings: &Surroundings) -> impl Iterator<Item = Self> {
        surroundings.workloads.iter().filter_map(Self::of)
    }
}
