//! The directories of StorageClass `local-path`, made and removed when the controllers ask for it.

use std::fs;
use std::io;
use std::io::ErrorKind::{CrossesDevices, NotFound, QuotaExceeded, ResourceBusy, StorageFull};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use kubelet::Config;
use kubelet::local_storage::{directory_bytes, remove_tree};

use super::{blocking, enforced};

/// A volume's name, which is also its directory's.
pub(super) fn checked(name: &str) -> Result<&str, String> {
    match api::local_path::is_volume_name(name) {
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
        util::fs::create_dir_all(&path).map_err(failed)?;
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
    if !volume_image::is_image(&path).map_err(|error| error.to_string())? {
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
    let grow = move |path: &Path| match volume_image::is_image(path).map_err(|error| error.to_string())? {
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
    let path = config.storage_dir.join(checked(name)?);
    blocking(move || {
        let used = volume_image::open(&path).and_then(|root| directory_bytes(root.path()));
        used.map_err(|error| format!("measuring {}: {error}", path.display()))
    })
    .await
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
    enforced::exclusively(path, remove_now).await
}

/// Blocks. The volume first loses its name, so that an undo cannot take what a power cut has left of it for the whole.
pub(super) fn remove_now(path: &Path) -> Result<(), String> {
    let scratch = volume_image::scratch_path(path);
    remove_tree(&scratch)?;
    let renamed = fs::rename(path, &scratch).and_then(|()| path.parent().map_or(Ok(()), sync));
    // A mount point cannot be renamed, and its disk keeps the files. On a full disk, the removal must go on.
    let passes = [NotFound, ResourceBusy, CrossesDevices, StorageFull, QuotaExceeded];
    if let Some(error) = renamed.err().filter(|error| !passes.contains(&error.kind())) {
        return Err(format!("rename {}: {error}", path.display()));
    }
    remove_tree(&scratch)?;
    // Of a volume that is a link to another disk, the link is left.
    drop(fs::remove_file(scratch));
    remove_tree(path)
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
