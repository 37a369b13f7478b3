//! local PersistentVolumes: a directory of the node, mounted below the Pod's directory, or a block device.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Weak};

use k8s_openapi::api::core::v1::{LocalVolumeSource, PersistentVolume, Pod};
use nix::mount::{MsFlags, mount};
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

use crate::agent::Agent;
use crate::events::Type;
use crate::spec;

use super::{Error, blocking, dir, helper, mount_options, ownership, teardown};

/// The directory, below a Pod's, with a link to each of its block volumes. Programs on the node find them there, as
/// they do with upstream's kubelet.
pub(super) const DEVICE_LINKS: &str = "volumeDevices/kubernetes.io~local-volume";

/// What is at a volume's path.
enum Found {
    Directory,
    Device,
    /// Of a `local-path` volume whose size is enforced.
    Image,
}

/// Device and inode: what a volume is, whatever path leads to it.
type Identity = (u64, u64);

/// Volumes that are being set up. The node's files are the same for all, so this is one for the process.
static BUSY: Mutex<BTreeMap<Identity, Weak<AsyncMutex<()>>>> = Mutex::new(BTreeMap::new());

/// Waits until nobody else sets the volume up.
pub async fn alone(volume: Identity) -> OwnedMutexGuard<()> {
    let lock = {
        let mut busy = BUSY.lock();
        busy.retain(|_, lock| lock.strong_count() > 0);
        let lock = busy.get(&volume).and_then(Weak::upgrade).unwrap_or_default();
        busy.insert(volume, Arc::downgrade(&lock));
        lock
    };
    lock.lock_owned().await
}

/// Sets up a volume; its path is a directory, or the device when that is asked for as such.
pub(super) async fn set_up(
    agent: &Agent,
    pod: &Pod,
    name: &str,
    source: &LocalVolumeSource,
    volume: &PersistentVolume,
    read_only: bool,
) -> Result<PathBuf, Error> {
    let failed = |message| Error::SetUp { volume: name.to_owned(), message };
    let path = PathBuf::from(&source.path);
    let looked = path.clone();
    let is_local_path = path.parent() == Some(&agent.config.storage_dir);
    let found = blocking(move || look(&looked, is_local_path)).await;
    let (found, identity) = found.map_err(|message| Error::New { volume: name.to_owned(), message })?;
    let is_block = volume.spec.as_ref().is_some_and(|spec| spec.volume_mode.as_deref() == Some("Block"));
    match found {
        Found::Device if is_block => {
            let link = agent.config.pod_dir(spec::uid(pod)).join(DEVICE_LINKS).join(name);
            return blocking(move || link_device(&path, &link).map(|()| path)).await.map_err(failed);
        }
        Found::Directory | Found::Image if is_block => {
            return Err(failed(format!("path {:?} is not a block device", source.path)));
        }
        _ => {}
    }
    // A second Pod must find either nothing or a volume whose files have been given to the first one's group, and a
    // Pod that names a volume twice has it once.
    let _alone = alone(identity).await;
    let target = dir(agent, pod, "local-volume", name);
    let made = target.clone();
    if blocking(move || is_there(&made)).await.map_err(failed)? {
        return Ok(target);
    }
    let options = mount_options::of(volume, read_only);
    if !matches!(found, Found::Device) {
        let ignored = options.iter().filter(|option| mount_options::bind_flag(option).is_none());
        mount_options::report_ignored(agent, pod, name, &ignored.cloned().collect::<Vec<_>>());
    }
    match found {
        Found::Directory => {
            let made = target.clone();
            blocking(move || bind(&path, &made, &options)).await.map_err(failed)?;
        }
        Found::Image => {
            let storage = agent.config.local_storage.as_ref();
            let storage = storage.ok_or_else(|| failed("this kubelet has no local-path volumes".to_owned()))?;
            storage.mount_image(path, target.clone()).await.map_err(failed)?;
            let made = target.clone();
            blocking(move || set_flags(&made, &options)).await.map_err(failed)?;
        }
        Found::Device => {
            let is_writable = !options.iter().any(|option| option == "ro");
            let kind = helper::prepare_device(&source.path, source.fs_type.as_deref(), is_writable).await;
            let kind = kind.map_err(failed)?;
            helper::mount(&kind, &source.path, &target, &options).await.map_err(failed)?;
        }
    }
    give_to_pod(agent, pod, name, &target, read_only).await.map_err(failed)?;
    let done = mark(&target);
    let ended = blocking(move || fs::remove_file(&done).map_err(|e| format!("removing {}: {e}", done.display())));
    ended.await.map_err(failed)?;
    Ok(target)
}

/// An existing link is kept, because a PersistentVolume's path cannot change.
fn link_device(device: &Path, link: &Path) -> Result<(), String> {
    let parent = link.parent().map_or(Ok(()), util::fs::create_dir_all);
    match parent.and_then(|()| std::os::unix::fs::symlink(device, link)) {
        Err(_) if link.is_symlink() => Ok(()),
        created => created.map_err(|error| format!("creating the link {}: {error}", link.display())),
    }
}

/// The file that lies beside a volume while it is being set up. No volume's name has such an ending.
fn mark(target: &Path) -> PathBuf {
    let mut name = target.file_name().unwrap_or_default().to_owned();
    name.push(".new~");
    target.with_file_name(name)
}

/// Gives a volume that was just mounted to the Pod's group, unless another Pod has it too.
async fn give_to_pod(agent: &Agent, pod: &Pod, name: &str, target: &Path, read_only: bool) -> Result<(), String> {
    let Some(group) = spec::spec(pod).security_context.as_ref().and_then(|c| c.fs_group) else { return Ok(()) };
    let (root, pods) = (target.to_owned(), agent.config.pods_dir());
    let uid = spec::uid(pod).to_owned();
    let (is_shared, has) = blocking(move || {
        let resolve = |path: &Path| teardown::as_in_mount_table(path).map_err(|e| format!("reading mounts: {e}"));
        let (root, pods) = (resolve(&root)?, resolve(&pods)?);
        let own = pods.join(uid);
        let table = fs::read_to_string("/proc/self/mountinfo").map_err(|e| format!("reading mounts: {e}"))?;
        let meta = fs::metadata(&root).map_err(|e| format!("reading {}: {e}", root.display()))?;
        Ok((is_elsewhere(&table, &root, &pods, &own), meta.gid()))
    })
    .await?;
    if is_shared && i64::from(has) != group {
        let message = format!(
            "The requested fsGroup is {group}, but the volume {name} has GID {has}. The volume may not be shareable."
        );
        agent.recorder.pod(pod, Type::Warning, "AlreadyMountedVolume", message);
    }
    if is_shared || read_only {
        return Ok(());
    }
    ownership::give_to_pod(agent, pod, target).await
}

fn look(path: &Path, is_local_path: bool) -> Result<(Found, Identity), String> {
    if path.components().any(|part| part == Component::ParentDir) {
        return Err(format!("invalid path: {} must not contain '..'", path.display()));
    }
    match fs::metadata(path) {
        Ok(meta) if meta.is_dir() => Ok((Found::Directory, (meta.dev(), meta.ino()))),
        Ok(meta) if meta.file_type().is_block_device() => Ok((Found::Device, (meta.dev(), meta.ino()))),
        Ok(meta) if meta.is_file() && is_local_path => Ok((Found::Image, (meta.dev(), meta.ino()))),
        Ok(_) => Err("only directory and block device are supported".to_owned()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            Err(format!("path {:?} does not exist", path.to_string_lossy()))
        }
        Err(error) => Err(format!("reading {}: {error}", path.display())),
    }
}

/// Whether a volume is mounted and all was done with it; otherwise it begins anew, with an empty directory.
fn is_there(target: &Path) -> Result<bool, String> {
    let mark = mark(target);
    if teardown::is_mount(target)? {
        if !util::fs::exists(&mark).map_err(|e| e.to_string())? {
            return Ok(true);
        }
        teardown::unmount(target)?;
    }
    let made = util::fs::create_dir_all(target).and_then(|()| fs::write(&mark, ""));
    made.map_err(|e| format!("making directory {}: {e}", target.display())).map(|()| false)
}

fn bind(path: &Path, target: &Path, options: &[String]) -> Result<(), String> {
    let none: Option<&str> = None;
    let mounted = mount(Some(path), target, none, MsFlags::MS_BIND, none);
    mounted.map_err(|error| format!("mounting {}: {error}", target.display()))?;
    set_flags(target, options)
}

/// Sets the options of one mount, and not of its file system. Unmounts it if that fails.
fn set_flags(target: &Path, options: &[String]) -> Result<(), String> {
    let none: Option<&str> = None;
    let flags: MsFlags = options.iter().filter_map(|option| mount_options::bind_flag(option)).collect();
    if flags.is_empty() {
        return Ok(());
    }
    let again = mount(none, target, none, flags | MsFlags::MS_BIND | MsFlags::MS_REMOUNT, none);
    if let Err(error) = again {
        teardown::unmount(target)?;
        return Err(format!("setting the options of {}: {error}", target.display()));
    }
    Ok(())
}

/// Whether what is mounted at `target` is also mounted below another Pod's directory. A mount that was left half-way
/// does not count: its Pod begins anew, and would find this one.
fn is_elsewhere(table: &str, target: &Path, pods: &Path, own: &Path) -> bool {
    // Device and root within its file system are the third and fourth field (proc(5)).
    let source = |line: &str| {
        let mut fields = line.split(' ').skip(2);
        Some((fields.next()?.to_owned(), fields.next()?.to_owned()))
    };
    let point = |line: &str| teardown::mount_point(line).unwrap_or_default();
    let Some(this) = table.lines().rfind(|line| point(line) == target).and_then(source) else { return false };
    table.lines().any(|line| {
        let place = point(line);
        let is_other = place.starts_with(pods) && !place.starts_with(own) && source(line).as_ref() == Some(&this);
        is_other && !mark(&place).exists()
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    #[test]
    fn who_else_has_a_volume() {
        let table = "20 1 8:1 / / rw - ext4 /dev/vda rw\n\
            30 20 8:1 /data/a /k/pods/1/volumes/v rw shared:5 - ext4 /dev/vda rw\n\
            31 20 8:1 /data/a /k/pods/2/volumes/v rw - ext4 /dev/vda rw\n\
            32 20 8:1 /data/b /k/pods/2/volumes/w rw - ext4 /dev/vda rw\n\
            33 20 8:1 /data/b /mnt rw - ext4 /dev/vda rw\n";
        let shared =
            |target: &str, own: &str| is_elsewhere(table, Path::new(target), Path::new("/k/pods"), Path::new(own));
        assert!(shared("/k/pods/1/volumes/v", "/k/pods/1"));
        assert!(!shared("/k/pods/2/volumes/w", "/k/pods/2"), "/mnt is no Pod's");
    }

    #[test]
    fn only_directories_and_devices() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("f");
        fs::write(&file, "").unwrap();
        let why = |path: &Path| look(path, false).err().unwrap_or_default();
        assert_eq!(why(dir.path()), "");
        assert_eq!(why(&file), "only directory and block device are supported");
        assert_eq!(why(Path::new("/no/such")), "path \"/no/such\" does not exist");
        assert!(why(&dir.path().join("../x")).contains("must not contain '..'"));
    }

    #[tokio::test]
    async fn one_at_a_time() {
        let (here, there) = ((u64::MAX, 1), (u64::MAX, 2));
        let first = alone(here).await;
        let mut second = Box::pin(alone(here));
        assert!(futures::poll!(&mut second).is_pending());
        drop(alone(there).await);
        drop(first);
        drop(second.await);
        drop(alone(there).await);
        assert!(!BUSY.lock().contains_key(&here), "what is not used is forgotten");
    }
}
