//! Containers, and commands in them.

use std::collections::BTreeMap;

use kubelet_runtime::cri::{self, Runtime as _};
use tonic::Status;

use super::route::Answers;
use super::{Server, pages};
use crate::convert::container as convert;
use crate::error::{invalid, status};
use crate::proto::{self, Empty, Id};

impl Server {
    /// The whole id of the container that a request names.
    pub(super) fn container(&self, id: &str) -> Result<String, Status> {
        self.core.container_id(id).ok_or_else(|| status(cri::Error::NotFound(format!("container {id:?}"))))
    }

    pub(super) async fn create_container(&self, request: proto::CreateContainerRequest) -> Result<Id, Status> {
        let sandbox = self.sandbox(&request.pod_sandbox_id)?;
        let config = convert::config(request.config.unwrap_or_default())?;
        let id = self.core.create_container(&sandbox, config).await.map_err(status)?;
        Ok(Id { id })
    }

    pub(super) async fn start_container(&self, request: Id) -> Result<Empty, Status> {
        let id = self.container(&request.id)?;
        self.core.start_container(&id).await.map_err(status)?;
        Ok(Empty {})
    }

    pub(super) async fn stop_container(&self, request: proto::StopContainerRequest) -> Result<Empty, Status> {
        if let Some(id) = self.core.container_id(&request.container_id) {
            self.core.stop_container(&id, request.timeout).await.map_err(status)?;
        }
        Ok(Empty {})
    }

    pub(super) async fn remove_container(&self, request: Id) -> Result<Empty, Status> {
        if let Some(id) = self.core.container_id(&request.id) {
            self.core.remove_container(&id).await.map_err(status)?;
        }
        Ok(Empty {})
    }

    pub(super) async fn container_status(
        &self,
        request: proto::IdStatusRequest,
    ) -> Result<proto::ContainerStatusResponse, Status> {
        let id = self.container(&request.id)?;
        let details = self.core.container_details(&id).map_err(status)?;
        let found = self.core.container_status(&id).await.map_err(status)?;
        let mut info = BTreeMap::new();
        if request.verbose {
            let text = serde_json::json!({
                "sandboxID": found.sandbox_id,
                "pid": details.pid,
                "config": details.config,
                "runtimeSpec": details.specification,
            });
            info.insert("info".to_owned(), text.to_string());
        }
        Ok(proto::ContainerStatusResponse { status: Some(convert::status(found, &details)), info })
    }

    async fn containers(&self, filter: Option<proto::ContainerFilter>) -> Result<Vec<proto::Container>, Status> {
        let filter = filter.unwrap_or_default();
        // One that is given but not known selects nothing.
        let id = (!filter.id.is_empty()).then(|| self.core.container_id(&filter.id).unwrap_or_default());
        let sandbox = &filter.pod_sandbox_id;
        let sandbox = (!sandbox.is_empty()).then(|| self.core.sandbox_id(sandbox).unwrap_or_default());
        let all = self.core.list_containers().await.map_err(status)?.into_iter();
        let all = all.map(|found| {
            let image_id = self.core.image_of(&found.id);
            convert::listed(found, image_id)
        });
        let wanted = all.filter(|container| {
            id.as_ref().is_none_or(|id| *id == container.id)
                && sandbox.as_ref().is_none_or(|sandbox| *sandbox == container.pod_sandbox_id)
                && filter.state.is_none_or(|state| state.state == container.state)
                && pages::selects(&filter.label_selector, &container.labels)
        });
        Ok(wanted.collect())
    }

    pub(super) async fn list_containers(
        &self,
        request: proto::ListContainersRequest,
    ) -> Result<proto::ListContainersResponse, Status> {
        Ok(proto::ListContainersResponse { containers: self.containers(request.filter).await? })
    }

    pub(super) async fn stream_containers(
        &self,
        request: proto::ListContainersRequest,
    ) -> Result<Answers<proto::ListContainersResponse>, Status> {
        let containers = self.containers(request.filter).await?;
        Ok(pages::of(containers, |containers| proto::ListContainersResponse { containers }))
    }

    pub(super) async fn update_container_resources(
        &self,
        request: proto::UpdateContainerResourcesRequest,
    ) -> Result<Empty, Status> {
        let id = self.container(&request.container_id)?;
        let resources = convert::resources(request.linux.unwrap_or_default())?;
        self.core.update_container_resources(&id, resources).await.map_err(status)?;
        Ok(Empty {})
    }

    pub(super) async fn reopen_container_log(&self, request: Id) -> Result<Empty, Status> {
        let id = self.container(&request.id)?;
        self.core.reopen_container_log(&id).await.map_err(status)?;
        Ok(Empty {})
    }

    pub(super) async fn exec_sync(&self, request: proto::ExecSyncRequest) -> Result<proto::ExecSyncResponse, Status> {
        let id = self.container(&request.container_id)?;
        if request.cmd.is_empty() {
            return Err(invalid("no command specified"));
        }
        let seconds = u64::try_from(request.timeout).unwrap_or(0);
        let output = self.core.exec_sync(&id, request.cmd, seconds).await.map_err(status)?;
        Ok(proto::ExecSyncResponse { stdout: output.stdout, stderr: output.stderr, exit_code: output.exit_code })
    }
}
