//! What the steps of a run produce: a release, or a failure, and a log.

use serde::{Deserialize, Serialize};

/// The steps of a run, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    Fetch,
    Test,
    Build,
    Render,
    Signatures,
    Scan,
    /// Hooks before the apply, such as migrations.
    PreHooks,
    Apply,
    Rollout,
    /// Hooks after the rollout, such as smoke tests.
    PostHooks,
    Load,
    Drill,
    /// The settling time.
    Verify,
    Rollback,
}

/// A version of an App's source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Revision {
    /// A commit's whole hash, or a chart's version.
    pub id: String,
    /// Such as `refs/heads/main`. Empty for a chart or a working directory.
    pub reference: String,
}

/// What is needed to apply a version again. It may contain decrypted values, so it is stored only in Secrets.
#[derive(Clone, Default)]
pub struct Release {
    pub revision: Revision,
    /// The first line of the commit message.
    pub subject: String,
    /// In the order of the render, hooks included, with the built images' names in place.
    pub objects: Vec<json::Value>,
    pub images: Vec<Image>,
    /// For a chart, a digest of what it was rendered from. Equal inputs can give different objects, because a chart may
    /// generate keys or print its revision.
    pub inputs: Option<String>,
}

/// An image that was built for a release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Image {
    /// The name in the source's manifests.
    pub name: String,
    /// The reference that replaced it.
    pub reference: String,
    /// The digest of its config.
    pub id: String,
    /// Version 0.5 recorded none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recipe: Option<crate::promotion::Recipe>,
    /// The App from which it was promoted, as `NAMESPACE/NAME`. Such an image is never rebuilt.
    #[serde(default, rename = "promotedFrom", skip_serializing_if = "Option::is_none")]
    pub promoted_from: Option<String>,
}

/// Why a step failed.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Failure {
    pub step: Step,
    pub fault: Fault,
    /// One line that names the cause. It has no credential and no decrypted value.
    pub message: String,
    /// What the App's account lacks, if that is the cause.
    #[serde(default, rename = "missingRights", skip_serializing_if = "Vec::is_empty")]
    pub missing_rights: Vec<crate::Right>,
}

impl Failure {
    pub fn new(step: Step, fault: Fault, message: impl Into<String>) -> Self {
        Self { step, fault, message: message.into(), missing_rights: Vec::new() }
    }
}

/// Whether trying the same revision again can help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Fault {
    /// The revision is bad, and is not retried unasked.
    Revision,
    /// Something around it failed, such as the Git server, a token or the disk. It is retried with back-off.
    Environment,
}

/// Receives the progress of a run. Calls must not block. The text may contain a repository's control characters, but
/// no credential and no decrypted value.
pub trait Log: Send + Sync {
    /// `step` starts, and the one before it has ended.
    fn step(&self, step: Step);
    /// Output of the current step, in pieces of any size.
    fn write(&self, text: &str);
    /// The latest state of the new replicas that are tried first, in one line that replaces the one before.
    fn canary(&self, _text: &str) {}
    /// The problem that holds up the run, or `None` once it is over. It is also written as output.
    fn blocked(&self, _problem: Option<&str>) {}
    /// The running Job that the run must let finish, or `None` once that has. It is also written as output.
    fn awaits_task(&self, _line: Option<&str>) {}
    /// One line about something that does not fail the run, but that the user should act on.
    fn warn(&self, text: &str) {
        self.write(&format!("warning: {text}\n"));
    }
}
