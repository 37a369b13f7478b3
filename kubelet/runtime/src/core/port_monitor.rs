//! Restores the table of host ports when another program changes or deletes it.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use nft::Monitor;
use tokio::task::AbortHandle;

use super::Core;
use crate::network::ports;

const RETRY: Duration = Duration::from_secs(1);

/// Runs while a Pod has host ports. Dropping it stops its task.
pub(crate) struct PortMonitor(AbortHandle);

impl PortMonitor {
    /// Call it before the table is written.
    pub fn start(core: &Arc<Core>) -> io::Result<Self> {
        let [v4, v6] = ports::tables(&core.config.cluster_id).map(|it| Monitor::open(&it).map_err(io::Error::other));
        Ok(Self(task::spawn(restore(Arc::downgrade(core), v4?, v6?)).abort_handle()))
    }
}

impl Drop for PortMonitor {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn restore(core: Weak<Core>, mut v4: Monitor, mut v6: Monitor) {
    loop {
        tokio::select! {
            () = v4.changed() => {}
            () = v6.changed() => {}
        }
        tracing::info!("another program changed the rules for host ports; restoring them");
        loop {
            let Some(core) = core.upgrade() else { return };
            let Err(error) = core.lead_ports().await else { break };
            drop(core);
            tracing::error!(%error, "failed to restore host ports; retrying");
            tokio::time::sleep(RETRY).await;
        }
    }
}
