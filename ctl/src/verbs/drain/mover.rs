//! How a drain moves local-path volumes. The client does not contain that code, so the full binary provides the
//! implementation.

use std::sync::OnceLock;

use anyhow::{Context as _, Result};
use api::NamespacedName;
use futures::future::LocalBoxFuture;

static CONNECTOR: OnceLock<Connector> = OnceLock::new();

/// Creates a [`Mover`] that acts with a client's rights.
pub type Connector = fn(kube::Client) -> Box<dyn Mover>;

/// The operations on the volumes of claims. Only [`Self::move_claim`] changes anything.
pub trait Mover {
    /// The size of the claim's volume on `node`, which has it.
    fn size<'a>(&'a self, claim: &'a NamespacedName, node: &'a str) -> LocalBoxFuture<'a, Result<u64>>;

    /// The bytes that `node` can take for the claim's volume.
    fn free_space<'a>(&'a self, claim: &'a NamespacedName, node: &'a str) -> LocalBoxFuture<'a, Result<u64>>;

    /// Fails if a controller could not bring back its Pod of these claims on `node`.
    fn check_controllers<'a>(
        &'a self,
        namespace: &'a str,
        claims: &'a [String],
        node: &'a str,
    ) -> LocalBoxFuture<'a, Result<()>>;

    /// Moves the claim, and the other claims of its Pods, once their disruption budgets allow it. It prints its
    /// progress. If `abort` ends first, it undoes the move and fails with that error.
    fn move_claim<'a>(
        &'a self,
        claim: &'a NamespacedName,
        node: &'a str,
        abort: LocalBoxFuture<'a, anyhow::Error>,
    ) -> LocalBoxFuture<'a, Result<()>>;
}

/// Lets `drain --with-volumes` work. Only the first call counts.
pub fn set_connector(connector: Connector) {
    CONNECTOR.get_or_init(|| connector);
}

pub(super) fn connect(client: kube::Client) -> Result<Box<dyn Mover>> {
    let missing = "--with-volumes needs the full cox binary, and this is only the client\n\
                   hint: run the command on a node";
    Ok(CONNECTOR.get().context(missing)?(client))
}
