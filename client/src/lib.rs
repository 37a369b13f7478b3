//! How every component reaches the API: a `kube::Client` over a socket or in process, and what control loops share:
//! informers, a work queue, leader election by Lease, event recording; and what two of them must decide alike.

pub mod accounts;
pub mod backoff;
pub mod beat;
pub mod commons;
pub mod create;
pub mod error;
pub mod events;
pub mod informer;
pub mod json;
pub mod labels;
pub mod leader;
pub mod lean;
mod line;
pub mod pulse;
pub mod queue;
pub mod queue_metrics;
mod renewing;
pub mod request;
pub mod resource;
pub mod selectors;
pub mod servers;
pub mod sparse;
pub mod strangers;
pub mod taints;
pub mod task;
pub mod tls;
pub mod transport;
pub mod volumes;
pub mod watch;

pub use accounts::Accounts;
pub use backoff::Backoff;
pub use commons::Commons;
pub use create::Copies;
pub use error::{Error, Result};
pub use events::{EventType, Recorder};
pub use informer::{Change, Informer};
pub use json::{FromJson, ToJson};
pub use labels::{Labels, Lookup};
pub use lean::Lean;
pub use queue::WorkQueue;
pub use resource::Api;
pub use servers::Servers;
pub use task::spawn;
pub use transport::{from_kubeconfig, from_kubeconfig_text, in_process, to_any};
pub use watch::Watch;
