//! Where volumes are staged and published, as upstream lays them out.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

pub(crate) const PLUGIN: &str = "plugins/kubernetes.io/csi";
pub(crate) const BLOCK_PLUGIN: &str = "plugins/kubernetes.io/csi/volumeDevices";
pub(crate) const POD_VOLUMES: &str = "volumes/kubernetes.io~csi";
pub(crate) const POD_BLOCK_RECORDS: &str = "plugins/kubernetes.io~csi";
pub(crate) const RECORD: &str = "vol_data.json";

/// The kubelet's directory: where its files are, and the path by which plugins know it.
#[derive(Clone, Debug)]
pub struct RootDir {
    pub real: PathBuf,
    /// `/var/lib/kubelet`, or the setting `root-dir`.
    pub public: PathBuf,
}

impl RootDir {
    /// The entries that plugins mount or create.
    pub const PLUGIN_ENTRIES: [&str; 5] = ["pods", "plugins", "plugins_registry", "device-plugins", "pod-resources"];

    /// Maps the public directory and its [`Self::PLUGIN_ENTRIES`] to the real one. Other paths stay as they are.
    ///
    /// A plugin thus reaches this kubelet even if another one has the public path, or if the Pod's mount namespace is
    /// older than the mount there.
    pub fn resolve(&self, path: &Path) -> PathBuf {
        match path.strip_prefix(&self.public) {
            Ok(rest) if rest.as_os_str().is_empty() => self.real.clone(),
            Ok(rest) if Self::PLUGIN_ENTRIES.iter().any(|entry| rest.starts_with(entry)) => self.real.join(rest),
            _ => path.to_owned(),
        }
    }

    /// Whether programs on the host find the real directory at the public path.
    pub(crate) fn is_mounted(&self) -> io::Result<bool> {
        let identity = |path: &Path| util::fs::metadata(path).map(|file| file.map(|file| (file.dev(), file.ino())));
        let public = identity(&self.public)?;
        Ok(public.is_some() && public == identity(&self.real)?)
    }

    /// A relative path as it is passed to a driver.
    pub(crate) fn for_driver(&self, relative: &Path) -> String {
        self.public.join(relative).to_string_lossy().into_owned()
    }
}

/// A path that a driver mounts on, and the file that records it. Both are relative to the kubelet's directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub path: PathBuf,
    pub record: PathBuf,
}

impl Target {
    /// `name` is the escaped name of the PersistentVolume.
    pub fn staging(driver: &str, handle: &str, name: &str, is_block: bool) -> Self {
        if is_block {
            let plugin = Path::new(BLOCK_PLUGIN);
            return Self {
                path: plugin.join("staging").join(name),
                record: plugin.join(name).join("data").join(RECORD),
            };
        }
        let directory = Path::new(PLUGIN).join(driver).join(hex::encode(Sha256::digest(handle)));
        Self { path: directory.join("globalmount"), record: directory.join(RECORD) }
    }

    pub fn publish(pod_uid: &str, name: &str, is_block: bool) -> Self {
        let pod = Path::new("pods").join(pod_uid);
        if is_block {
            let path = Path::new(BLOCK_PLUGIN).join("publish").join(name).join(pod_uid);
            return Self { path, record: pod.join(POD_BLOCK_RECORDS).join(name).join(RECORD) };
        }
        let directory = pod.join(POD_VOLUMES).join(name);
        Self { path: directory.join("mount"), record: directory.join(RECORD) }
    }
}

/// The link to a Pod's block device, where backup tools look for it.
pub(crate) fn device_link(pod_uid: &str, name: &str) -> PathBuf {
    Path::new("pods").join(pod_uid).join("volumeDevices/kubernetes.io~csi").join(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_paths_of_plugins_are_mapped() {
        let root = RootDir { real: "/data/kubelet".into(), public: "/var/lib/kubelet".into() };
        for (path, expected) in [
            ("/var/lib/kubelet/", "/data/kubelet"),
            ("/var/lib/kubelet/plugins/nfs/csi.sock", "/data/kubelet/plugins/nfs/csi.sock"),
            ("/var/lib/kubelet//plugins_registry/", "/data/kubelet/plugins_registry"),
            ("/var/lib/kubelet/my-data", "/var/lib/kubelet/my-data"),
            ("/var/lib/kubelet/pods-old", "/var/lib/kubelet/pods-old"),
            ("/var/lib/kubelet2/pods", "/var/lib/kubelet2/pods"),
            ("/var/lib", "/var/lib"),
        ] {
            assert_eq!(root.resolve(Path::new(path)), Path::new(expected), "{path}");
        }
    }

    #[test]
    fn targets_are_upstreams() {
        let digest = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        for (target, expected) in [
            (Target::staging("d", "abc", "pv", false), format!("plugins/kubernetes.io/csi/d/{digest}/globalmount")),
            (Target::staging("d", "abc", "pv", true), "plugins/kubernetes.io/csi/volumeDevices/staging/pv".into()),
            (Target::publish("u", "pv", false), "pods/u/volumes/kubernetes.io~csi/pv/mount".into()),
            (Target::publish("u", "pv", true), "plugins/kubernetes.io/csi/volumeDevices/publish/pv/u".into()),
        ] {
            assert_eq!(target.path, Path::new(&expected));
        }
    }
}
