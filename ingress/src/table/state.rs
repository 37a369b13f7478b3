//! The proxy's mutable state, which the table holds so that a request needs no second lookup.

use arc_swap::ArcSwapOption;

use super::rollout::{Role, Version};
use crate::proxy::{AuthQueue, Counters, Health, IngressActivity, Limiter};

/// Counters and rate limiters of one Ingress. They outlive edits of the Ingress, and are dropped with it.
#[derive(Default)]
pub struct IngressState {
    pub(crate) counters: Counters,
    pub(crate) activity: IngressActivity,
    pub(crate) limiter: Limiter,
    pub(crate) auth_queue: AuthQueue,
}

/// The state of one endpoint. It lives as long as the address is an endpoint of its backend.
#[derive(Default)]
pub struct EndpointState {
    pub(crate) health: Health,
    /// It is here and not in the backend, so that a request cannot pick a canary and then miss that it is one.
    pub(crate) role: ArcSwapOption<Role>,
}

impl EndpointState {
    /// Whether it is a canary beside old endpoints.
    pub(crate) fn is_canary(&self) -> bool {
        self.role.load().as_ref().is_some_and(|role| role.version == Version::New)
    }
}
