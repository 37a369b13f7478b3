//! What the backups of all servers lack, as a server sees it.

use std::time::Duration;

use anyhow::Result;
use ctl_cluster::status::backups::{self, Claim};
use datadir::layout::Layout;
use host::identity::Identity;
use monitor_api::evidence::{self, Backups};
use tokio::time::timeout;

use super::report::Report;

/// Other checks report a server that does not respond, and wait as long for it.
const TIMEOUT: Duration = Duration::from_secs(8);

pub struct Coverage {
    servers: Result<Vec<Backups>>,
    /// `None` if the API does not respond.
    claims: Option<Result<Vec<Claim>>>,
}

/// This server's own backups are known even if the API is down.
pub async fn observe(layout: &Layout) -> Coverage {
    let name = Identity::load(layout).ok().flatten().map(|it| it.node_name).unwrap_or_default();
    let own = || control_plane::overview::backups(layout, &name).map(|own| vec![own]);
    let Ok(client) = client::from_kubeconfig(&layout.kubeconfig()).await else {
        return Coverage { servers: own(), claims: None };
    };
    let (servers, claims) =
        tokio::join!(timeout(TIMEOUT, evidence::servers(&client)), timeout(TIMEOUT, backups::claims(&client)));
    let servers = servers.ok().and_then(Result::ok).map_or_else(own, |all| Ok(all.backups));
    Coverage { servers, claims: claims.ok() }
}

impl Coverage {
    pub fn report(self, report: &mut Report) -> Result<()> {
        let claims = self.claims.unwrap_or_else(|| Err(anyhow::anyhow!("list the PersistentVolumes: no response")));
        match self.servers {
            Ok(servers) => backups::report(report, &servers, claims)?,
            Err(error) => report.problems("backup", [format!("cannot check which volumes have a backup: {error:#}")]),
        }
        Ok(())
    }
}
