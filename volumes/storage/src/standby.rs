//! The routes by which the cluster assigns standby copies to a node. Each is a `PUT`, and returns a [`Report`].
//!
//! | Below `/localVolumes/standby/` | Effect |
//! |---|---|
//! | `status?volume&with` | Measures these volumes, if any are named |
//! | `send?set&volume&with&reader&interval&lease&hostname&peer` | Lets that node fetch the set, and sets its fence |
//! | `receive?set&holder&peer&lease` | Keeps a copy of the set up to date, and renews that lease |
//! | `revoke?set&lease` | Stops renewing the lease |
//! | `remove?set` | Lifts the fence, stops sending the set, and removes its copy |

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use extension::Query;
use kubelet::Inspector;
use volume_api::standby::{MAX_INTERVAL_SECONDS, Report};
use volume_fence::Fence;
use volume_transfer::node::standby::{self, Source, Target, checked};
use volume_transfer::node::{addresses_of, usable_space, volumes_of};

use crate::host;

/// Blocks.
pub(crate) fn serve(kubelet: &Inspector, operation: &str, query: &Query) -> Result<Report> {
    let (node, set, mut bytes) = (&host(kubelet), query.text("set"), 0_u64);
    let lease = Some(query.text("lease")).filter(|lease| !lease.is_empty()).map(checked).transpose()?;
    match operation {
        "status" if query.text("volume").is_empty() => {}
        "status" => {
            for volume in volumes_of(query)? {
                bytes = bytes.saturating_add(volume_copy::measure(&node.storage, &volume)?.bytes);
            }
        }
        "send" => {
            let seconds = query.text("interval").parse().ok().filter(|it| (1..=MAX_INTERVAL_SECONDS).contains(it));
            let (volumes, interval) = (volumes_of(query)?, Duration::from_secs(seconds.context("invalid interval")?));
            let (hostname, standby) = (query.text("hostname").to_owned(), addresses_of(query.text("peer"))?);
            let source = Source { volumes: volumes.clone(), reader: query.text("reader").to_owned(), interval };
            standby::assign_source(node, set, source)?;
            let (set, fenced) = (set.to_owned(), volumes.clone());
            let fence = lease.map(|lease| Fence { lease: lease.to_owned(), set, volumes: fenced, hostname, standby });
            volume_fence::set(kubelet, &volumes, fence.as_ref())?;
        }
        "receive" => {
            let (holder, addresses) = (query.text("holder").to_owned(), addresses_of(query.text("peer"))?);
            standby::assign_target(host(kubelet), set, Target { holder, addresses, lease: lease.map(str::to_owned) })?;
        }
        "revoke" => standby::revoke(node, set, lease.context("the lease is missing")?)?,
        "remove" => volume_fence::unset(kubelet, set).and_then(|()| standby::remove(node, set))?,
        other => bail!("this node does not know the operation {other:?}; upgrade cox on it"),
    }
    let free = usable_space(node).context("read the free disk space")?;
    Ok(Report { free, bytes, copies: standby::statuses(node)? })
}
