//! Bounds the webhooks that are being received.
//!
//! A sender is unauthenticated until its whole body has arrived, so it has no share of its own. If new requests were
//! refused at the limit, slow ones would shut every forge out. So a new request displaces an old one.

use std::collections::HashMap;

use parking_lot::Mutex;
use tokio::sync::oneshot;

pub(crate) const MAX_IN_FLIGHT: usize = 128;

struct Request {
    namespace: String,
    /// Dropped to displace the request.
    displace: oneshot::Sender<()>,
}

/// The requests, oldest first.
#[derive(Default)]
pub(crate) struct InFlight(Mutex<Vec<Request>>);

impl InFlight {
    /// Counts a request until the result is dropped. The result completes when the request is displaced, which happens
    /// to the oldest one of the namespace that has the most.
    pub fn enter(&self, namespace: &str) -> oneshot::Receiver<()> {
        let mut requests = self.0.lock();
        requests.retain(|request| !request.displace.is_closed());
        if requests.len() >= MAX_IN_FLIGHT {
            let mut counts: HashMap<&str, usize> = HashMap::new();
            for request in requests.iter() {
                *counts.entry(&request.namespace).or_default() += 1;
            }
            let most = counts.values().max();
            let oldest = requests.iter().position(|request| counts.get(&*request.namespace) == most);
            requests.remove(oldest.unwrap_or(0));
        }
        let (displace, displaced) = oneshot::channel();
        requests.push(Request { namespace: namespace.to_owned(), displace });
        displaced
    }
}
