//! A promotion: one App gets a revision of another, with the images that were built there.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Id, Image, Revision};

/// An App's `spec.promotion`. It has all that a run needs, because the source may be gone by then.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Promotion {
    /// The source's namespace, in which admission checks the author's rights.
    pub namespace: String,
    /// The source's name.
    pub name: String,
    /// A commit's whole hash, or a chart's version.
    pub revision: String,
    /// Such as `refs/heads/main`.
    pub reference: String,
    /// Under the names that they have in the source.
    pub images: Vec<Image>,
    /// Any text. It tells two promotions of one release apart.
    pub requested_at: String,
}

impl Promotion {
    /// The App that it comes from.
    pub fn source(&self) -> Id {
        Id { namespace: self.namespace.clone(), name: self.name.clone() }
    }

    /// What to fetch.
    pub fn revision(&self) -> Revision {
        Revision { id: self.revision.clone(), reference: self.reference.clone() }
    }

    /// What [`State::request`] calls it.
    pub fn request(&self) -> String {
        format!("{}@{}", self.revision, self.requested_at)
    }

    /// Whether `state` says that this promotion decides what the App runs.
    pub fn is_in_force(&self, state: Option<&State>) -> bool {
        state.is_some_and(|state| state.request == self.request() && !state.ended)
    }
}

/// An App's `status.promotion`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct State {
    /// The promotion that it describes.
    pub request: String,
    /// For an App that also follows its source: the newest revision there, which the promotion overrides.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overrides: Option<String>,
    /// A newer revision or a rollback has replaced it.
    pub ended: bool,
}

/// What an image was built from. A promotion compares it with what its target would have built.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Recipe {
    /// Relative to the repository's root, like `context`.
    pub dockerfile: String,
    pub context: String,
    /// The Dockerfile's stage. Empty for the last one.
    pub target: String,
    /// A short checksum of each build argument's value, which may come from a secret variable.
    pub args: BTreeMap<String, String>,
}
