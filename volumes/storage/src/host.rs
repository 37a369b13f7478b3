//! Gives the transfers of volumes what they need of the kubelet.

use std::sync::{Arc, LazyLock};

use anyhow::{Context as _, Result};
use kubelet::Inspector;
use volume_transfer::node::{DeletedVolumes, Host, Memory, Pods};

/// It belongs to the process, whose copies go on while its kubelet restarts.
static MEMORY: LazyLock<Arc<Memory>> = LazyLock::new(Arc::default);

struct KubeletPods(Inspector);

impl Pods for KubeletPods {
    fn pause<'a>(&'a self, volumes: &'a [String]) -> Result<Box<dyn volume_copy::Pause + 'a>> {
        volume_pause::pause(&self.0, volumes)
    }
}

/// This kubelet's node, for one operation.
pub fn host(kubelet: &Inspector) -> Host {
    let (config, sharing) = (kubelet.config(), kubelet.config().sharing.clone());
    let inspector = kubelet.clone();
    Host {
        storage: config.storage_dir.clone(),
        pods: config.pods_dir(),
        pods_control: Box::new(KubeletPods(kubelet.clone())),
        eviction_threshold: Box::new(move |size| {
            inspector.config().highest_disk_eviction_threshold(size.cast_signed()).try_into().unwrap_or(0)
        }),
        deleted: DeletedVolumes { bytes: crate::deleted_bytes, free: crate::free_space },
        peer_tls: Box::new(move || {
            let files = sharing.as_ref().context("this kubelet has no certificate for other nodes")?;
            kubelet::sharing::connector(&files.authority, &files.certificate, &files.key)
        }),
        remove_tree: kubelet_runtime::remove_tree,
        fault_point: kubelet_runtime::faults::hold,
        memory: Arc::clone(&MEMORY),
    }
}
