//! What an App's state records of a release and of an applied object. No IO.

use app::{Image, Release, Revision};
use apply::Key;
use json::Value;
use serde::{Deserialize, Serialize};
use views::core::v1::Secret;

use crate::secret::{hash, unpack};

const MAX_ALIASES: usize = 20;

/// A stored release, without its objects.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Stored {
    pub revision: Revision,
    pub subject: String,
    pub images: Vec<Image>,
    /// The Secret with the objects.
    pub secret: String,
    /// Of the objects. It would help to guess decrypted values, so it stays in the state.
    digest: String,
    /// Of a chart's inputs and the built images.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    inputs: Option<String>,
    /// Earlier revisions that had the same objects, the newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    aliases: Vec<String>,
}

impl Stored {
    /// The record of `release`, whose objects are in the Secret `secret` as the JSON `objects`.
    pub fn new(release: &Release, secret: String, objects: &[u8]) -> Self {
        Self {
            revision: release.revision.clone(),
            subject: release.subject.clone(),
            images: release.images.clone(),
            secret,
            digest: hash(objects, 16),
            inputs: inputs(release),
            aliases: Vec::new(),
        }
    }

    /// Whether its revision, or one with the same objects, starts with `prefix`.
    pub fn matches(&self, prefix: &str) -> bool {
        self.matching(prefix).is_some()
    }

    /// The newest of those revisions that starts with `prefix`. A chart's version cannot be abbreviated, because 1.2.1
    /// is not 1.2.10.
    pub fn matching(&self, prefix: &str) -> Option<&str> {
        std::iter::once(&self.revision.id).chain(&self.aliases).map(String::as_str).find(|id| {
            let version = id.split('@').next().filter(|start| start.contains('.')).unwrap_or_default();
            id.starts_with(prefix) && (prefix.is_empty() || prefix.starts_with(version))
        })
    }

    /// Whether deploying `release` would repeat this one.
    pub fn is_same(&self, release: &Release) -> bool {
        (self.inputs.is_some() && self.inputs == inputs(release))
            || self.digest == hash(&json::to_vec(&release.objects).unwrap_or_default(), 16)
    }

    /// Whether both have the same revision and objects.
    pub fn is_copy_of(&self, other: &Self) -> bool {
        self.revision == other.revision && self.digest == other.digest
    }

    /// Makes it the release of a later revision with the same objects.
    pub fn rename(&mut self, release: &Release) {
        self.aliases.insert(0, std::mem::replace(&mut self.revision, release.revision.clone()).id);
        self.aliases.retain(|id| *id != release.revision.id);
        self.aliases.truncate(MAX_ALIASES);
        self.subject.clone_from(&release.subject);
        self.inputs = inputs(release);
    }

    /// Its objects, given its Secret. `None` if that is damaged, or holds another release.
    pub fn objects(&self, secret: Secret<'_>) -> Option<Vec<Value>> {
        json::from_slice(&unpack(secret).filter(|bytes| hash(bytes, 16) == self.digest)?).ok()
    }
}

fn inputs(release: &Release) -> Option<String> {
    Some(hash(&json::to_vec(&(release.inputs.as_ref()?, &release.images)).ok()?, 16))
}

/// An object that the App has applied, or was about to.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Entry {
    pub key: Key,
    pub version: String,
    pub is_namespaced: bool,
    pub is_hook: bool,
    /// It was there before a release that has not passed took it over, so a rollback must not delete it.
    pub is_adopted: bool,
    /// It is part of an adopted Helm release, and has none of the App's labels.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_inherited: bool,
}

impl Entry {
    /// Whether `key` names this object.
    pub fn is(&self, key: &Key) -> bool {
        self.key.is_same(key, self.is_namespaced)
    }
}
