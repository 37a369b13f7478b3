//! The routes by which the cluster assigns standby copies and mirrors to a node. Each returns a [`Report`].
//!
//! | Below `/localVolumes/standby/` | Effect |
//! |---|---|
//! | `status?volume&with` | Measures these volumes, if any are named |
//! | `send?set&volume&with&reader&interval&lease&hostname&peer` | Lets that node fetch the set, and sets its fence |
//! | `hand-over?set&volume&with&reader&id` | Lets it fetch the set for the transfer with this ID |
//! | `receive?set&holder&peer&lease&id` | Keeps a copy of the set current, and renews that lease unless it has an ID |
//! | `revoke?set&lease` | Stops renewing the lease |
//! | `remove?set` | Lifts the fence, stops sending the set, and removes its copy |

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use extension::Query;
use kubelet::Inspector;
use volume_api::operation::{HAND_OVER, RECEIVE, REMOVE, REVOKE, SEND, STATUS};
use volume_api::standby::{MAX_INTERVAL_SECONDS, Report};
use volume_fence::Fence;
use volume_transfer::node::standby::{self, Pace, Source, Target, checked};
use volume_transfer::node::{addresses_of, loss_of, usable_space, volumes_of};

use crate::host;

/// Blocks.
pub(crate) fn serve(kubelet: &Inspector, operation: &str, query: &Query) -> Result<Report> {
    let (node, set, mut bytes) = (&host(kubelet), query.text("set"), 0_u64);
    let lease = Some(query.text("lease")).filter(|lease| !lease.is_empty()).map(checked).transpose()?;
    let (reader, id) = (query.text("reader").to_owned(), query.text("id").to_owned());
    match operation {
        STATUS if query.text("volume").is_empty() => {}
        STATUS => {
            for volume in volumes_of(query)? {
                bytes = bytes.saturating_add(volume_copy::measure(&node.storage, &volume)?.bytes);
            }
        }
        SEND => {
            let seconds = query.text("interval").parse().ok().filter(|it| (1..=MAX_INTERVAL_SECONDS).contains(it));
            let (volumes, interval) = (volumes_of(query)?, Duration::from_secs(seconds.context("invalid interval")?));
            let (hostname, standby) = (query.text("hostname").to_owned(), addresses_of(query.text("peer"))?);
            for volume in &volumes {
                if let failure @ Some(_) = loss_of(node, volume)? {
                    return Ok(Report { failure, ..Report::default() });
                }
            }
            standby::assign_source(
                node,
                set,
                Source { volumes: volumes.clone(), reader, pace: Pace::Every(interval) },
            )?;
            let (set, fenced) = (set.to_owned(), volumes.clone());
            let fence = lease.map(|lease| Fence { lease: lease.to_owned(), set, volumes: fenced, hostname, standby });
            volume_fence::set(kubelet, &volumes, fence.as_ref())?;
        }
        HAND_OVER => {
            standby::assign_source(
                node,
                set,
                Source { volumes: volumes_of(query)?, reader, pace: Pace::UntilMarked(id) },
            )?;
        }
        RECEIVE => {
            let (holder, addresses) = (query.text("holder").to_owned(), addresses_of(query.text("peer"))?);
            let (lease, transfer) = (lease.map(str::to_owned), Some(id).filter(|id| !id.is_empty()));
            standby::assign_target(host(kubelet), set, Target { holder, addresses, lease, transfer })?;
        }
        REVOKE => standby::revoke(node, set, lease.context("the lease is missing")?)?,
        REMOVE => volume_fence::unset(kubelet, set).and_then(|()| standby::remove(node, set))?,
        other => bail!("this node does not know the operation {other:?}; upgrade cox on it"),
    }
    let free = usable_space(node).context("read the free disk space")?;
    Ok(Report { free, bytes, copies: standby::statuses(node)?, failure: None })
}
