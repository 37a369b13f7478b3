//! Holds back a Pod with `spec.resourceClaims`, which would run without its devices.
//!
//! The scheduler binds no such Pod, but one may name its node. It stays Pending: a rejection would fail it, and its
//! controller would recreate it without end.

use k8s_openapi::api::core::v1::Pod;

use super::listing::Adopted;
use super::plan::Waiting;
use super::worker::Worker;
use crate::events::Type;
use crate::spec;

/// Upstream's reason for claims that cannot be prepared.
const REASON: &str = "FailedPrepareDynamicResources";
const MESSAGE: &str = "spec.resourceClaims needs dynamic resource allocation, which is not supported; \
    request the device from a device plugin in resources.limits instead";

/// Whether a Pod must not start. One that an earlier release has started goes on, also after a reboot.
pub(super) fn must_wait(pod: &Pod, adopted: &Adopted) -> bool {
    let status = pod.status.as_ref();
    let statuses = status.into_iter().flat_map(|it| it.container_statuses.iter().chain(&it.init_container_statuses));
    let has_started = !adopted.containers.is_empty()
        || status.is_some_and(|status| status.phase.as_deref() == Some("Running"))
        || statuses.flatten().any(|container| container.container_id.is_some());
    !has_started && spec::spec(pod).resource_claims.as_ref().is_some_and(|claims| !claims.is_empty())
}

impl Worker {
    /// Whether the Pod is held back. If so, one event and its containers report the reason.
    pub(super) fn waits_for_resource_claims(&mut self) -> bool {
        if !self.has_unsupported_claims {
            return false;
        }
        if self.failures.is_empty() {
            self.agent.recorder.pod(&self.pod, Type::Warning, REASON, MESSAGE);
        }
        for container in spec::init_containers(&self.pod).iter().chain(spec::containers(&self.pod)) {
            self.failures.insert(container.name.clone(), Waiting { reason: REASON, message: MESSAGE.to_owned() });
        }
        true
    }
}
