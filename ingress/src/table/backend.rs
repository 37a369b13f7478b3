//! A Service port and its current endpoints.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwap, ArcSwapOption};
use demand::{Capacity, Meter, Mode};
use tokio::sync::Notify;

use super::EndpointState;
use crate::proxy::Backlog;

/// One port of a Service. All routes to that port share it.
pub struct Backend {
    /// `NAMESPACE/SERVICE:PORT`, for logs.
    pub name: String,
    /// The endpoints to use, sorted by address. Without any, the response is 503.
    pub endpoints: ArcSwap<Vec<Arc<Endpoint>>>,
    /// Set while an autoscaler follows the Service's requests.
    pub autoscaled: ArcSwapOption<Autoscaled>,
    /// Notified when the endpoints of an autoscaled backend change, or its mode does.
    pub changed: Notify,
    /// Created when the first request is held.
    pub(crate) backlog: OnceLock<Box<Backlog>>,
    turn: AtomicUsize,
}

/// What the proxy does for a Service's autoscaler.
pub struct Autoscaled {
    pub mode: Mode,
    pub capacity: Option<Capacity>,
    pub meter: Arc<Meter>,
}

impl std::fmt::Debug for Backend {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.name)
    }
}

impl PartialEq for Backend {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

/// An address that serves a backend.
pub struct Endpoint {
    pub address: SocketAddr,
    /// The value of the affinity cookie: the same on every node, and not the address in plain text.
    pub id: Box<str>,
    pub state: EndpointState,
}

impl Backend {
    /// The namespace of its Service.
    pub fn namespace(&self) -> &str {
        self.name.split_once('/').map_or("", |(namespace, _)| namespace)
    }

    /// A backend without endpoints.
    pub fn new(name: String) -> Self {
        let (autoscaled, changed) = (ArcSwapOption::empty(), Notify::new());
        Self {
            name,
            endpoints: ArcSwap::default(),
            autoscaled,
            changed,
            backlog: OnceLock::new(),
            turn: AtomicUsize::new(0),
        }
    }

    /// Whether requests wait for an endpoint, because they make an autoscaler start a Pod.
    pub fn wakes(&self) -> bool {
        self.autoscaled.load().as_ref().is_some_and(|autoscaled| autoscaled.mode == Mode::Wake)
    }

    /// Replaces the endpoints and what is done for an autoscaler, and lets the held requests see both.
    pub fn update(&self, addresses: Vec<SocketAddr>, autoscaled: Option<Autoscaled>) {
        let is_autoscaled = autoscaled.is_some();
        let was_autoscaled = self.autoscaled.swap(autoscaled.map(Arc::new)).is_some();
        self.set_endpoints(addresses);
        if was_autoscaled || is_autoscaled {
            self.changed.notify_waiters();
        }
    }

    /// Replaces the endpoints. One whose address remains keeps its state.
    pub fn set_endpoints(&self, mut addresses: Vec<SocketAddr>) {
        addresses.sort_unstable();
        addresses.dedup();
        let old = self.endpoints.load();
        if old.iter().map(|endpoint| &endpoint.address).eq(&addresses) {
            return;
        }
        let endpoint = |address| match old.binary_search_by_key(&address, |endpoint| endpoint.address) {
            Ok(index) => Arc::clone(&old[index]),
            Err(_) => {
                let id = format!("{:024x}", short_hash(&format!("{} {address}", self.name))).into();
                Arc::new(Endpoint { address, id, state: EndpointState::default() })
            }
        };
        self.endpoints.store(Arc::new(addresses.into_iter().map(endpoint).collect()));
    }

    /// A counter for round robin: take it modulo the number of endpoints.
    pub fn next_turn(&self) -> usize {
        self.turn.fetch_add(1, Ordering::Relaxed)
    }
}

/// The first 96 bits of the text's SHA-256.
pub(crate) fn short_hash(text: &str) -> u128 {
    let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    digest.as_ref().iter().take(12).fold(0, |number, byte| (number << 8) | u128::from(*byte))
}
