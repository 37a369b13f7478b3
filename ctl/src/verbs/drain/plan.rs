//! Decides which Pods a drain evicts, for `cox drain` and the dashboard. No IO.

use std::collections::HashMap;

use json::{Value, json};
use views::core::v1::Pod;

pub(super) const MIRROR: &str = "kubernetes.io/config.mirror";

/// The flags of `drain` with the same names.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub ignore_daemon_sets: bool,
    pub delete_emptydir_data: bool,
    pub force: bool,
}

/// What a drain does with a Pod.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict<'a> {
    Evict,
    /// The Pod stays on the node.
    Leave(Exemption),
    /// The drain must not start.
    Refuse(Refusal<'a>),
}

/// Why a Pod stays on a drained node.
#[derive(Debug, PartialEq, Eq)]
pub enum Exemption {
    StaticPod,
    DaemonSet,
}

/// Why a Pod keeps a drain from starting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal<'a> {
    /// [`Options::ignore_daemon_sets`] lifts it.
    DaemonSet,
    /// [`Options::delete_emptydir_data`] lifts it.
    LocalStorage,
    /// [`Options::force`] lifts it.
    NoController,
    /// Its DaemonSet could not be read, with this error.
    Lookup(&'a str),
}

impl<'a> Refusal<'a> {
    /// kubectl's message.
    pub fn message(self) -> &'a str {
        match self {
            Self::DaemonSet => "DaemonSet-managed Pods (use --ignore-daemonsets to ignore)",
            Self::LocalStorage => "Pods with local storage (use --delete-emptydir-data to override)",
            Self::NoController => "Pods that declare no controller (use --force to override)",
            Self::Lookup(error) => error,
        }
    }
}

/// Why the DaemonSet that controls a Pod could not be read.
pub struct LookupFailure {
    pub is_not_found: bool,
    pub message: String,
}

/// The failed lookups, by [`daemon_set_path`].
pub type LookupFailures = HashMap<String, LookupFailure>;

/// The path of the DaemonSet that controls an unfinished Pod. Custom resources of the same kind name do not count.
pub fn daemon_set_path(pod: Pod<'_>) -> Option<String> {
    let owner = pod.metadata().controller()?;
    let is_daemon_set = owner.api_version() == "apps/v1" && owner.kind() == "DaemonSet";
    let (namespace, name) = (pod.metadata().namespace(), owner.name());
    (is_daemon_set && !pod.is_finished()).then(|| format!("/apis/apps/v1/namespaces/{namespace}/daemonsets/{name}"))
}

/// The caller must have tried to read the Pod's [`daemon_set_path`]: a deleted DaemonSet no longer manages its Pods.
pub fn verdict<'a>(pod: Pod<'_>, options: Options, failures: &'a LookupFailures) -> Verdict<'a> {
    if pod.metadata().annotations().contains_key(MIRROR) {
        return Verdict::Leave(Exemption::StaticPod);
    }
    match daemon_set_path(pod).map(|path| failures.get(&path)) {
        Some(None) if options.ignore_daemon_sets => return Verdict::Leave(Exemption::DaemonSet),
        Some(None) => return Verdict::Refuse(Refusal::DaemonSet),
        Some(Some(failure)) if !(failure.is_not_found && options.force) => {
            return Verdict::Refuse(Refusal::Lookup(&failure.message));
        }
        Some(Some(_)) | None => {}
    }
    if pod.is_finished() {
        return Verdict::Evict;
    }
    if !options.delete_emptydir_data && pod.spec().volumes().iter().any(|volume| volume.empty_dir().is_set()) {
        return Verdict::Refuse(Refusal::LocalStorage);
    }
    if !options.force && pod.metadata().controller().is_none() {
        return Verdict::Refuse(Refusal::NoController);
    }
    Verdict::Evict
}

/// The body of a request to a Pod's `eviction` subresource.
pub fn eviction(namespace: &str, name: &str, delete_options: &Value) -> Value {
    json!({
        "apiVersion": "policy/v1", "kind": "Eviction", "deleteOptions": delete_options,
        "metadata": {"name": name, "namespace": namespace},
    })
}
