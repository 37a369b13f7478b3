//! What the `local-path` provisioner gets from the controller manager. It is a crate of its own, and runs as one of the
//! controllers, on their informers and within their term.

use std::fmt::Display;
use std::hash::Hash;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use client::component_metrics::Render;
use client::{Informer, Recorder, WorkQueue};
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;

use crate::context;
pub use crate::context::{gone_is_fine, is_code, only};
pub use crate::persistent_volume::REPEAT_EVENT;

/// Starts the provisioner. It is called once in each term.
pub type Start = fn(&Arc<Context>);

/// The shared informers that concern volumes, and the means to run a controller.
pub struct Context {
    pub claims: Informer<PersistentVolumeClaim>,
    pub volumes: Informer<PersistentVolume>,
    pub storage_classes: Informer<StorageClass>,
    pub nodes: Informer<Node>,
    pub namespaces: Informer<Namespace>,
    /// As [`context::Config::keep_deleted_volumes`].
    pub keep_deleted: Option<Duration>,
    shared: Arc<context::Context>,
}

static METRICS: OnceLock<Render> = OnceLock::new();

/// Adds the provisioner's metrics to those of the controller manager.
pub fn publish_metrics(render: Render) {
    METRICS.get_or_init(|| render);
}

pub(crate) fn metrics() -> String {
    METRICS.get().map(|render| render()).unwrap_or_default()
}

pub(crate) fn start(shared: &Arc<context::Context>) {
    let Some(start) = shared.config.provisioner else { return };
    start(&Arc::new(Context {
        claims: shared.claims.clone(),
        volumes: shared.volumes.clone(),
        storage_classes: shared.storage_classes.clone(),
        nodes: shared.nodes.clone(),
        namespaces: shared.namespaces.clone(),
        keep_deleted: shared.config.keep_deleted_volumes,
        shared: Arc::clone(shared),
    }));
}

impl Context {
    /// A client that acts as the controller's service account.
    pub fn client(&self, controller: &str) -> kube::Client {
        self.shared.client(controller)
    }

    /// Records events as the controller.
    pub fn recorder(&self, controller: &str) -> Recorder {
        self.shared.recorder(controller)
    }

    /// A queue that is closed when the term ends.
    pub fn queue<T: Clone + Eq + Hash + Send + 'static>(&self) -> WorkQueue<T> {
        self.shared.queue()
    }

    /// Once `ready` completes, `workers` take keys from the queue. A key whose work fails is retried with a back-off.
    pub fn spawn<T, R, F, W>(&self, name: &'static str, queue: WorkQueue<T>, workers: usize, ready: R, work: F)
    where
        T: Clone + Eq + Hash + Send + Display + 'static,
        R: Future<Output = ()> + Send + 'static,
        F: Fn(T) -> W + Send + Sync + 'static,
        W: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        self.shared.spawn(name, queue, workers, ready, work);
    }
}
