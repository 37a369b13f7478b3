//! The runtime itself: version, status, configuration.

use std::collections::BTreeMap;

use kubelet_runtime::cri::{self, Runtime as _};
use tonic::Status;

use super::Server;
use crate::error::status;
use crate::proto::{self, Empty};

/// Version of the interface that the kubelet speaks (`kubeRuntimeAPIVersion`).
const KUBELET_API: &str = "0.1.0";

impl Server {
    pub(super) async fn version(&self, _: proto::VersionRequest) -> Result<proto::VersionResponse, Status> {
        let (runtime_name, runtime_version) = self.core.version();
        Ok(proto::VersionResponse {
            version: KUBELET_API.to_owned(),
            runtime_name,
            runtime_version,
            runtime_api_version: "v1".to_owned(),
        })
    }

    pub(super) async fn status(&self, request: proto::StatusRequest) -> Result<proto::StatusResponse, Status> {
        let ready = proto::RuntimeCondition { r#type: "RuntimeReady".to_owned(), status: true, ..Default::default() };
        let network = self.core.ready().await.map_err(|(cri::Unready::Network(why) | cri::Unready::Runtime(why))| why);
        let network = proto::RuntimeCondition {
            r#type: "NetworkReady".to_owned(),
            status: network.is_ok(),
            reason: if network.is_ok() { String::new() } else { "NetworkPluginNotReady".to_owned() },
            message: network.err().unwrap_or_default(),
        };
        let mut info = BTreeMap::new();
        if request.verbose {
            let config = serde_json::json!({ "root": self.core.root(), "cgroupDriver": "cgroupfs" });
            info.insert("config".to_owned(), config.to_string());
        }
        let handler = |handler: cri::RuntimeHandler| proto::RuntimeHandler {
            name: handler.name,
            features: Some(proto::RuntimeHandlerFeatures {
                recursive_read_only_mounts: handler.recursive_read_only_mounts,
                user_namespaces: handler.user_namespaces,
            }),
        };
        Ok(proto::StatusResponse {
            status: Some(proto::RuntimeStatus { conditions: vec![ready, network] }),
            info,
            runtime_handlers: self.core.handlers().into_iter().map(handler).collect(),
            features: Some(proto::RuntimeFeatures { supplemental_groups_policy: true, ..Default::default() }),
        })
    }

    pub(super) async fn runtime_config(&self, _: Empty) -> Result<proto::RuntimeConfigResponse, Status> {
        let linux = proto::LinuxRuntimeConfiguration { cgroup_driver: proto::CgroupDriver::Cgroupfs as i32 };
        Ok(proto::RuntimeConfigResponse { linux: Some(linux) })
    }

    /// The node's Pod CIDRs, separated by a comma.
    pub(super) async fn update_runtime_config(
        &self,
        request: proto::UpdateRuntimeConfigRequest,
    ) -> Result<Empty, Status> {
        let network = request.runtime_config.and_then(|config| config.network_config).unwrap_or_default();
        let cidr = Some(network.pod_cidr.trim()).filter(|cidrs| !cidrs.is_empty());
        if let Some(cidr) = cidr {
            self.core.update_pod_cidr(cidr).await.map_err(status)?;
        }
        Ok(Empty {})
    }
}
