//! The node's drivers and volumes, and what all operations on them share.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use client::EventType;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Node, ObjectReference};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::driver::{self, Driver, Durations};
use crate::paths::{RootDir, Target};
use crate::proto::{self, capability};
use crate::volume::{Progress, Volume};
use crate::{node_info, records, registry};

/// How long an operation waits for a driver that is not registered, as just after a restart.
const REGISTRATION_WAIT: Duration = Duration::from_secs(5);

/// What the kubelet provides.
pub struct Host {
    pub client: kube::Client,
    pub recorder: client::Recorder,
    pub node_name: String,
    pub root: RootDir,
    /// For each call to a driver, and for an attachment.
    pub timeout: Duration,
    /// The Node as the API last showed it.
    pub node: watch::Receiver<Option<Arc<Node>>>,
    /// Called with the UID of a Pod whose volumes should be set up again now.
    pub retry_pod: Arc<dyn Fn(&str) + Send + Sync>,
}

/// A volume's space and inodes, as its driver reports them.
#[derive(Clone, Default)]
pub struct Usage {
    pub bytes: proto::VolumeUsage,
    pub inodes: proto::VolumeUsage,
}

#[derive(Default)]
pub(crate) struct Drivers {
    /// Of several with one name, the last counts.
    pub registered: Vec<Arc<Driver>>,
    /// Names that have lost their registration.
    pub removed: Vec<String>,
}

/// The CSI volumes of one node. Without a driver or volume it has no timer, and watches only a directory.
pub struct Manager {
    pub(crate) host: Host,
    pub(crate) drivers: Mutex<Drivers>,
    /// Locked before any volume's state.
    pub(crate) volumes: Mutex<Vec<Arc<Volume>>>,
    /// Pods whose set-up must stop waiting.
    pub(crate) cancelled: Mutex<Vec<String>>,
    /// Signalled when a driver registers.
    pub(crate) registrations: watch::Sender<()>,
    /// Signalled when a set-up is cancelled.
    pub(crate) cancellations: watch::Sender<()>,
    /// Signalled when the Node or CSINode may be out of date.
    pub(crate) outdated: Notify,
    /// Held while `volumesInUse` is written, so that the latest list is written last.
    pub(crate) reporting: tokio::sync::Mutex<()>,
    pub(crate) synced: tokio::sync::Mutex<Option<node_info::Synced>>,
    pub(crate) durations: Arc<Durations>,
    /// Ends background tasks when [`Manager::run`] is dropped.
    pub(crate) stop: CancellationToken,
}

impl Manager {
    /// Reads what an earlier process has staged and published. Blocks.
    ///
    /// # Errors
    /// A record cannot be read. Its volume could otherwise be detached while a Pod uses it.
    pub fn new(host: Host) -> std::io::Result<Arc<Self>> {
        let found = records::load(&host.root.real)?;
        let manager = Self {
            host,
            drivers: Mutex::default(),
            volumes: Mutex::default(),
            cancelled: Mutex::default(),
            registrations: watch::Sender::new(()),
            cancellations: watch::Sender::new(()),
            outdated: Notify::new(),
            reporting: <_>::default(),
            synced: <_>::default(),
            durations: Arc::default(),
            stop: CancellationToken::new(),
        };
        for records::Found { record, is_block, pod_uid } in found {
            manager.update_volume(&record.driver, &record.handle, &mut |state| {
                state.needs_attachment |= record.is_attached;
                if let Some(uid) = &pod_uid {
                    state.add_user(uid, &Target::publish(uid, &record.name, is_block), Progress::Uncertain);
                } else {
                    state.staged = Progress::Uncertain;
                    state.staging = Some(Target::staging(&record.driver, &record.handle, &record.name, is_block));
                }
            });
        }
        Ok(Arc::new(manager))
    }

    /// Registers plugins and maintains the Node and CSINode until it is dropped. `others` handle other types of plugin.
    pub fn run(self: Arc<Self>, others: Vec<(&'static str, registry::Handler)>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let _stop = self.stop.clone().drop_guard();
            self.all_volumes().iter().for_each(|volume| self.release_if_unused(volume));
            let (manager, reporter) = (Arc::clone(&self), Arc::clone(&self));
            let mut by_type = others;
            by_type.push(("CSIPlugin", Arc::new(move |info| Arc::clone(&manager).register(info))));
            let report = Box::new(move |message| reporter.warn_node("FailedPluginRegistration", message));
            let directory = self.host.root.real.join("plugins_registry");
            let registering = registry::run(&directory, registry::Handlers { by_type, report });
            futures::future::join(registering, self.maintain_node()).await;
        })
    }

    /// Writes `csi_operations_seconds`.
    pub fn write_metrics(&self, out: &mut metrics::Text) {
        self.durations.write(out);
    }

    /// The usage of the volume that is published at `path`; `None` if that is no CSI volume.
    ///
    /// # Errors
    /// The driver fails, or does not report usage.
    pub fn usage<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, Option<Result<Usage, String>>> {
        Box::pin(async move {
            let relative = path.strip_prefix(&self.host.root.real).ok()?;
            let is_there = |volume: &Arc<Volume>| volume.state.lock().users.iter().any(|u| u.target.path == relative);
            let volume = self.all_volumes().into_iter().find(is_there)?;
            Some(self.measure(&volume, relative).await)
        })
    }

    async fn measure(&self, volume: &Volume, path: &Path) -> Result<Usage, String> {
        let driver = self.driver(&volume.driver).filter(|driver| driver.supports(capability::GET_VOLUME_STATS));
        let driver = driver.ok_or_else(|| format!("CSI driver {} does not report usage", volume.driver))?;
        let request = proto::PathRequest { volume_id: volume.handle.clone(), path: self.host.root.for_driver(path) };
        let response: proto::StatsResponse = driver.query(driver::GET_STATS, grpc::encode(&request), &drop).await?;
        if response.usage.is_empty() {
            return Err(format!("CSI driver {} reported no usage", volume.driver));
        }
        let of = |unit: i32| response.usage.iter().find(|usage| usage.unit == unit).cloned().unwrap_or_default();
        Ok(Usage { bytes: of(proto::unit::BYTES), inodes: of(proto::unit::INODES) })
    }

    pub(crate) fn all_volumes(&self) -> Vec<Arc<Volume>> {
        self.volumes.lock().clone()
    }

    /// Changes a volume's state, and adds the volume if it is unknown. It cannot be forgotten in between.
    pub(crate) fn update_volume(
        &self,
        driver: &str,
        handle: &str,
        change: &mut dyn FnMut(&mut crate::volume::State),
    ) -> Arc<Volume> {
        let mut volumes = self.volumes.lock();
        let known = volumes.iter().find(|volume| volume.driver == driver && volume.handle == handle).cloned();
        let volume = known.unwrap_or_else(|| {
            let volume = Arc::new(Volume::new(driver, handle));
            volumes.push(Arc::clone(&volume));
            volume
        });
        change(&mut volume.state.lock());
        volume
    }

    /// Has the Pods that wait for this volume try again.
    pub(crate) fn retry_users(&self, volume: &Volume) {
        let users = volume.state.lock().users.clone();
        for user in users.iter().filter(|user| user.published != Progress::Done) {
            (self.host.retry_pod)(&user.pod_uid);
        }
    }

    pub(crate) fn driver(&self, name: &str) -> Option<Arc<Driver>> {
        self.drivers.lock().registered.iter().rfind(|driver| driver.name == name).cloned()
    }

    pub(crate) async fn wait_for_driver(&self, name: &str) -> Result<Arc<Driver>, String> {
        let (mut registrations, deadline) = (self.registrations.subscribe(), Instant::now() + REGISTRATION_WAIT);
        loop {
            if let Some(driver) = self.driver(name) {
                return Ok(driver);
            }
            if timeout_at(deadline, registrations.changed()).await.is_err() {
                return Err(format!("driver name {name} not found in the list of registered CSI drivers"));
            }
        }
    }

    pub(crate) fn warn_node(&self, reason: &str, message: String) {
        tracing::warn!("{message}");
        let name = Some(self.host.node_name.clone());
        let (kind, api_version) = (Some("Node".to_owned()), Some("v1".to_owned()));
        let node = ObjectReference { kind, api_version, uid: name.clone(), name, ..ObjectReference::default() };
        self.host.recorder.record(node, EventType::Warning, reason, message);
    }

    /// Runs file operations off the event loop, with the kubelet's directory.
    pub(crate) async fn with_files(&self, work: FileWork) -> Result<(), String> {
        let root = self.host.root.real.clone();
        let done = task::spawn_blocking(move || work(&root)).await;
        done.map_err(|error| format!("a file operation was interrupted: {error}"))?
    }

    pub(crate) async fn remove_target(&self, target: &Target) -> Result<(), String> {
        let target = target.clone();
        self.with_files(Box::new(move |root| records::remove(root, &target))).await
    }
}

type FileWork = Box<dyn FnOnce(&Path) -> Result<(), String> + Send>;
