//! Describes a Pod's mounted volumes, for metrics and statistics.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Volume};
use kube::ResourceExt as _;

use super::local_storage;
use crate::config::Config;
use crate::quantity;

/// Upstream's label for a plugin that is not known, as for a claim that is not mounted yet.
pub const UNKNOWN_PLUGIN: &str = "N/A";

/// A group that the containers which run with a PersistentVolume are added to.
const GROUP_ANNOTATION: &str = "pv.beta.kubernetes.io/gid";

/// A volume that is set up.
#[derive(Clone, Debug)]
pub struct MountedVolume {
    /// Its name in the Pod.
    pub name: String,
    /// Upstream's name of the volume plugin.
    pub plugin: &'static str,
    /// Set for a claim with a file system.
    pub claim: Option<Claim>,
    /// A supplemental group for the Pod's containers.
    pub group: Option<u32>,
}

/// A mounted claim with a file system.
#[derive(Clone, Debug)]
pub struct Claim {
    pub name: String,
    pub uid: String,
    /// Where to measure it.
    pub path: PathBuf,
    pub is_local_path: bool,
    /// Its capacity in bytes when it was mounted.
    pub size: Option<u64>,
}

impl MountedVolume {
    /// A volume that the Pod itself describes.
    pub(super) fn inline(volume: &Volume) -> Self {
        Self { name: volume.name.clone(), plugin: plugin(volume), claim: None, group: None }
    }

    /// A claim whose volume is mounted at `path`.
    pub(super) fn of_claim(
        config: &Config,
        name: &str,
        claim: &PersistentVolumeClaim,
        volume: &PersistentVolume,
        path: &Path,
    ) -> Self {
        let spec = volume.spec.as_ref();
        let plugin = match spec {
            Some(spec) if spec.host_path.is_some() => "kubernetes.io/host-path",
            Some(spec) if spec.local.is_some() => "kubernetes.io/local-volume",
            Some(spec) if spec.nfs.is_some() => "kubernetes.io/nfs",
            Some(spec) if client::csi::driver(spec).is_some() => "kubernetes.io/csi",
            _ => UNKNOWN_PLUGIN,
        };
        // Unlike a Pod's mount, the volume's own directory stays when that Pod ends during a scan.
        // After an error, the Pod's mount is measured.
        let directory =
            local_storage::directory(config, volume).filter(|path| !util::fs::is_file(path).unwrap_or(false));
        let is_block = spec.is_some_and(|spec| spec.volume_mode.as_deref() == Some("Block"));
        let claim = (!is_block).then(|| Claim {
            name: claim.name_any(),
            uid: claim.uid().unwrap_or_default(),
            is_local_path: directory.is_some(),
            path: directory
                .filter(|directory| util::fs::is_dir(directory).unwrap_or(false))
                .unwrap_or_else(|| path.to_owned()),
            size: size(claim),
        });
        let group = volume.annotations().get(GROUP_ANNOTATION).and_then(|group| group.parse().ok());
        Self { name: name.to_owned(), plugin, claim, group }
    }
}

/// The plugin of a volume, as far as the Pod's spec shows it.
pub fn plugin(volume: &Volume) -> &'static str {
    let plugins = [
        (volume.config_map.is_some(), "kubernetes.io/configmap"),
        (volume.csi.is_some(), "kubernetes.io/csi"),
        (volume.downward_api.is_some(), "kubernetes.io/downward-api"),
        (volume.empty_dir.is_some(), "kubernetes.io/empty-dir"),
        (volume.host_path.is_some(), "kubernetes.io/host-path"),
        (volume.image.is_some(), "kubernetes.io/image"),
        (volume.nfs.is_some(), "kubernetes.io/nfs"),
        (volume.projected.is_some(), "kubernetes.io/projected"),
        (volume.secret.is_some(), "kubernetes.io/secret"),
    ];
    plugins.into_iter().find_map(|(matches, name)| matches.then_some(name)).unwrap_or(UNKNOWN_PLUGIN)
}

/// The capacity in a claim's status, in bytes.
pub(super) fn size(claim: &PersistentVolumeClaim) -> Option<u64> {
    let capacity = claim.status.as_ref()?.capacity.as_ref()?.get("storage")?;
    u64::try_from(quantity::value(&capacity.0)?).ok().filter(|bytes| *bytes > 0)
}
