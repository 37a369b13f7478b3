//! What tests of whole Pods run against: a runtime and an API in memory.

#![allow(clippy::disallowed_methods)]

mod adoption;
pub mod api;
mod claim_wait;
mod eviction;
mod failures;
mod finished;
pub mod life;
mod machine;
mod resize;
mod resource_claims;
pub mod runtime;
mod shutdown;
mod volumes;
