//! The directories of StorageClass `local-path`, made and removed when the controllers ask for it.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{LocalVolumeSource, PersistentVolume};
use kube::ResourceExt as _;

use crate::config::Config;

use super::{blocking, enforced, stats, teardown};

/// A volume's name, which is also its directory's.
fn checked(name: &str) -> Result<&str, String> {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    match name.strip_prefix("pvc-").is_some_and(|id| !id.is_empty()) && name.len() <= 253 && name.chars().all(is_plain)
    {
        true => Ok(name),
        false => Err(format!("{name:?} is not a valid volume name")),
    }
}

/// Makes a volume's directory, which every user of a container may write to; there already is fine.
///
/// # Errors
/// The name is none, or the disk refuses.
pub async fn make(config: &Config, name: &str) -> Result<PathBuf, String> {
    let path = config.storage_dir.join(checked(name)?);
    blocking(move || {
        let failed = |e: io::Error| format!("making {}: {e}", path.display());
        fs::create_dir_all(&path).map_err(failed)?;
        let mode = fs::metadata(&path).map_err(failed)?.permissions().mode() | 0o777;
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).map_err(failed)?;
        // The volume is known to the API after this: its directory must outlast a power cut.
        path.parent().map_or(Ok(()), sync).map_err(failed)?;
        Ok(path)
    })
    .await
}

/// Creates a volume that cannot hold more than about `bytes`. An existing image is left as it is.
///
/// # Errors
/// The name is not valid, or this node cannot create or mount an image.
pub async fn make_image(config: &Config, name: &str, bytes: u64) -> Result<PathBuf, String> {
    let path = config.storage_dir.join(checked(name)?);
    if !volume_image::is_image(&path) {
        make(config, name).await?;
    }
    enforced::exclusively(path.clone(), move |path| enforced::convert(path, bytes)).await?;
    Ok(path)
}

/// Makes room for `bytes` in a volume's image. A directory has no limit to raise.
///
/// # Errors
/// The name is not valid, or the image cannot grow now.
pub async fn grow(config: &Config, name: &str, bytes: u64) -> Result<(), String> {
    let grow = move |path: &Path| match volume_image::is_image(path) {
        true => volume_image::grow(path, bytes).map_err(|error| format!("growing {}: {error}", path.display())),
        false => Ok(()),
    };
    enforced::exclusively(config.storage_dir.join(checked(name)?), grow).await
}

/// The disk space of a volume's files, whether or not a Pod uses it.
///
/// # Errors
/// There is no such volume.
pub async fn used_bytes(config: &Config, name: &str) -> Result<u64, String> {
    stats::directory_bytes(config.storage_dir.join(checked(name)?)).await
}

/// Returns the present location of a volume of this class if the data directory has moved since it was made. The path
/// in a PersistentVolume cannot be changed.
pub(super) async fn moved(
    config: &Config,
    volume: &PersistentVolume,
    source: &LocalVolumeSource,
) -> Option<LocalVolumeSource> {
    let path = directory(config, volume)?;
    let is_moved = path != Path::new(&source.path) && tokio::fs::try_exists(&path).await.ok()?;
    is_moved.then(|| LocalVolumeSource { path: path.to_string_lossy().into_owned(), ..source.clone() })
}

/// Where this node keeps a volume, if it is of this class.
pub(crate) fn directory(config: &Config, volume: &PersistentVolume) -> Option<PathBuf> {
    volume.annotations().get(client::volumes::PROVISIONED_BY).filter(|by| *by == "coxswain/local-path")?;
    Some(config.storage_dir.join(checked(&volume.name_any()).ok()?))
}

fn sync(directory: &Path) -> io::Result<()> {
    fs::File::open(directory)?.sync_all()
}

/// Removes a volume's directory with all that is in it; gone already is fine. It goes on when nobody waits any longer.
///
/// # Errors
/// The name is none, or something of it could not be removed.
pub async fn remove(config: &Config, name: &str) -> Result<(), String> {
    let path = config.storage_dir.join(checked(name)?);
    let remove = |path: &Path| teardown::remove(&volume_image::scratch_path(path)).and(teardown::remove(path));
    enforced::exclusively(path, remove).await
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    #[tokio::test]
    async fn directories_come_and_go_and_nothing_else_does() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config::new("n", "127.0.0.1".parse().unwrap(), &dir.path().join("kubelet"));
        let path = make(&config, "pvc-1a").await.unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o777);
        fs::write(path.join("kept"), "").unwrap();
        assert_eq!(make(&config, "pvc-1a").await.unwrap(), path);
        assert!(path.join("kept").exists(), "asked twice, made once");
        for name in ["", "..", "pvc-", "pvc-/../x", "kubelet", "pvc-A"] {
            assert!(make(&config, name).await.is_err() && remove(&config, name).await.is_err(), "{name}");
        }
        remove(&config, "pvc-1a").await.unwrap();
        remove(&config, "pvc-1a").await.unwrap();
        assert!(!path.exists());
    }
}
