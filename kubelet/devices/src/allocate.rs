//! Gives a container its devices.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use reasons::containers::DeviceFailure;

use crate::Manager;
use crate::proto::{self, AllocateResponse, ContainerEdits, DeviceIds, IdsByContainer, PreferredAllocationRequest};
use crate::state::{self, Allocation};

/// Upstream's limit for `PreStartContainer`. It has none for the other calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_EDITS_BYTES: usize = 4 << 20;

/// What one container needs of one resource.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    pub pod_uid: &'a str,
    pub container: &'a str,
    pub resource: &'a str,
    pub count: u32,
    /// It is an init container that runs to completion.
    pub is_reusable: bool,
}

impl Manager {
    /// Allocates devices unless the container has them, and prepares them for its start. The allocation is on disk when
    /// this returns. A plugin that hangs delays only requests for its own resource.
    ///
    /// # Errors
    /// The plugin is not running or fails, or too few devices are free. The next [`Self::changed`] names the Pod.
    pub async fn prepare(self: &Arc<Self>, request: Request<'_>) -> Result<ContainerEdits, String> {
        self.try_prepare(&request).await.map_err(|why| {
            let mut inner = self.inner.lock();
            if !inner.waiting.iter().any(|uid| uid == request.pod_uid) {
                inner.waiting.push(request.pod_uid.to_owned());
            }
            DeviceFailure { resource: request.resource, why: &why }.to_string()
        })
    }

    async fn try_prepare(self: &Arc<Self>, request: &Request<'_>) -> Result<ContainerEdits, String> {
        if let Some(damage) = &self.damage {
            return Err(damage.clone());
        }
        let is_current = |held: &&Allocation| held.is_for(request) && held.boot_id == self.boot_id;
        let current = self.inner.lock().state.allocations.iter().find(is_current).cloned();
        let allocation = match current {
            Some(allocation) => allocation,
            None => self.allocate(request).await?,
        };
        self.save().await?;
        let is_needed = |known: &state::Resource| known.name == request.resource && known.needs_pre_start;
        if self.inner.lock().state.resources.iter().any(is_needed) {
            let client = self.inner.lock().running(request.resource).ok_or(NOT_RUNNING)?.client.clone();
            call::<()>(&client, proto::PRE_START_CONTAINER, &DeviceIds { ids: allocation.ids }).await?;
        }
        Ok(allocation.edits)
    }

    async fn allocate(&self, request: &Request<'_>) -> Result<Allocation, String> {
        let allocating = Arc::clone(&self.inner.lock().running(request.resource).ok_or(NOT_RUNNING)?.allocating);
        let waited = tokio::time::timeout(CALL_TIMEOUT, allocating.lock()).await;
        let _allocating = waited.map_err(|_| "its device plugin is busy with other containers")?;
        let (client, options, choice) = {
            let inner = self.inner.lock();
            let plugin = inner.running(request.resource).ok_or(NOT_RUNNING)?;
            (plugin.client.clone(), plugin.options, state::choice(&plugin.devices, &inner.state.allocations, request)?)
        };
        let mut preferred = Vec::new();
        if options.get_preferred_allocation_available && choice.must_include.len() < request.count as usize {
            let message = PreferredAllocationRequest { containers: vec![choice.clone()] };
            let response: IdsByContainer = call(&client, proto::GET_PREFERRED_ALLOCATION, &message).await?;
            preferred = response.containers.into_iter().next().unwrap_or_default().ids;
        }
        let ids = state::select(&choice, &preferred);
        let message = IdsByContainer { containers: vec![DeviceIds { ids: ids.clone() }] };
        let response: AllocateResponse = call(&client, proto::ALLOCATE, &message).await?;
        let edits = response.containers.into_iter().next().filter(|edits| edits.encoded_len() <= MAX_EDITS_BYTES);
        let allocation = Allocation {
            pod_uid: request.pod_uid.to_owned(),
            container: request.container.to_owned(),
            resource: request.resource.to_owned(),
            ids,
            edits: edits.ok_or("its device plugin's response to Allocate is empty or larger than 4 MiB")?,
            is_reusable: request.is_reusable,
            boot_id: self.boot_id.clone(),
        };
        let mut inner = self.inner.lock();
        inner.state.allocations.retain(|held| !held.is_for(request));
        inner.state.allocations.push(allocation.clone());
        Ok(allocation)
    }
}

const NOT_RUNNING: &str = "its device plugin is not running";

async fn call<N: Message + Default>(
    client: &grpc::Client,
    path: &'static str,
    message: &impl Message,
) -> Result<N, String> {
    let method = path.rsplit('/').next().unwrap_or(path);
    match tokio::time::timeout(CALL_TIMEOUT, client.call(path, message)).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(status)) => Err(format!("its device plugin failed in {method}: {:.512}", status.message())),
        Err(_) => Err(format!("its device plugin did not respond to {method} in {}s", CALL_TIMEOUT.as_secs())),
    }
}
