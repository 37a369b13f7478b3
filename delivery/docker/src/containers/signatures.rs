//! Checks images against the cluster's image policies, which the kubelet keeps in a file.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use kubelet_runtime::cri::{Auth, Image};
use kubelet_runtime::images::Registries;
use kubelet_runtime::images::keyring::NodeCredentials;
use parking_lot::Mutex;
use signatures::gate::{Gate, POLICY_FILE, Policies, Subject, Violation};
use signatures::policy::Mode;

use crate::engine::{Engine, Settings, blocking};
use crate::error::{During, Error, Result};

/// Tells whether a file was replaced.
type Stamp = (u64, i64, i64, u64);

pub(crate) struct ImagePolicies {
    gate: Gate,
    file: PathBuf,
    cached: Mutex<Option<(Stamp, Arc<Policies>)>>,
}

impl ImagePolicies {
    pub(crate) fn new(settings: &Settings, registries: Registries) -> Self {
        let gate = Gate::new(settings.directory.join("image-proofs"), registries);
        Self { gate, file: settings.kubelet_directory.join(POLICY_FILE), cached: Mutex::default() }
    }

    /// `None` if the cluster has no policy.
    fn current(&self) -> Option<Arc<Policies>> {
        let stamp = match self.file.metadata() {
            Ok(file) => (file.ino(), file.mtime(), file.mtime_nsec(), file.len()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return None,
            Err(_) => return Policies::load(&self.file).map(Arc::new),
        };
        let mut cached = self.cached.lock();
        if cached.as_ref().is_none_or(|(known, _)| *known != stamp) {
            let loaded = Policies::load(&self.file).map(Arc::new);
            // A failed read refuses every image, so the next request reads again.
            if loaded.as_ref().is_some_and(|policies| policies.revision == "unreadable") {
                return loaded;
            }
            *cached = loaded.map(|policies| (stamp, policies));
        }
        cached.as_ref().map(|(_, policies)| Arc::clone(policies))
    }
}

/// Checks the image `id`, which a container names as `requested`. Returns warnings for the user.
///
/// # Errors
/// A policy refuses it.
pub(super) async fn admit(engine: &Engine, requested: &str, id: &str) -> Result<Vec<String>> {
    let found = violations(engine, requested, id, None).await?;
    match found.iter().find(|violation| violation.mode == Mode::Enforce) {
        Some(violation) => Err(Error::forbidden(violation.message(requested))),
        None => Ok(found.iter().map(|violation| violation.message(requested)).collect()),
    }
}

/// Stores the proof of a pulled image, because only a pull brings the client's credentials. Returns warnings.
pub(crate) async fn after_pull(engine: &Arc<Engine>, name: &str, id: &str, auth: Option<Auth>) -> Result<Vec<String>> {
    let found = violations(engine, name, id, auth).await?;
    let engine = Arc::clone(engine);
    blocking(move || {
        let (images, containers) = (engine.images.all().during("list the images")?, engine.containers.all());
        let is_used = |id: &str| containers.iter().any(|container| container.record().image_id == id);
        engine.policies.gate.prune(&|id| images.by_id.contains_key(id) || is_used(id));
        Ok(())
    })
    .await?;
    Ok(found.iter().map(|violation| violation.forecast(name)).collect())
}

/// One line for each running container that fails a policy.
pub(crate) async fn audit(engine: &Engine) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    for container in engine.containers.all().into_iter().filter(|container| container.current().run.is_some()) {
        let record = container.record();
        let (name, requested) = (&record.name, &record.config.image);
        if let Some(violation) = violations(engine, requested, &record.image_id, None).await?.first() {
            lines.push(format!("Docker container {name} runs, but {}", violation.forecast(requested)));
        }
    }
    Ok(lines)
}

fn violations<'a>(
    engine: &'a Engine,
    requested: &'a str,
    id: &'a str,
    auth: Option<Auth>,
) -> BoxFuture<'a, Result<Vec<Violation>>> {
    Box::pin(async move {
        let Some(policies) = engine.policies.current() else { return Ok(Vec::new()) };
        // A container outlives its image.
        let image = engine.images.status(id).during(format!("find image {requested}"))?;
        let image = image.unwrap_or_else(|| Image { id: id.to_owned(), ..Image::default() });
        // Whoever may use this API can give any image the name of an App's.
        let subject = Subject { requested, image: &image, app_namespace: None, pod_namespace: "" };
        let credentials = |name: String| -> BoxFuture<'static, Vec<Auth>> {
            let of_node = NodeCredentials::read(&engine.settings.kubelet_directory, &name).auths;
            Box::pin(std::future::ready(auth.iter().cloned().chain(of_node).collect()))
        };
        Ok(engine.policies.gate.check(&policies, subject, &credentials).await)
    })
}
