//! Has one node copy a volume from another, for a move or a clone.

use std::io;
use std::sync::Arc;

use anyhow::Result;
use extension::Query;
use views::core::v1::Node;

use crate::channel::{Progress, Receiver};
use crate::messages::{self, Changed, Offer};
use crate::remote::{Call, Kubelets, Upload};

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
    /// The target fetches from the source. If [`Changed::unreachable`] is set, use [`Self::relay`].
    pub async fn pull(&self) -> Result<Changed> {
        let (pull, _offer) = self.start("pull").await?;
        messages::parse(pull.0.receive(self.progress).await?)
    }

    /// Starts `pull` or `mirror` on the target. The second value must be kept until the target has responded once.
    pub async fn start(&self, operation: &str) -> Result<(Call, Call)> {
        let (source, offer) = (self.source.metadata().name(), self.read.clone().with("reader", &self.target));
        let offer = self.kubelets.open(source, "offer", &offer).await?;
        let Offer { ticket } = messages::parse(offer.0.receive(&|_| ()).await?)?;
        let pull = self.write.clone().with("ticket", &ticket).with("from", &addresses(self.source)?);
        Ok((self.kubelets.open(self.target, operation, &pull).await?, offer))
    }

    /// The data passes through this process.
    pub async fn relay(&self) -> Result<Changed> {
        let read = self.kubelets.open(self.source.metadata().name(), "read", self.read).await?;
        let channel = Arc::clone(&read.0);
        let relay: Upload = Box::new(move |out| {
            let mut receiver = Receiver::new(&channel, &|_| ());
            io::copy(&mut receiver, out)?;
            Ok(receiver.trailer)
        });
        messages::parse(self.kubelets.open(self.target, "write", self.write).await?.upload(relay, self.progress).await?)
    }
}
