//! What `cox drain --with-volumes` needs beside a move: checks that change nothing, and a move that it can abort.

use anyhow::{Context as _, Result, anyhow};
use futures::future::{LocalBoxFuture, join_all};
use views::core::v1::PersistentVolume;

use super::{Session, UNDO_TIMEOUT, find, pods};

impl Session<'_> {
    /// The size of the claim's volume on `node`, which has it.
    pub async fn size(&self, claim: &str, node: &str) -> Result<u64> {
        let found = self.inspect(PersistentVolume::of(&self.volume_of(claim).await?), node, true).await?;
        found.exists.then_some(found.bytes).with_context(|| format!("node {node} does not have its directory"))
    }

    /// The bytes that `node` can take without evicting Pods.
    pub async fn free_space(&self, claim: &str, node: &str) -> Result<u64> {
        Ok(self.inspect(PersistentVolume::of(&self.volume_of(claim).await?), node, false).await?.free)
    }

    /// Fails if a controller could not bring back its Pod of these claims on `node`. Pods without a controller are the
    /// caller's concern.
    pub async fn check_controllers(&self, claims: &[String], node: &str) -> Result<()> {
        let (pods, nodes) = (self.pods().await?, self.nodes().await?);
        let mut users = pods::users(&pods, claims);
        users.retain(|pod| pod.metadata().controller().is_some());
        self.require_replaceable(&users, find(&nodes, node)?).await
    }

    /// As [`Self::move_claim`], but fails with the output of `abort` if that comes first. The move is then undone, or
    /// finished if it was committed.
    pub async fn move_claim_unless(
        &self,
        claim: &str,
        node: &str,
        abort: LocalBoxFuture<'_, anyhow::Error>,
    ) -> Result<()> {
        let mut volumes = Vec::new();
        let work = async {
            for claim in self.companions(claim, &self.pods().await?).await? {
                volumes.push(PersistentVolume::of(&self.volume_of(&claim).await?).metadata().name().to_owned());
            }
            self.move_claim(claim, node).await
        };
        let cause = tokio::select! {
            biased;
            cause = abort => cause,
            moved = work => return moved,
        };
        let settle = join_all(volumes.iter().map(|volume| self.settle(volume, &self.id)));
        match tokio::time::timeout(UNDO_TIMEOUT, settle).await {
            Ok(results) if results.iter().all(Result::is_ok) => Err(cause),
            _ => Err(anyhow!(
                "{cause}\nhint: the cluster ends the transfer and starts the Pod by itself; see `cox volume list`"
            )),
        }
    }
}
