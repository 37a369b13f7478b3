//! A Pod's CSI volumes: connects `kubelet_csi` with the kubelet's tokens, ownership changes and directories.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Volume};
use kubelet_csi::{Request, Spec, Token, TokenSource};

use super::inventory::MountedVolume;
use super::stats::VolumeUsage;
use super::{Error, ReadyVolume, blocking, ownership, teardown};
use crate::agent::Agent;
use crate::spec;
use crate::time::{self, Nanos};

impl TokenSource for Agent {
    fn token<'a>(&'a self, pod: &'a Pod, audience: &'a str, seconds: i64) -> BoxFuture<'a, Result<Token, String>> {
        Box::pin(async move {
            let (token, expires) = self.tokens.get_with_expiry(&self.client, pod, audience, seconds).await?;
            Ok(Token { token, expires: time::api_time(expires).0 })
        })
    }
}

/// The CSI volume that a Pod describes itself, directly or as a cloud disk.
pub(super) async fn set_up_inline(agent: &Agent, pod: &Pod, volume: &Volume) -> Option<Result<ReadyVolume, Error>> {
    let translate = || client::csi::inline_volume(volume.aws_elastic_block_store.as_ref(), volume.azure_disk.as_ref());
    let found = match &volume.csi {
        Some(source) => Ok(Spec::inline(pod, &volume.name, source)),
        None => translate().and_then(|disk| disk.map_or(Ok(None), |disk| Spec::of_volume(&disk))).transpose()?,
    };
    let spec = match found {
        Ok(spec) => spec,
        Err(message) => return Some(Err(Error::SetUp { volume: volume.name.clone(), message })),
    };
    let ready = set_up(agent, pod, &spec, None, super::is_read_only(pod, &volume.name)).await;
    Some(ready.map(|(path, refresh_at)| ReadyVolume {
        path,
        refresh_at,
        read_write_once_claim: None,
        volume: MountedVolume::inline(volume),
    }))
}

/// Publishes a volume. Returns its path, and when to call this again.
pub(super) fn set_up<'a>(
    agent: &'a Agent,
    pod: &'a Pod,
    spec: &'a Spec,
    claim: Option<&'a PersistentVolumeClaim>,
    read_only: bool,
) -> BoxFuture<'a, Result<(PathBuf, Option<Nanos>), Error>> {
    Box::pin(async move {
        let request = Request { pod, spec, claim, read_only, tokens: agent };
        let published = agent.csi.set_up(&request).await.map_err(|error| match error {
            kubelet_csi::Error::Failed(message) => Error::Csi(message),
            kubelet_csi::Error::AttachLimit(message) => Error::AttachLimit(message),
            kubelet_csi::Error::Cancelled => Error::Cancelled,
        })?;
        if published.needs_ownership {
            let changed = change_ownership_once(agent, pod, spec, &published.path).await;
            changed.map_err(|message| Error::SetUp { volume: spec.name.clone(), message })?;
        }
        let after = published.refresh_after.and_then(|after| Nanos::try_from(after.as_nanos()).ok());
        Ok((published.path, after.map(|after| time::now() + after)))
    })
}

/// Applies `fsGroup` once for each boot. Doing so again would change the modes of files that a running program has set.
async fn change_ownership_once(agent: &Agent, pod: &Pod, spec: &Spec, path: &Path) -> Result<(), String> {
    let directory = agent.config.pod_dir(spec::uid(pod)).join("fs-group");
    let (marker, boot) = (directory.join(spec.escaped_name()), agent.machine.boot_id.clone());
    if util::fs::read(&marker).map_err(|error| error.to_string())?.is_some_and(|applied| applied == boot.as_bytes()) {
        return Ok(());
    }
    ownership::give_to_pod(agent, pod, path).await?;
    let write = move || util::fs::create_dir_all(directory).and_then(|()| fs::write(marker, boot));
    blocking(move || write().map_err(|error| format!("record the change of ownership: {error}"))).await
}

/// Has the drivers unpublish a Pod's volumes. This must succeed before the Pod's directory is touched.
///
/// # Errors
/// A driver is missing or fails. The error comes after a back-off, so the call can be repeated at once.
pub async fn tear_down(agent: &Agent, uid: &str, pod: Option<&Pod>) -> Result<(), String> {
    if agent.csi.has_volumes(uid) {
        // These mounts would keep the volumes busy.
        let subpaths = agent.config.pod_dir(uid).join("volume-subpaths");
        blocking(move || teardown::remove(&subpaths)).await?;
    }
    agent.csi.tear_down(uid, pod).await
}

/// Removes the directory of a Pod that was deleted while the kubelet was down, once its drivers have released its
/// volumes. They may register much later.
pub async fn remove_orphan(agent: Arc<Agent>, uid: String) {
    while !agent.pods.contains(&uid) {
        let released = tear_down(&agent, &uid, None).await;
        if released.is_ok() && teardown::tear_down(&agent.config, &uid, true).await.is_ok() {
            return;
        }
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
}

/// What the driver reports for the volume at `path`; `None` if that is no CSI volume.
pub(super) async fn usage(agent: &Agent, path: &Path) -> Option<Result<VolumeUsage, String>> {
    let count = |value: i64| u64::try_from(value).unwrap_or(0);
    Some(agent.csi.usage(path).await?.map(|kubelet_csi::Usage { bytes, inodes }| VolumeUsage {
        capacity_bytes: count(bytes.total),
        used_bytes: count(bytes.used),
        available_bytes: count(bytes.available),
        inodes: count(inodes.total),
        inodes_used: count(inodes.used),
        inodes_free: count(inodes.available),
        time: jiff::Timestamp::now(),
    }))
}
