//! Makes a volume available to a Pod: waits for its attachment, stages it once for the node, and publishes it.

use std::path::PathBuf;
use std::time::Duration;

use client::{Api, EventType};
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Secret, SecretReference};
use k8s_openapi::api::storage::v1::CSIDriverSpec;
use serde_json::json;

use crate::driver::{self, Driver};
use crate::manager::Manager;
use crate::paths::{self, Target};
use crate::plan::{self, Spec};
use crate::proto::{self, Map, capability};
use crate::records::{self, Record};
use crate::volume::{Progress, Volume};

const TOKENS: &str = "csi.storage.k8s.io/serviceAccount.tokens";
const DEFAULT_TOKEN_SECONDS: i64 = 3600;
/// `requiresRepublish`: the interval doubles from the first to the longest, about which upstream syncs a Pod.
const FIRST_REPUBLISH: Duration = Duration::from_millis(250);
const LONGEST_REPUBLISH: Duration = Duration::from_secs(60);
/// A node may not watch claims, so those that can grow are read again at this interval.
const EXPANSION_POLL: Duration = Duration::from_secs(20);

/// A service account token that is bound to the Pod.
pub struct Token {
    pub token: String,
    pub expires: jiff::Timestamp,
}

/// Issues service account tokens.
pub trait TokenSource: Sync {
    /// A token for an audience, with a lifetime in seconds.
    fn token<'a>(&'a self, pod: &'a Pod, audience: &'a str, seconds: i64) -> BoxFuture<'a, Result<Token, String>>;
}

/// A volume that a Pod needs.
pub struct Request<'a> {
    pub pod: &'a Pod,
    pub spec: &'a Spec,
    pub claim: Option<&'a PersistentVolumeClaim>,
    pub read_only: bool,
    pub tokens: &'a dyn TokenSource,
}

/// A volume that is ready.
#[derive(Clone, Debug)]
pub struct Published {
    /// Its directory or block device.
    pub path: PathBuf,
    /// The caller must give the files to the Pod's `fsGroup`.
    pub needs_ownership: bool,
    /// When to set it up again, to republish or expand it.
    pub refresh_after: Option<Duration>,
}

/// Why a volume is not ready.
#[derive(Clone, Debug)]
pub enum Error {
    /// The text of a `FailedMount` event. Try again.
    Failed(String),
    /// The node cannot take another volume. The Pod must fail, so that its replacement is scheduled elsewhere.
    AttachLimit(String),
    /// See [`Manager::cancel`].
    Cancelled,
}

impl Error {
    pub(crate) fn failed(step: &str, spec: &Spec, message: &str) -> Self {
        Self::Failed(describe(step, spec, message))
    }
}

fn describe(step: &str, spec: &Spec, message: &str) -> String {
    format!("{step} failed for volume {:?} : {message}", spec.name)
}

/// One set-up, while it holds the volume's lock for calls.
pub(crate) struct Operation<'a> {
    pub manager: &'a Manager,
    pub request: &'a Request<'a>,
    pub volume: &'a Volume,
    pub driver: &'a Driver,
    pub target: &'a Target,
    settings: Option<&'a CSIDriverSpec>,
}

impl Manager {
    /// Sets a volume up. Calling it again republishes or expands the volume where that is due.
    ///
    /// After any call, even one that failed or was dropped, the Pod's volumes need [`Manager::tear_down`].
    pub fn set_up<'a>(&'a self, request: &'a Request<'a>) -> BoxFuture<'a, Result<Published, Error>> {
        Box::pin(async move {
            let (spec, pod_uid) = (request.spec, plan::uid(request.pod));
            let (stage, publish) = match spec.is_block {
                true => ("MapVolume.SetUpDevice", "MapVolume.MapPodDevice"),
                false => ("MountVolume.MountDevice", "MountVolume.SetUp"),
            };
            let failed = |message: String| Error::failed(publish, spec, &message);
            let target = Target::publish(pod_uid, &spec.escaped_name(), spec.is_block);
            let volume = self.update_volume(&spec.source.driver, &spec.source.volume_handle, &mut |state| {
                state.add_user(pod_uid, &target, Progress::Absent);
            });
            let is_published = volume.published(&target) == Progress::Done;
            let mut settled = None;
            volume.update_user(&target, &mut |user| settled.clone_from(&user.settled));
            // A mounted volume outlasts an upgrade of its driver. Only an expansion has to wait.
            if let Some(settled) = settled.filter(|_| self.driver(&volume.driver).is_none()) {
                return Ok(settled);
            }
            // First, because a missing driver is also the likely cause of a missing attachment.
            let driver = self.wait_for_driver(&volume.driver).await.map_err(failed)?;
            let mut settings = self.settings(&volume.driver).await.map_err(failed)?;
            if !is_published {
                spec.check_lifecycle(settings.as_ref()).map_err(failed)?;
                self.wait_for_attachment(&volume, spec, pod_uid, &mut settings).await?;
            }

            let report = |message: String| self.warn_pod(request, publish, &message);
            let _turn = tokio::select! {
                biased;
                () = self.cancellation(pod_uid) => return Err(Error::Cancelled),
                turn = volume.lock_calls(&report) => turn,
            };
            // It may have registered again during the waits.
            let driver = self.driver(&volume.driver).unwrap_or(driver);
            let (volume, driver, target, settings) = (&*volume, &*driver, &target, settings.as_ref());
            let operation = Operation { manager: self, request, volume, driver, target, settings };
            if volume.published(target) != Progress::Done || operation.must_republish() {
                operation.check_exclusive().map_err(failed)?;
                operation.stage(stage).await.map_err(|message| Error::failed(stage, spec, &message))?;
                operation.publish(publish).await.map_err(failed)?;
            }
            operation.expand().await;
            let result = operation.result();
            let settled = (!operation.must_republish()).then_some(&result);
            volume.update_user(target, &mut |user| user.settled = settled.cloned());
            Ok(result)
        })
    }

    fn warn_pod(&self, request: &Request<'_>, step: &str, message: &str) {
        self.host.recorder.about(request.pod, EventType::Warning, "FailedMount", describe(step, request.spec, message));
    }

    pub(crate) async fn secrets(&self, reference: Option<&SecretReference>) -> Result<Map, String> {
        let Some(reference) = reference else { return Ok(Map::new()) };
        let [namespace, name] = [&reference.namespace, &reference.name].map(|it| it.as_deref().unwrap_or_default());
        let secret = Api::<Secret>::namespaced(self.host.client.clone(), namespace).get(name).await;
        let secret = secret.map_err(|error| format!("get Secret {namespace}/{name}: {error}"))?;
        let mut values = Map::new();
        for (key, value) in secret.data.unwrap_or_default() {
            let text = String::from_utf8(value.0);
            let text =
                text.map_err(|_| format!("key {key} of Secret {namespace}/{name} is not UTF-8, as CSI requires"))?;
            values.insert(key, text);
        }
        Ok(values)
    }
}

impl Operation<'_> {
    fn must_republish(&self) -> bool {
        self.settings.is_some_and(|settings| settings.requires_republish == Some(true))
    }

    fn fs_group(&self) -> Option<i64> {
        self.request.pod.spec.as_ref()?.security_context.as_ref()?.fs_group
    }

    pub fn capability(&self) -> Option<proto::VolumeCapability> {
        let group = self.fs_group().filter(|_| self.driver.supports(capability::VOLUME_MOUNT_GROUP));
        Some(self.request.spec.capability(self.driver.supports(capability::SINGLE_NODE_MULTI_WRITER), group))
    }

    /// Empty if the volume is not staged.
    pub fn staging_path(&self) -> String {
        let staging = self.volume.state.lock().staging.clone();
        staging.map(|staging| self.manager.host.root.for_driver(&staging.path)).unwrap_or_default()
    }

    /// A Pod that already has the volume keeps it.
    fn check_exclusive(&self) -> Result<(), String> {
        let is_new = self.volume.published(self.target) == Progress::Absent;
        let is_taken = self.volume.state.lock().users.iter().any(|user| user.published != Progress::Absent);
        if is_new && is_taken && self.request.spec.allows("ReadWriteOncePod") {
            return Err("volume uses the ReadWriteOncePod access mode and is already in use by another pod".to_owned());
        }
        Ok(())
    }

    /// Writes a target's record, and creates `directory`.
    async fn record(&self, target: &Target, directory: Option<PathBuf>) -> Result<(), String> {
        let record = Record {
            driver: self.volume.driver.clone(),
            handle: self.volume.handle.clone(),
            name: self.request.spec.escaped_name(),
            node: self.manager.host.node_name.clone(),
            is_attached: self.volume.state.lock().needs_attachment,
            is_inline: self.request.spec.is_inline,
        };
        let target = target.clone();
        let work = move |root: &std::path::Path| {
            record.write(root, &target)?;
            // A dead mount from before cannot be examined, and is the driver's to repair.
            match directory.map(|directory| std::fs::create_dir(root.join(directory))) {
                Some(Err(error)) if error.kind() != std::io::ErrorKind::AlreadyExists => {
                    Err(format!("create {}: {error}", root.join(&target.path).display()))
                }
                _ => Ok(()),
            }
        };
        self.manager.with_files(Box::new(work)).await
    }

    async fn stage(&self, step: &str) -> Result<(), String> {
        let (spec, volume) = (self.request.spec, self.volume);
        let (before, known) = {
            let state = volume.state.lock();
            (state.staged, state.staging.clone())
        };
        if before == Progress::Done || spec.is_inline || !self.driver.supports(capability::STAGE_UNSTAGE_VOLUME) {
            return Ok(());
        }
        let secrets = self.manager.secrets(spec.source.node_stage_secret_ref.as_ref()).await?;
        let new = || Target::staging(&volume.driver, &volume.handle, &spec.escaped_name(), spec.is_block);
        let staging = known.unwrap_or_else(new);
        let set = |progress: Progress| {
            let mut state = volume.state.lock();
            (state.staged, state.staging) = (progress, (progress != Progress::Absent).then(|| staging.clone()));
        };
        self.record(&staging, Some(staging.path.clone())).await?;
        set(Progress::Uncertain);
        let publish_context = volume.state.lock().publish_context.clone();
        let request = proto::StageRequest {
            volume_id: volume.handle.clone(),
            publish_context,
            staging_target_path: self.staging_path(),
            volume_capability: self.capability(),
            secrets,
            volume_context: spec.source.volume_attributes.clone().unwrap_or_default(),
        };
        let report = |message: String| self.manager.warn_pod(self.request, step, &message);
        let Err(error) = self.driver.call(driver::STAGE, grpc::encode(&request), &report).await else {
            set(Progress::Done);
            return Ok(());
        };
        if error.is_final && before == Progress::Absent && self.manager.remove_target(&staging).await.is_ok() {
            set(Progress::Absent);
        }
        Err(error.message)
    }

    async fn publish(&self, step: &str) -> Result<(), String> {
        let (spec, target, root) = (self.request.spec, self.target, &self.manager.host.root);
        let mut secrets = self.manager.secrets(spec.source.node_publish_secret_ref.as_ref()).await?;
        let mut volume_context = spec.volume_context(self.request.pod, self.settings);
        if let Some(tokens) = self.tokens().await? {
            let is_secret = self.settings.is_some_and(|it| it.service_account_token_in_secrets == Some(true));
            if is_secret { &mut secrets } else { &mut volume_context }.insert(TOKENS.to_owned(), tokens);
        }
        let before = self.volume.published(target);
        let set = |progress: Progress| self.volume.update_user(target, &mut |user| user.published = progress);
        if before != Progress::Done {
            self.record(target, None).await?;
            set(Progress::Uncertain);
        }
        let publish_context = self.volume.state.lock().publish_context.clone();
        let request = proto::PublishRequest {
            volume_id: self.volume.handle.clone(),
            publish_context,
            staging_target_path: self.staging_path(),
            target_path: root.for_driver(&target.path),
            volume_capability: self.capability(),
            readonly: self.request.read_only,
            secrets,
            volume_context,
        };
        let report = |message: String| self.manager.warn_pod(self.request, step, &message);
        if let Err(error) = self.driver.call(driver::PUBLISH, grpc::encode(&request), &report).await {
            if error.is_final && before == Progress::Absent && self.manager.remove_target(target).await.is_ok() {
                set(Progress::Absent);
            }
            return Err(error.message);
        }
        if before != Progress::Done {
            self.finish().await?;
        }
        set(Progress::Done);
        self.volume.update_user(target, &mut |user| user.publications = user.publications.saturating_add(1));
        Ok(())
    }

    /// Checks that the driver has used this kubelet's directory, and links a block device.
    async fn finish(&self) -> Result<(), String> {
        let (spec, root) = (self.request.spec, self.manager.host.root.clone());
        let link = spec.is_block.then(|| paths::device_link(plan::uid(self.request.pod), &spec.escaped_name()));
        let (path, driver) = (root.real.join(&self.target.path), self.volume.driver.clone());
        let work = move |real: &std::path::Path| {
            let text = |error: std::io::Error| error.to_string();
            // The Pod would otherwise write to an empty directory on the node's own disk.
            if !root.is_mounted().map_err(text)? && !util::fs::exists(&path).map_err(text)? {
                let public = root.public.display();
                return Err(format!(
                    "CSI driver {driver} published the volume in the host's {public}, which is not this kubelet's; \
                     give both another directory with --kubelet-arg root-dir=DIR"
                ));
            }
            let Some(link) = link.map(|link| real.join(link)) else { return Ok(()) };
            if util::fs::symlink_metadata(&link).map_err(text)?.is_some_and(|found| found.is_symlink()) {
                return Ok(());
            }
            records::create_parent(&link)?;
            std::os::unix::fs::symlink(&path, &link).map_err(|error| format!("create {}: {error}", link.display()))
        };
        self.manager.with_files(Box::new(work)).await
    }

    /// The tokens that the driver asks for, as JSON by audience.
    async fn tokens(&self) -> Result<Option<String>, String> {
        let mut tokens = serde_json::Map::new();
        for wanted in self.settings.iter().flat_map(|settings| settings.token_requests.iter().flatten()) {
            let seconds = wanted.expiration_seconds.unwrap_or(DEFAULT_TOKEN_SECONDS);
            let issued = self.request.tokens.token(self.request.pod, &wanted.audience, seconds).await;
            let issued = issued.map_err(|error| format!("get a token for CSI driver {}: {error}", self.driver.name))?;
            let status = json!({"token": issued.token, "expirationTimestamp": issued.expires.to_string()});
            tokens.insert(wanted.audience.clone(), status);
        }
        Ok((!tokens.is_empty()).then(|| serde_json::Value::Object(tokens).to_string()))
    }

    fn result(&self) -> Published {
        let mut count = 0;
        self.volume.update_user(self.target, &mut |user| count = user.publications);
        let republish = FIRST_REPUBLISH.saturating_mul(1 << count.saturating_sub(1).min(16)).min(LONGEST_REPUBLISH);
        let can_grow = self.request.claim.is_some() && self.driver.supports(capability::EXPAND_VOLUME);
        let intervals = [self.must_republish().then_some(republish), can_grow.then_some(EXPANSION_POLL)];
        Published {
            path: self.manager.host.root.real.join(&self.target.path),
            needs_ownership: self.fs_group().is_some()
                && !self.request.read_only
                && !self.driver.supports(capability::VOLUME_MOUNT_GROUP)
                && self.request.spec.allows_ownership_change(self.settings),
            refresh_after: intervals.into_iter().flatten().min(),
        }
    }
}
