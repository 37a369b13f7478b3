//! What a runtime is asked once, when the kubelet starts.

use std::path::PathBuf;

use kubelet_runtime::cri::{CgroupDriver, Result, RuntimeHandler};
use tonic::Code;

use super::connection::Connection;
use super::{ask, within};
use crate::convert::found;
use crate::proto::{self, Empty};

pub struct Facts {
    /// Name and version.
    pub version: (String, String),
    pub handlers: Vec<RuntimeHandler>,
    pub cgroup_driver: Option<CgroupDriver>,
    pub image_directory: Option<PathBuf>,
}

impl Facts {
    pub async fn ask(runtime: &Connection, images: &Connection) -> Result<Facts> {
        let (path, request) = ("/runtime.v1.RuntimeService/Version", proto::VersionRequest::default());
        let version: proto::VersionResponse = ask(runtime, "get the runtime version", path, request).await?;
        let (path, request) = ("/runtime.v1.RuntimeService/Status", proto::StatusRequest::default());
        let status: proto::StatusResponse = ask(runtime, "runtime status", path, request).await?;
        let path = "/runtime.v1.ImageService/ImageFsInfo";
        let disks: proto::ImageFsInfoResponse = ask(images, "get the image file system", path, Empty {}).await?;
        let config = async {
            match runtime.ask("/runtime.v1.RuntimeService/RuntimeConfig", Empty {}).await {
                // containerd before 2.0.
                Err(status) if status.code() == Code::Unimplemented => Ok(proto::RuntimeConfigResponse::default()),
                other => other,
            }
        };
        let config = within(runtime.patience, "get the cgroup driver", config).await?;
        Ok(Facts {
            version: (version.runtime_name, version.runtime_version),
            handlers: status.runtime_handlers.into_iter().map(found::handler).collect(),
            cgroup_driver: config.linux.map(|linux| match linux.cgroup_driver() {
                proto::CgroupDriver::Systemd => CgroupDriver::Systemd,
                proto::CgroupDriver::Cgroupfs => CgroupDriver::Cgroupfs,
            }),
            image_directory: disks.image_filesystems.into_iter().find_map(|disk| Some(disk.fs_id?.mountpoint.into())),
        })
    }
}
