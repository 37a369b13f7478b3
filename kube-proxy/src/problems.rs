//! Reports what the node's network cannot do: in the log, as events of the Node, and in files that `cox status` prints.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use client::{EventType, Recorder};
use k8s_openapi::api::core::v1::ObjectReference;
use kube::Client;
use parking_lot::Mutex;
use util::file::{Durability, Replace, Temporary};

/// One cause can affect hundreds of objects.
const MAX_LINES: usize = 20;
const RETRY: Duration = Duration::from_secs(1);

/// Where network components report their current problems. Clones share their state. The default only logs.
#[derive(Clone, Default)]
pub struct Problems(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    by_source: BTreeMap<&'static str, BTreeSet<String>>,
    output: Option<Output>,
    /// The sources whose file is outdated, because it could not be written or removed.
    unsaved: BTreeSet<&'static str>,
    is_retrying: bool,
}

struct Output {
    dir: PathBuf,
    node: String,
    client: Client,
    /// The component and the reason of the events.
    origin: (&'static str, &'static str),
    /// Started by the first event.
    recorder: Option<Recorder>,
}

impl fmt::Debug for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Problems").finish_non_exhaustive()
    }
}

impl Problems {
    /// Reports to a file for each source in `dir`, and as events of `node`.
    pub fn new(dir: PathBuf, node: &str, client: Client) -> Self {
        let origin = ("cox-network", "NetworkProblem");
        let output = Output { dir, node: node.to_owned(), client, origin, recorder: None };
        Self(Arc::new(Mutex::new(State { output: Some(output), ..State::default() })))
    }

    /// For problems outside the network: their events come from `cox` and have this reason.
    #[must_use]
    pub fn with_reason(self, reason: &'static str) -> Self {
        if let Some(output) = &mut self.0.lock().output {
            output.origin = ("cox", reason);
        }
        self
    }

    /// Replaces the problems of `source`, a word such as `firewall`. Each new line is logged and becomes an event.
    /// A record that cannot be saved is retried in the background. It needs a tokio runtime.
    pub fn set(&self, source: &'static str, lines: impl IntoIterator<Item = String>) {
        let lines: BTreeSet<String> = lines.into_iter().map(|line| line.replace(['\r', '\n'], " ")).collect();
        let state = &mut *self.0.lock();
        let known = state.by_source.get(source);
        if known == Some(&lines) {
            return;
        }
        for line in lines.iter().take(MAX_LINES).filter(|line| known.is_none_or(|known| !known.contains(*line))) {
            tracing::warn!("{line}");
            if let Some(output) = &mut state.output {
                output.event(line);
            }
        }
        state.by_source.insert(source, lines);
        if let Err(error) = state.save(source) {
            tracing::warn!(%error, source, "failed to record problems for `cox status`; retrying");
            if let Some(runtime) = tokio::runtime::Handle::try_current().ok().filter(|_| !state.is_retrying) {
                state.is_retrying = true;
                runtime.spawn(self.clone().retry());
            }
        }
    }

    /// Returns when every record is saved.
    async fn retry(self) {
        loop {
            tokio::time::sleep(RETRY).await;
            let mut state = self.0.lock();
            for source in state.unsaved.clone() {
                // The first failure was logged.
                _ = state.save(source);
            }
            if state.unsaved.is_empty() {
                state.is_retrying = false;
                return;
            }
        }
    }

    /// The problems of all sources that are recorded in `dir`. A record that cannot be read is itself a problem.
    pub fn read(dir: &Path) -> Vec<String> {
        let unreadable = |error: io::Error| vec![format!("cannot read the node's recorded problems: {error}")];
        let lines = |text: Option<String>| text.unwrap_or_default().lines().map(str::to_owned).collect::<Vec<_>>();
        match util::fs::list(dir) {
            Ok(entries) => {
                let records = entries.into_iter().filter(|entry| entry.path.extension().is_none());
                records.flat_map(|entry| util::fs::read_to_string(entry.path).map_or_else(unreadable, lines)).collect()
            }
            Err(error) => unreadable(error),
        }
    }
}

impl State {
    fn save(&mut self, source: &'static str) -> io::Result<()> {
        let (Some(output), Some(lines)) = (&self.output, self.by_source.get(source)) else { return Ok(()) };
        self.unsaved.insert(source);
        output.save(source, lines)?;
        self.unsaved.remove(source);
        Ok(())
    }
}

impl Output {
    fn save(&self, source: &str, lines: &BTreeSet<String>) -> io::Result<()> {
        let file = self.dir.join(source);
        if lines.is_empty() {
            return util::fs::remove_file(file);
        }
        let mut shown: Vec<String> = lines.iter().take(MAX_LINES).cloned().collect();
        if lines.len() > MAX_LINES {
            shown.push(format!("{source}: {} more problems", lines.len() - MAX_LINES));
        }
        util::fs::create_dir_all(&self.dir)?;
        let draft = file.with_extension("tmp");
        Replace::with_umask(Temporary::Reused(draft), Durability::Unsynced).write(&file, shown.join("\n").as_bytes())
    }

    fn event(&mut self, message: &str) {
        // `kubectl describe node` finds events whose UID is the node's name.
        let node = ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Node".to_owned()),
            name: Some(self.node.clone()),
            uid: Some(self.node.clone()),
            ..ObjectReference::default()
        };
        let (component, reason) = self.origin;
        let start = || Recorder::new(self.client.clone(), component, &self.node);
        self.recorder.get_or_insert_with(start).record(node, EventType::Warning, reason, message);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_record_that_cannot_be_saved_or_read_is_retried_and_reported() {
        let silent = |_: http::Request<kube::client::Body>| {
            std::future::pending::<Result<http::Response<kube::client::Body>, std::convert::Infallible>>()
        };
        let (dir, client) = (tempfile::tempdir().unwrap(), client::in_process(tower::service_fn(silent), "default"));
        std::fs::create_dir(dir.path().join("dns")).unwrap();
        Problems::new(dir.path().to_owned(), "n1", client).set("dns", ["broken".to_owned()]);
        assert!(Problems::read(dir.path())[0].contains("Is a directory"));
        std::fs::remove_dir(dir.path().join("dns")).unwrap();
        tokio::time::sleep(RETRY * 2).await;
        assert_eq!(Problems::read(dir.path()), ["broken"]);
    }
}
