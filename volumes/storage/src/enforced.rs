//! Keeps the images of `local-path` volumes whose size is enforced. A volume that was moved or restored arrives as a
//! directory, and becomes an image before its first Pod mounts it.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use api::quantity::Quantity;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt as _;
use kubelet::{Config, local_storage};

use super::blocking;

/// Runs blocking work on a volume when no other runs, even if the caller stops waiting.
pub(super) async fn exclusively<T: Send + 'static>(
    path: PathBuf,
    work: impl FnOnce(&Path) -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    // The path, and not the inode, because that changes in a conversion.
    let mut hasher = DefaultHasher::new();
    path.hash(&mut hasher);
    let guard = local_storage::lock((0, hasher.finish())).await;
    blocking(move || {
        let _guard = guard;
        work(&path)
    })
    .await
}

/// Makes sure that a volume whose size is enforced is an image. Other volumes are left alone.
pub(super) async fn prepare(
    config: &Config,
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
) -> Result<(), String> {
    let is_enforced = volume.annotations().get(api::local_path::ENFORCE_SIZE).is_some_and(|value| value == "true");
    let Some(path) = local_storage::directory(config, volume).filter(|_| is_enforced) else { return Ok(()) };
    if !util::fs::exists(&path).map_err(|error| error.to_string())? {
        return Ok(());
    }
    let capacity = volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()?.get("storage").cloned());
    let sizes = capacity.into_iter().chain(client::volumes::asked_text(claim));
    let bytes = sizes.filter_map(|size| u64::try_from(Quantity::parse(&size.0).ok()?.value()).ok()).max().unwrap_or(0);
    let pods = config.pods_dir();
    exclusively(path, move |path| {
        if volume_image::is_image(path).map_err(|error| error.to_string())? {
            // The controller reports a failed expansion. The Pod can run with the old size.
            if let Err(error) = volume_image::grow(path, bytes) {
                tracing::debug!(path = %path.display(), %error, "growing a volume failed");
            }
            return Ok(());
        }
        if is_mounted_by_pod(&pods, path).map_err(|error| error.to_string())? { Ok(()) } else { convert(path, bytes) }
    })
    .await
}

pub(super) fn convert(path: &Path, bytes: u64) -> Result<(), String> {
    let size = util::size::display(bytes);
    volume_image::convert(path, bytes).map_err(|error| format!("cannot limit {} to {size}: {error}", path.display()))
}

/// A Pod has the directory if it started before the annotation was set, or before the node was upgraded. It would lose
/// its files in a conversion.
fn is_mounted_by_pod(pods: &Path, directory: &Path) -> io::Result<bool> {
    let identity = |path: &Path| util::fs::metadata(path).map(|found| found.map(|it| (it.dev(), it.ino())));
    let mount = Path::new(volume_copy::MOUNTS).join(directory.file_name().unwrap_or_default());
    let own = identity(directory)?;
    for pod in util::fs::list(pods)? {
        if identity(&pod.path.join(&mount))? == own {
            return Ok(true);
        }
    }
    Ok(false)
}
