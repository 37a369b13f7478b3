//! The API address: which server responds at it, and which objects conflict with it.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use client::Objects;
use datadir::layout::Layout;
use kube_proxy::address_survey;
use serde_json::json;

use super::report::Report;

pub const SOURCE: &str = "api-address";
const TIMEOUT: Duration = Duration::from_secs(8);

pub struct Observed {
    address: SocketAddr,
    /// `None` if this server is not on the address's subnet.
    holder: Option<Result<String>>,
    conflicts: Vec<String>,
}

/// Connects to the address. Returns `None` if the cluster has none.
pub async fn observe(layout: &Layout) -> Result<Option<Observed>> {
    let Some(address) = config::api_address::saved(layout)? else { return Ok(None) };
    let holder = async {
        // After a restore on another network, the address is somebody else's. The server reports that with a hint.
        address_survey::subnet(address.ip()).ok()?;
        Some(api_address::holder(layout, address).await)
    };
    let conflicts = async {
        let client = client::from_kubeconfig(&layout.kubeconfig()).await?;
        api_address::conflicts(&Objects::new(client).with_timeout(TIMEOUT), address.ip()).await
    };
    let (holder, conflicts) = tokio::join!(holder, conflicts);
    // An API server that cannot list objects is reported already.
    Ok(Some(Observed { address, holder, conflicts: conflicts.unwrap_or_default() }))
}

impl Observed {
    pub fn report(self, report: &mut Report) -> Result<()> {
        let url = format!("https://{}", self.address);
        report.field("apiAddress", json!({"url": url, "holder": self.holder.iter().flatten().next()}));
        report.problems(SOURCE, self.conflicts.iter().map(|line| format!("{line}; hint: change one of the two")));
        match self.holder {
            None => report.line(&format!("address   {url}, not usable on this server")),
            Some(Ok(holder)) => report.line(&format!("address   {url}, held by {holder}")),
            Some(Err(error)) => {
                let hint = "a server holds it only with a quorum; `cox check` tests the network";
                report.problems(SOURCE, [format!("found no server at the API address {url}: {error:#}; hint: {hint}")]);
                report.line(&format!("address   {url}, holder unknown"))
            }
        }
    }
}
