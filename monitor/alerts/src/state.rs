//! What the leader stores in the API, so that its successor continues where it stopped.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// A ConfigMap holds 1 MiB.
const MAX_ENCODED: usize = 700 << 10;

/// The object that an alert is about.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Subject {
    /// As [`diagnose::kind_name`] returns it.
    pub kind: String,
    pub namespace: String,
    pub name: String,
}

impl Subject {
    pub fn new(kind: &str, namespace: &str, name: &str) -> Self {
        Self { kind: kind.to_owned(), namespace: namespace.to_owned(), name: name.to_owned() }
    }

    /// For an alert that is about no single object.
    pub(crate) fn cluster() -> Self {
        Self::new("Cluster", "", "")
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.namespace.as_str(), self.name.as_str()) {
            (_, "") => f.write_str(&self.kind),
            ("", name) => write!(f, "{} {name}", self.kind),
            (namespace, name) => write!(f, "{} {namespace}/{name}", self.kind),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The object works in part, or will fail later.
    #[default]
    Warning,
    Critical,
}

impl Severity {
    pub fn name(self) -> &'static str {
        match self {
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// One occurrence of a problem. It is pending, then firing, then ended, and is removed once every receiver knows that.
/// Times are in seconds since the epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Alert {
    /// Differs between occurrences of the same problem.
    pub id: u64,
    /// The label `alertname`. With the object it identifies the problem.
    pub name: String,
    pub object: Subject,
    /// The label `cause`: the ways in which the object failed. An alert without any stands for all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub causes: Vec<String>,
    /// Fixed when the alert fires, as are the causes and the severity, because Alertmanager identifies an alert by its
    /// labels.
    pub cluster: String,
    pub severity: Severity,
    pub summary: String,
    pub description: String,
    /// When the two texts were written.
    pub described: i64,
    pub since: i64,
    pub has_fired: bool,
    pub ended: Option<i64>,
    /// The receivers that have yet to get its start.
    pub due: Vec<String>,
    /// The receivers that have got its start, and not its end.
    pub notified: Vec<String>,
    /// Since when the problem has not been found. A new leader starts this over.
    #[serde(skip)]
    pub absent_since: Option<i64>,
    /// When a pending alert's problem was last critical.
    #[serde(skip)]
    pub critical_at: Option<i64>,
}

impl Alert {
    /// 16 hex digits, equal for all occurrences of the same failure.
    pub fn fingerprint(&self) -> String {
        let Subject { kind, namespace, name } = &self.object;
        let mut parts = Vec::from([&self.cluster, &self.name, kind, namespace, name].map(String::as_str));
        if !self.causes.is_empty() {
            parts.extend(self.causes.iter().map(String::as_str).chain([self.severity.name()]));
        }
        short_digest(&parts.join("\0"), 8)
    }

    /// The notifications that `receiver` has yet to get.
    pub fn queued_for(&self, receiver: &str) -> usize {
        let has = |names: &[String]| names.iter().any(|name| name == receiver);
        let start = usize::from(has(&self.due));
        if self.ended.is_some() { 2 * start + usize::from(has(&self.notified)) } else { start }
    }
}

/// The first bytes of a text's SHA-256, in hex.
pub(crate) fn short_digest(text: &str, bytes: usize) -> String {
    Sha256::digest(text.as_bytes()).iter().take(bytes).map(|byte| format!("{byte:02x}")).collect()
}

/// What users are shown about a receiver. It holds no secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ReceiverState {
    pub kind: String,
    /// Redacted.
    pub url: String,
    /// Why the last request failed, if it did.
    pub error: Option<String>,
    pub failing_since: Option<i64>,
    /// The alerts that it never got because the queue was full. A successful test resets this.
    pub dropped: u64,
    /// The number of the last test that was carried out.
    pub tested: i64,
    pub test_error: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct State {
    pub last_id: u64,
    /// Oldest first.
    pub alerts: Vec<Alert>,
    pub receivers: BTreeMap<String, ReceiverState>,
    /// Why the cluster cannot be examined, if that is so.
    pub error: Option<String>,
}

impl State {
    /// JSON that fits in a ConfigMap. If it would not, descriptions are cut; no alert is left out.
    pub fn encode(&self) -> json::Result<String> {
        let mut text = json::to_string(self)?;
        for limit in [400, 0] {
            if text.len() > MAX_ENCODED {
                let mut shorter = self.clone();
                shorter.alerts.iter_mut().for_each(|alert| alert.description = truncate(&alert.description, limit));
                text = json::to_string(&shorter)?;
            }
        }
        Ok(text)
    }
}

/// At most `limit` bytes of `text`, and an ellipsis if there were more.
pub(crate) fn truncate(text: &str, limit: usize) -> String {
    if text.len() <= limit { text.to_owned() } else { format!("{}…", &text[..text.floor_char_boundary(limit)]) }
}
