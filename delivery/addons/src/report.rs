//! Reports what happens to add-on files: as events of the Node, in the log, and in a file that `cox status` prints.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::{fs, io};

use client::driver::Turn;
use client::{EventType, Recorder};
use datadir::layout::{Layout, write_private};
use futures::FutureExt as _;
use k8s_openapi::api::core::v1::ObjectReference;
use kube::Client;

use crate::Addon;

/// A manifest with hundreds of objects can fail hundreds of times for one reason.
const MAX_LINES: usize = 20;

fn file(layout: &Layout, addon: Addon) -> PathBuf {
    layout.dir().join(format!("run/{}-problems", addon.name()))
}

/// The problems that a [`Reporter`] last recorded.
pub(super) fn read(layout: &Layout, addon: Addon) -> Vec<String> {
    match util::fs::read_to_string(file(layout, addon)) {
        Ok(text) => text.unwrap_or_default().lines().map(str::to_owned).collect(),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Vec::new(),
        Err(error) => vec![format!("the state of {}/ is unknown: {error}", addon.name())],
    }
}

/// Runs a reconcile, and returns whether it panicked. The driver catches the panic, and does not retry add-ons.
pub(super) async fn crashes(turn: Turn<&'static str>, reconcile: impl Future<Output = anyhow::Result<()>>) -> bool {
    let mut has_returned = false;
    turn.reconcile(reconcile.inspect(|_| has_returned = true)).await;
    !has_returned
}

/// Reports for one folder.
pub(super) struct Reporter {
    addon: Addon,
    file: PathBuf,
    node: String,
    client: Client,
    /// Started by the first event.
    recorder: Option<Recorder>,
    problems: BTreeSet<String>,
    is_dirty: bool,
}

impl Reporter {
    pub fn new(layout: &Layout, addon: Addon, node: &str, client: Client) -> Self {
        let (file, node) = (file(layout, addon), node.to_owned());
        Self { addon, file, node, client, recorder: None, problems: BTreeSet::new(), is_dirty: false }
    }

    /// Whether the problems could not be recorded, so that another reconcile is needed.
    pub fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    /// Records something that was done.
    pub fn done(&mut self, reason: &str, message: String) {
        tracing::info!("{message}");
        self.event(EventType::Normal, reason, message);
    }

    /// Reports the problems that a reconcile has left, and returns the first as its result.
    pub fn conclude(&mut self, problems: Vec<String>) -> anyhow::Result<()> {
        let first = problems.first().cloned();
        self.set_problems(problems);
        first.map_or(Ok(()), |problem| Err(anyhow::Error::msg(problem)))
    }

    /// Reports a panic as a problem, which lasts until a reconcile concludes.
    pub fn crashed(&mut self) {
        let crash = format!("{}/: the controller crashed; see this node's log", self.addon.name());
        self.set_problems(self.problems.clone().into_iter().chain([crash]));
    }

    /// Replaces the list of problems. Each new one causes a warning event.
    fn set_problems(&mut self, problems: impl IntoIterator<Item = String>) {
        let problems: BTreeSet<String> = problems.into_iter().map(|text| text.replace(['\r', '\n'], " ")).collect();
        let known = std::mem::take(&mut self.problems);
        let reason = match self.addon {
            Addon::Manifests => "ManifestFailed",
            Addon::Images => "ImageArchiveFailed",
        };
        for problem in problems.iter().take(MAX_LINES).filter(|problem| !known.contains(*problem)) {
            tracing::warn!("{problem}");
            self.event(EventType::Warning, reason, problem.clone());
        }
        self.problems = problems;
        let saved = self.save();
        self.is_dirty = saved.is_err();
        if let Err(error) = saved {
            tracing::warn!(error = client::error::message(&*error), "failed to record problems for `cox status`");
        }
    }

    fn save(&self) -> anyhow::Result<()> {
        if self.problems.is_empty() {
            return match fs::remove_file(&self.file) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
                _ => Ok(()),
            };
        }
        let mut lines: Vec<String> = self.problems.iter().take(MAX_LINES).cloned().collect();
        if self.problems.len() > MAX_LINES {
            lines.push(format!("{}/: {} more problems", self.addon.name(), self.problems.len() - MAX_LINES));
        }
        write_private(&self.file, lines.join("\n").as_bytes())
    }

    fn event(&mut self, kind: EventType, reason: &str, message: String) {
        // `kubectl describe node` finds events whose UID is the node's name.
        let node = ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Node".to_owned()),
            name: Some(self.node.clone()),
            uid: Some(self.node.clone()),
            ..ObjectReference::default()
        };
        let start = || Recorder::new(self.client.clone(), &format!("cox-{}", self.addon.name()), &self.node);
        self.recorder.get_or_insert_with(start).record(node, kind, reason, message);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[tokio::test]
    async fn only_a_panic_counts_as_a_crash() {
        let driver = client::Driver::new("crashes", client::WorkQueue::new()).without_retry();
        for outcome in ["success", "error", "panic"] {
            driver.queue().add("key");
            let reconcile = async {
                assert_ne!(outcome, "panic", "a panic on purpose");
                anyhow::ensure!(outcome == "success");
                Ok(())
            };
            assert_eq!(crashes(driver.next().await.unwrap(), reconcile).await, outcome == "panic");
        }
    }
}
