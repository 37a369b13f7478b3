//! Containers whose root file system belongs to the caller; see [`RootFs`].

use std::io;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::Core;
use crate::cri::{ContainerConfig, RootFs};
use crate::images::{ImageConfig, Record};
use crate::rootfs::{MountPoint, create_mount_points};
use crate::spec::entries::{self, Mount, Specification};
use crate::state::ContainerRecord;

/// The layer with the mount points.
const MOUNT_POINTS: &str = "mount-points";
const MOUNT_TABLE: &str = "/etc/mtab";
const DOCKER_FILES: [&str; 2] = ["/.dockerenv", MOUNT_TABLE];

impl Core {
    /// The ID, record and configuration of a container's image. With a [`RootFs`] only the layers are set.
    pub(super) fn image_for(&self, config: &ContainerConfig) -> io::Result<(String, Record, ImageConfig)> {
        if let Some(RootFs { layers, .. }) = &config.extras.root {
            let record = Record { layers: layers.clone(), ..Record::default() };
            return Ok((config.image.clone(), record, ImageConfig::default()));
        }
        let not_found = || io::Error::new(io::ErrorKind::NotFound, format!("image {:?} not found", config.image));
        let (id, record) = self.images.find(&config.image)?.ok_or_else(not_found)?;
        let image_config = self.images.config(&id)?;
        Ok((id, record, image_config))
    }

    /// The read-only layers of a container's root, topmost first.
    pub(super) fn root_layers(&self, record: &ContainerRecord) -> Vec<PathBuf> {
        let own = record.config.extras.root.as_ref();
        let mount_points = own.map(|root| self.mount_point_layer(record, root));
        mount_points.into_iter().chain(self.lower_directories(&record.layers)).collect()
    }

    /// Programs in a Docker container take the first `containers/ID` in /proc/self/mountinfo for their own ID, and this
    /// layer is named first. So it must not be in the directory that has the runtime's ID.
    fn mount_point_layer(&self, record: &ContainerRecord, root: &RootFs) -> PathBuf {
        if record.config.extras.docker_files {
            return root.directory.join(MOUNT_POINTS);
        }
        self.config.container_directory(&record.id).join(MOUNT_POINTS)
    }

    /// Creates the layer with the mount points of `specification`, if the container has a [`RootFs`].
    pub(super) fn prepare_mount_points(&self, record: &ContainerRecord, specification: &Value) -> io::Result<()> {
        let Some(root) = &record.config.extras.root else { return Ok(()) };
        let point = |mount: Mount<'_>| {
            let is_directory = if mount.kind == Some("bind") { util::fs::is_dir(mount.source?) } else { Ok(true) };
            let path = mount.destination?.into();
            Some(is_directory.map(|is_directory| MountPoint { path, is_directory }))
        };
        let mounts = entries::read::<Specification<'_>>(specification).mounts.into_iter().filter_map(point);
        let has_files = record.config.extras.docker_files;
        let files = DOCKER_FILES.iter().filter(|_| has_files);
        let files = files.map(|path| Ok(MountPoint { path: path.into(), is_directory: false }));
        let points = mounts.chain(files).collect::<io::Result<Vec<_>>>()?;
        let layer = self.mount_point_layer(record, root);
        if has_files {
            crate::files::remove(&layer)?;
        }
        create_mount_points(&layer, &root.directory.join("upper"), &self.lower_directories(&record.layers), &points)?;
        let table = layer.join("etc/mtab");
        let is_mounted = points.iter().filter(|point| point.path == Path::new(MOUNT_TABLE)).count() > 1;
        if has_files && !is_mounted && util::fs::is_file(&table)? {
            std::fs::remove_file(&table)?;
            std::os::unix::fs::symlink("/proc/mounts", table)?;
        }
        Ok(())
    }
}
