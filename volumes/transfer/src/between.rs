//! Has one node copy a volume from another, for a move or a clone.

use std::io;
use std::sync::Arc;

use anyhow::Result;
use extension::Query;
use views::core::v1::Node;
use volume_api::operation::{OFFER, PULL, READ, WRITE};

use crate::channel::{Progress, Receiver};
use crate::messages::{self, Changed, Offer};
use crate::remote::{Kubelets, Upload};

/// A copy from one node to another, which may be the same.
pub struct Route<'a> {
    pub kubelets: &'a Kubelets,
    pub source: Node<'a>,
    /// The parameters of the source's operation.
    pub read: &'a Query,
    pub target: &'a str,
    /// The parameters of the target's operation.
    pub write: &'a Query,
    pub progress: Progress<'a>,
}

/// Where other nodes reach a node's kubelet, as a list for a request.
pub fn addresses(node: Node<'_>) -> Result<String> {
    let addresses = client::reachability::addresses(&client::FromJson::from_json(&node.json().to_string())?);
    Ok(addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(","))
}

impl Route<'_> {
    /// The target fetches from the source. Only if it cannot connect does the data pass through this process.
    pub async fn copy(&self) -> Result<Changed> {
        let pulled = self.pull().await?;
        if pulled.unreachable.is_some() { self.relay().await } else { Ok(pulled) }
    }

    async fn pull(&self) -> Result<Changed> {
        let (source, offer) = (self.source.metadata().name(), self.read.clone().with("reader", &self.target));
        // The ticket is good while this stays open.
        let offer = self.kubelets.open(source, OFFER, &offer).await?;
        let Offer { ticket } = messages::parse(offer.0.receive(&|_| ()).await?)?;
        let pull = self.write.clone().with("ticket", &ticket).with("from", &addresses(self.source)?);
        messages::parse(self.kubelets.open(self.target, PULL, &pull).await?.0.receive(self.progress).await?)
    }

    async fn relay(&self) -> Result<Changed> {
        let read = self.kubelets.open(self.source.metadata().name(), READ, self.read).await?;
        let channel = Arc::clone(&read.0);
        let relay: Upload = Box::new(move |out| {
            let mut receiver = Receiver::new(&channel, &|_| ());
            io::copy(&mut receiver, out)?;
            Ok(receiver.trailer)
        });
        messages::parse(self.kubelets.open(self.target, WRITE, self.write).await?.upload(relay, self.progress).await?)
    }
}
