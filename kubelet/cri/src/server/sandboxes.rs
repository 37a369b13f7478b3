//! Pods' sandboxes.

use std::collections::BTreeMap;

use kubelet_runtime::cri::{self, Runtime as _};
use tonic::Status;

use super::route::Answers;
use super::{Server, pages};
use crate::convert::sandbox as convert;
use crate::error::status;
use crate::proto::{self, Empty, Id};

impl Server {
    /// The whole id of the sandbox that a request names.
    pub(super) fn sandbox(&self, id: &str) -> Result<String, Status> {
        self.core.sandbox_id(id).ok_or_else(|| status(cri::Error::NotFound(format!("pod sandbox {id:?}"))))
    }

    pub(super) async fn run_pod_sandbox(&self, request: proto::RunPodSandboxRequest) -> Result<Id, Status> {
        let config = convert::config(request.config.unwrap_or_default())?;
        let config = cri::PodSandboxConfig { runtime_handler: request.runtime_handler, ..config };
        self.core.check_is_new(&config).map_err(status)?;
        let id = self.core.run_pod_sandbox(config).await.map_err(status)?;
        Ok(Id { id })
    }

    pub(super) async fn stop_pod_sandbox(&self, request: Id) -> Result<Empty, Status> {
        if let Some(id) = self.core.sandbox_id(&request.id) {
            self.core.stop_pod_sandbox(&id).await.map_err(status)?;
        }
        Ok(Empty {})
    }

    pub(super) async fn remove_pod_sandbox(&self, request: Id) -> Result<Empty, Status> {
        if let Some(id) = self.core.sandbox_id(&request.id) {
            self.core.remove_pod_sandbox(&id).await.map_err(status)?;
        }
        Ok(Empty {})
    }

    pub(super) async fn pod_sandbox_status(
        &self,
        request: proto::IdStatusRequest,
    ) -> Result<proto::PodSandboxStatusResponse, Status> {
        let id = self.sandbox(&request.id)?;
        let details = self.core.sandbox_details(&id).map_err(status)?;
        let found = self.core.pod_sandbox_status(&id).await.map_err(status)?;
        let mut info = BTreeMap::new();
        if request.verbose {
            let text = serde_json::json!({ "pid": details.pid, "config": details.config, "cgroup": details.cgroup });
            info.insert("info".to_owned(), text.to_string());
        }
        Ok(proto::PodSandboxStatusResponse {
            status: Some(convert::status(found, &details.config.namespaces)),
            info,
            ..Default::default()
        })
    }

    async fn sandboxes(&self, filter: Option<proto::PodSandboxFilter>) -> Result<Vec<proto::PodSandbox>, Status> {
        let filter = filter.unwrap_or_default();
        // One that is given but not known selects nothing.
        let id = (!filter.id.is_empty()).then(|| self.core.sandbox_id(&filter.id).unwrap_or_default());
        let all = self.core.list_pod_sandboxes().await.map_err(status)?.into_iter().map(convert::listed);
        let wanted = all.filter(|sandbox| {
            id.as_ref().is_none_or(|id| *id == sandbox.id)
                && filter.state.is_none_or(|state| state.state == sandbox.state)
                && pages::selects(&filter.label_selector, &sandbox.labels)
        });
        Ok(wanted.collect())
    }

    pub(super) async fn list_pod_sandbox(
        &self,
        request: proto::ListPodSandboxRequest,
    ) -> Result<proto::ListPodSandboxResponse, Status> {
        Ok(proto::ListPodSandboxResponse { items: self.sandboxes(request.filter).await? })
    }

    pub(super) async fn stream_pod_sandboxes(
        &self,
        request: proto::ListPodSandboxRequest,
    ) -> Result<Answers<proto::ListPodSandboxResponse>, Status> {
        let items = self.sandboxes(request.filter).await?;
        Ok(pages::of(items, |items| proto::ListPodSandboxResponse { items }))
    }

    /// The kubelet tells so what it has set on the Pod's group itself; there is nothing to do but to know the Pod.
    pub(super) async fn update_pod_sandbox_resources(
        &self,
        request: proto::UpdatePodSandboxResourcesRequest,
    ) -> Result<Empty, Status> {
        self.sandbox(&request.pod_sandbox_id).map(|_| Empty {})
    }
}
