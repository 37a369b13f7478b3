//! Keys and certificates for the `podCertificate` sources of projected volumes.
//!
//! Each source has a task from its first mount until its Pod's volumes are removed. Its credential is also saved in the
//! tmpfs beside the volume, so a restart of the kubelet needs no signer and changes no file.

mod plan;
mod renewal;

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, PodCertificateProjection, Volume};
use metrics::{Kind, Text};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::blocking;
use crate::{spec, time};
pub use plan::Credential;
use plan::State;
pub use renewal::Host;
use renewal::Renewal;

/// How long the first mount waits for a signer before it reports `FailedMount`.
const FIRST_WAIT: Duration = Duration::from_secs(5);
/// The most sources of one Pod. Each costs a key, and a watch while its request is pending.
const MAX_SOURCES: usize = 64;

/// A source within its Pod.
#[derive(Clone, PartialEq, Eq, Hash)]
struct SourceId {
    volume: String,
    index: usize,
}

impl SourceId {
    /// No volume's name has a dot.
    fn file_name(&self) -> String {
        format!("{}.{}.credential", self.volume, self.index)
    }
}

struct Entry {
    signer: String,
    state: watch::Receiver<State>,
    wait_until: Instant,
    _task: AbortOnDropHandle<()>,
}

/// The certificates of this node's Pods.
pub struct PodCertificates {
    host: Arc<Host>,
    /// By Pod UID.
    pods: Mutex<HashMap<String, HashMap<SourceId, Entry>>>,
}

impl PodCertificates {
    /// Starts no task and no watch.
    pub fn new(host: Host) -> Self {
        Self { host: Arc::new(host), pods: Mutex::default() }
    }

    /// The credentials of a volume, by the index of their source. From now on they are refreshed, and the Pod is
    /// notified of each new one. `dir` is the Pod's directory in the tmpfs.
    ///
    /// # Errors
    /// A source has no credential yet or was refused one, or a credential cannot be saved.
    pub async fn of_volume(
        &self,
        pod: &Pod,
        volume: &Volume,
        dir: &Path,
    ) -> Result<BTreeMap<usize, Arc<Credential>>, String> {
        let mut credentials = BTreeMap::new();
        if sources(volume).next().is_none() {
            return Ok(credentials);
        }
        if spec::is_static(pod) {
            return Err("a static Pod cannot have a podCertificate source".to_owned());
        }
        if spec::spec(pod).volumes.iter().flatten().flat_map(sources).count() > MAX_SOURCES {
            return Err(format!("a Pod can have at most {MAX_SOURCES} podCertificate sources"));
        }
        // All requests are sent before the first is awaited.
        let (shared, mut tracked) = (Arc::new(pod.clone()), Vec::new());
        let listed: Vec<(usize, &PodCertificateProjection)> = sources(volume).collect();
        for (index, source) in listed {
            let id = SourceId { volume: volume.name.clone(), index };
            let file = dir.join(id.file_name());
            let read = file.clone();
            let saved = blocking(move || load(&read)).await?;
            let (state, wait_until) = self.track(&shared, id, source, saved.clone());
            tracked.push((index, file, saved, state, wait_until));
        }
        for (index, file, saved, mut state, wait_until) in tracked {
            // After a timeout, the state has the reason.
            drop(tokio::time::timeout_at(wait_until, state.wait_for(State::is_settled)).await);
            let credential = state.borrow().mountable()?;
            // Saved here and not by the task, because a mount never overlaps the removal of the Pod's files.
            if saved.as_ref() != Some(&credential) {
                let credential = Arc::clone(&credential);
                blocking(move || save(&file, &credential)).await?;
            }
            credentials.insert(index, credential);
        }
        Ok(credentials)
    }

    /// Starts the task of a source unless it runs. Returns its state, and until when a mount waits for it.
    fn track(
        &self,
        pod: &Arc<Pod>,
        id: SourceId,
        source: &PodCertificateProjection,
        saved: Option<Arc<Credential>>,
    ) -> (watch::Receiver<State>, Instant) {
        let mut pods = self.pods.lock();
        let entry = pods.entry(spec::uid(pod).to_owned()).or_default().entry(id).or_insert_with(|| {
            let (sender, state) = watch::channel(State { credential: saved, ..State::default() });
            let (host, pod) = (Arc::clone(&self.host), Arc::clone(pod));
            let renewal = Renewal { host, pod, source: source.clone(), state: sender };
            Entry {
                signer: source.signer_name.clone(),
                state,
                wait_until: Instant::now() + FIRST_WAIT,
                _task: AbortOnDropHandle::new(client::spawn(renewal.run())),
            }
        });
        (entry.state.clone(), entry.wait_until)
    }

    /// Stops refreshing a Pod's certificates, and forgets its keys.
    pub fn release(&self, pod_uid: &str) {
        self.pods.lock().remove(pod_uid);
    }

    /// Writes `kubelet_podcertificate_states`.
    pub fn write_metrics(&self, out: &mut Text) {
        let (now, mut counts) = (time::now(), BTreeMap::<String, u64>::new());
        for entry in self.pods.lock().values().flat_map(HashMap::values) {
            let (signer, state) = (metrics::escape(&entry.signer), entry.state.borrow().label(now));
            *counts.entry(format!("signer_name=\"{signer}\",state=\"{state}\"")).or_default() += 1;
        }
        let name = "kubelet_podcertificate_states";
        out.family(name, Kind::Gauge, "The podCertificate sources of projected volumes, by signer and state.");
        for (labels, count) in &counts {
            out.sample(name, labels, count);
        }
    }
}

/// The `podCertificate` sources of a volume, each with its index among all sources.
fn sources(volume: &Volume) -> impl Iterator<Item = (usize, &PodCertificateProjection)> {
    let all = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
    all.enumerate().filter_map(|(index, source)| Some((index, source.pod_certificate.as_ref()?)))
}

/// `None` also for a damaged file, which a new credential replaces.
fn load(file: &Path) -> Result<Option<Arc<Credential>>, String> {
    let bytes = util::fs::read(file).map_err(|error| error.to_string())?;
    Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).map(Arc::new))
}

fn save(file: &Path, credential: &Credential) -> Result<(), String> {
    let write = || -> std::io::Result<()> {
        file.parent().map_or(Ok(()), util::fs::create_dir_all)?;
        util::private_file::replace(file, &serde_json::to_vec(credential)?)
    };
    write().map_err(|error| format!("saving a Pod certificate: {error}"))
}

#[cfg(test)]
mod tests;
