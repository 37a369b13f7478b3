//! Refuses the requests of a node that has no Node, by the rule of [`apiserver_auth::node::registration`].
//!
//! A kubelet sends its first requests while it is still registering, and this server's cache may lag behind another's.
//! So such a request first waits for the Node. Refused at once, the client would log an error and back off.

use std::collections::HashMap;
use std::time::Duration;

use api::Status;
use apiserver_auth::authorize::forbidden;
use apiserver_auth::node::registration::{denial, required_node};
use apiserver_auth::{Attributes, UserInfo};
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::entry::Peer;

/// Below the 10 s after which upstream's kubelet abandons a heartbeat.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Per node. Below the 250 streams of an HTTP/2 connection, so that one is left for creating the Node.
const MAX_WAITING: usize = 128;

/// Cancelled when a Node is deleted, before the caches take in any later change.
pub type NodeDeleted = CancellationToken;

/// The Nodes that exist.
#[derive(Default)]
pub struct Registrations(RwLock<State>);

#[derive(Default)]
struct State {
    nodes: HashMap<String, NodeDeleted>,
    /// Each waiting request holds a receiver.
    awaited: HashMap<String, watch::Sender<()>>,
}

impl Registrations {
    /// Records that a Node was created or changed.
    pub fn add(&self, name: &str) {
        let mut state = self.0.write();
        if !state.nodes.contains_key(name) {
            state.nodes.insert(name.to_owned(), NodeDeleted::new());
            if let Some(waiting) = state.awaited.remove(name) {
                waiting.send_replace(());
            }
        }
    }

    /// Records that a Node was deleted, which ends its node's watches.
    pub fn remove(&self, name: &str) {
        let removed = self.0.write().nodes.remove(name);
        removed.iter().for_each(NodeDeleted::cancel);
    }

    /// Lets a request go on to authorization. Returns a token if the request depends on a Node. `sender` differs from
    /// the request's user under impersonation.
    ///
    /// # Errors
    /// 403, if the Node does not appear in time.
    pub async fn admit(
        &self,
        peer: &Peer,
        sender: &UserInfo,
        request: &Attributes<'_>,
    ) -> Result<Option<NodeDeleted>, Status> {
        // A server's own components use no certificate, and must work while a webhook rejects its Node.
        if matches!(peer, Peer::Trusted(_)) {
            return Ok(None);
        }
        let node = required_node(&Attributes { user: sender, ..*request }).or_else(|| required_node(request));
        let Some(node) = node else { return Ok(None) };
        if let Some(deleted) = self.get(node) {
            return Ok(Some(deleted));
        }
        if let Some(mut created) = self.subscribe(node) {
            // Boxed, so that the futures of all other requests do not grow.
            Box::pin(tokio::time::timeout(TIMEOUT, created.changed())).await.ok();
        }
        self.get(node).map(Some).ok_or_else(|| {
            let decision = denial(node);
            crate::audit::authorized(&decision);
            forbidden(request, decision.reason())
        })
    }

    fn get(&self, node: &str) -> Option<NodeDeleted> {
        self.0.read().nodes.get(node).cloned()
    }

    /// `None` if the Node exists by now, or too many requests are waiting for it.
    fn subscribe(&self, node: &str) -> Option<watch::Receiver<()>> {
        let mut state = self.0.write();
        if state.nodes.contains_key(node) {
            return None;
        }
        state.awaited.retain(|_, waiting| !waiting.is_closed());
        let waiting = state.awaited.entry(node.to_owned()).or_default();
        (waiting.receiver_count() < MAX_WAITING).then(|| waiting.subscribe())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_requests_are_bounded_per_node_and_leave_nothing_behind() {
        let registrations = Registrations::default();
        let waiting: Vec<_> = (0..=MAX_WAITING).filter_map(|_| registrations.subscribe("a")).collect();
        assert_eq!(waiting.len(), MAX_WAITING);
        assert!(registrations.subscribe("b").is_some());
        drop(waiting);
        assert!(registrations.subscribe("c").is_some());
        registrations.add("c");
        assert!(registrations.0.read().awaited.is_empty());
    }
}
