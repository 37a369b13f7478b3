//! The state that the kubelet's tasks share, and its checkpoint file.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::Notify;
use util::file::{Durability, Replace, Temporary};

use crate::plugin::Plugin;
use crate::proto::HEALTHY;
use crate::state::{Amount, DeviceHealth, State};

const MAX_PENDING_WARNINGS: usize = 16;

/// One node's devices. Without plugins it runs no task and writes no file.
pub struct Manager {
    checkpoint: PathBuf,
    pub(crate) boot_id: String,
    started: Instant,
    /// Set if the checkpoint does not parse. Any device may then be in use, so none is allocated.
    pub(crate) damage: Option<String>,
    pub(crate) inner: Mutex<Inner>,
    /// What the checkpoint file holds. Locked while it is written.
    saved: Mutex<Vec<u8>>,
    changed: Notify,
}

#[derive(Default)]
pub(crate) struct Inner {
    pub state: State,
    /// The latest plugin of each resource.
    pub plugins: Vec<Plugin>,
    /// UIDs of Pods whose allocation failed.
    pub waiting: Vec<String>,
    warnings: Vec<String>,
}

/// What follows from a change of devices. The node's status may have changed too.
pub struct Changes {
    /// UIDs of the Pods that have devices or wait for some.
    pub pods: Vec<String>,
    /// For events of the node.
    pub warnings: Vec<String>,
}

impl Inner {
    pub fn plugin(&self, resource: &str) -> Option<&Plugin> {
        self.plugins.iter().find(|plugin| plugin.resource == resource)
    }

    /// The plugin, if it is running and has listed its devices.
    pub fn running(&self, resource: &str) -> Option<&Plugin> {
        self.plugin(resource).filter(|plugin| plugin.stopped.is_none())
    }
}

impl Manager {
    /// Reads the checkpoint, if there is one. A damaged one is kept, and reported by [`Self::changed`].
    ///
    /// # Errors
    /// The file cannot be read. Devices that are in use could otherwise be given to a second Pod.
    pub fn new(checkpoint: &Path, boot_id: &str) -> io::Result<Arc<Self>> {
        let mut manager = Self {
            checkpoint: checkpoint.to_owned(),
            boot_id: boot_id.to_owned(),
            started: Instant::now(),
            damage: None,
            inner: Mutex::default(),
            saved: Mutex::default(),
            changed: Notify::new(),
        };
        match util::fs::read(checkpoint)?.map(|bytes| State::decode(&*bytes)) {
            Some(Ok(state)) => {
                // An unchanged state is not written again, so containers also restart on a full disk.
                *manager.saved.lock() = state.encode_to_vec();
                manager.inner.lock().state = state;
            }
            None => {}
            Some(Err(error)) => {
                let damage = format!(
                    "{} is damaged: {error}; delete this node's Pods that use devices, remove the file and restart cox",
                    checkpoint.display()
                );
                manager.warn(damage.clone());
                manager.damage = Some(damage);
            }
        }
        Ok(Arc::new(manager))
    }

    /// Waits for a change. For one caller at a time.
    pub async fn changed(self: &Arc<Self>) -> Changes {
        self.changed.notified().await;
        if let Err(error) = self.save().await {
            tracing::warn!(error, "saving the devices' state failed");
        }
        let mut inner = self.inner.lock();
        let mut pods = std::mem::take(&mut inner.waiting);
        pods.extend(inner.state.allocations.iter().map(|allocation| allocation.pod_uid.clone()));
        Changes { pods, warnings: std::mem::take(&mut inner.warnings) }
    }

    pub(crate) fn notify(&self) {
        self.changed.notify_one();
    }

    pub(crate) fn warn(&self, warning: String) {
        tracing::warn!("{warning}");
        let mut inner = self.inner.lock();
        if inner.warnings.len() < MAX_PENDING_WARNINGS {
            inner.warnings.push(warning);
        }
        self.notify();
    }

    /// Makes the present state durable.
    pub(crate) async fn save(self: &Arc<Self>) -> Result<(), String> {
        let manager = Arc::clone(self);
        let write = move || -> io::Result<()> {
            let mut saved = manager.saved.lock();
            let bytes = manager.inner.lock().state.encode_to_vec();
            if *saved != bytes && manager.damage.is_none() {
                let temporary = Temporary::Reused(manager.checkpoint.with_extension("new"));
                Replace::private(temporary, Durability::FileAndDirectory).write(&manager.checkpoint, &bytes)?;
                *saved = bytes;
            }
            Ok(())
        };
        let written = task::spawn_blocking(write).await.unwrap_or_else(|error| Err(io::Error::other(error)));
        written.map_err(|error| format!("write {}: {error}", self.checkpoint.display()))
    }

    /// Every resource that a plugin has ever offered on this node.
    pub fn amounts(&self) -> Vec<Amount> {
        let (inner, now) = (self.inner.lock(), Instant::now());
        let stopped = |name: &str| inner.plugin(name).map_or(Some(self.started), |plugin| plugin.stopped);
        inner.state.resources.iter().map(|resource| resource.amount(stopped(&resource.name), now)).collect()
    }

    /// Whether a plugin offers this resource, or once did.
    pub fn manages(&self, resource: &str) -> bool {
        self.inner.lock().state.resources.iter().any(|known| known.name == resource)
    }

    /// The devices of a Pod's containers. Those of one container and resource are adjacent.
    pub fn health(&self, pod_uid: &str) -> Vec<DeviceHealth> {
        let inner = self.inner.lock();
        let mut all = Vec::new();
        for allocation in inner.state.allocations.iter().filter(|allocation| allocation.pod_uid == pod_uid) {
            let plugin = inner.running(&allocation.resource);
            for id in &allocation.ids {
                let health = match plugin.map(|plugin| plugin.device(id)) {
                    None => "Unknown",
                    Some(Some(device)) if device.health == HEALTHY => HEALTHY,
                    Some(_) => "Unhealthy",
                };
                let (container, resource) = (allocation.container.clone(), allocation.resource.clone());
                all.push(DeviceHealth { container, resource, id: id.clone(), health });
            }
        }
        all
    }

    /// Frees the devices of the Pods with these UIDs, none of whose containers may run.
    pub fn release(&self, has_ended: &dyn Fn(&str) -> bool) {
        let mut inner = self.inner.lock();
        let before = inner.state.allocations.len();
        inner.state.allocations.retain(|allocation| !has_ended(&allocation.pod_uid));
        inner.waiting.retain(|uid| !has_ended(uid));
        if inner.state.allocations.len() < before {
            self.notify();
        }
    }
}
