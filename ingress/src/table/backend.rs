//! A Service port and its current endpoints.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwap, ArcSwapOption};
use demand::{Capacity, Meter, Mode};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::EndpointState;
use super::rollout::{Marked, Role};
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
    /// Keeps the counts of a canary while it is not ready.
    canaries: Mutex<Vec<Marked>>,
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
            canaries: Mutex::default(),
            turn: AtomicUsize::new(0),
        }
    }

    /// Whether requests wait for an endpoint, because they make an autoscaler start a Pod.
    pub fn wakes(&self) -> bool {
        self.autoscaled.load().as_ref().is_some_and(|autoscaled| autoscaled.mode == Mode::Wake)
    }

    /// Replaces the endpoints and what is done for an autoscaler, and lets the held requests see both.
    pub fn update(&self, addresses: Vec<SocketAddr>, canaries: Vec<Marked>, autoscaled: Option<Autoscaled>) {
        let is_autoscaled = autoscaled.is_some();
        let was_autoscaled = self.autoscaled.swap(autoscaled.map(Arc::new)).is_some();
        self.replace_endpoints(addresses, canaries);
        if was_autoscaled || is_autoscaled {
            self.changed.notify_waiters();
        }
    }

    /// Replaces the endpoints with some of which none is a canary.
    pub fn set_endpoints(&self, addresses: Vec<SocketAddr>) {
        self.replace_endpoints(addresses, Vec::new());
    }

    /// An endpoint whose address remains keeps its state.
    fn replace_endpoints(&self, mut addresses: Vec<SocketAddr>, canaries: Vec<Marked>) {
        addresses.sort_unstable();
        addresses.dedup();
        let (old, mut known) = (self.endpoints.load(), self.canaries.lock());
        let has_roles = !known.is_empty() || !canaries.is_empty();
        if !has_roles && old.iter().map(|endpoint| &endpoint.address).eq(&addresses) {
            return;
        }
        let endpoint = |address| match old.binary_search_by_key(&address, |endpoint| endpoint.address) {
            Ok(index) => Arc::clone(&old[index]),
            Err(_) => {
                let id = format!("{:024x}", short_hash(&format!("{} {address}", self.name))).into();
                Arc::new(Endpoint { address, id, state: EndpointState::default() })
            }
        };
        let endpoints: Vec<Arc<Endpoint>> = addresses.iter().copied().map(endpoint).collect();
        if has_roles {
            // A canary gets its role before it can be picked, and keeps it when it is removed.
            let roles = Role::of_each(&addresses, &canaries);
            endpoints.iter().zip(roles).for_each(|(endpoint, role)| endpoint.state.role.store(role));
            *known = canaries;
        }
        self.endpoints.store(Arc::new(endpoints));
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
