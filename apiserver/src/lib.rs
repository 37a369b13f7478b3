//! The API server: one request pipeline over the resource table, a watch cache, HTTP.
//!
//! [`Server::start`] fills the caches from a store and creates what every cluster has; [`Server::serve`] answers on a
//! socket, [`Server::in_process`] answers components in the same process. Nothing outside this crate writes to the
//! store.

mod admission;
mod aggregator;
mod allocate;
mod audit;
mod bootstrap;
mod cache;
mod checks;
mod compact;
mod component_status;
mod config;
mod conversion;
mod convert;
mod custom;
mod default_policy;
mod endpoints;
mod fairness;
mod http;
mod kept;
mod leases;
mod legacy_tokens;
mod metrics;
mod nonresource;
mod pipeline;
mod policy;
mod proxy;
mod quirks;
mod resource_metrics;
mod rows;
mod server;
mod servers;
mod standing;
mod storage;
mod stored_forms;
mod subresources;
pub mod unsupported;
pub mod untrusted;
mod yaml;

pub use admission::manifests::{check as check_static_manifests, list as list_static_manifests};
pub use aggregator::{Aggregation, ProxyClient, RequestHeader};
pub use apiserver_admission::Config as Admission;
pub use apiserver_flowcontrol::Settings as FlowControl;
pub use config::{Config, Limits, Security, Settings};
pub use http::Body;
pub use server::admin::{ADMIN_PATH, ADMIN_USER, AdminHandler};
pub use server::listener::ConnectionObserver;
pub use server::revocations::{CatchUpHandler, Issuance, IssuanceHandler, NodeUid};
pub use server::tls_policy::TlsPolicy;
pub use server::{InProcess, Server, StartError};
