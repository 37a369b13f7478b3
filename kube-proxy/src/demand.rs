//! Counts connections through the Services that an autoscaler can put to sleep, so that they keep it from doing so.
//!
//! The rules of such a Service note each new connection in a set whose elements expire. The sets are polled, because
//! the kernel does not announce such elements. Open connections are looked up only when the autoscaler asks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use demand::{Ledger, Meter};
use nft::netlink::Socket;
use nft::{Connection, Table};
use tokio::sync::watch;

use crate::index::Index;
use crate::model::Name;
use crate::plan::demand_set;

/// Well below the second after which a client retransmits its SYN, and below the timeout of the sets' elements.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The meter of each Service that wakes on demand, by the name of its set.
type Meters = BTreeMap<String, Arc<Meter>>;

/// The Services that wake on demand.
pub struct OnDemand {
    ledger: Ledger,
    meters: watch::Sender<Meters>,
}

impl OnDemand {
    /// Counts their connections in `ledger`.
    pub fn new(ledger: Ledger) -> Self {
        Self { ledger, meters: watch::Sender::default() }
    }

    /// Follows the Services that changed.
    pub fn update(&self, index: &Index, dirty: &BTreeSet<Name>) {
        for name in dirty {
            let slices = index.get(name).map(|(_, slices)| slices).filter(|all| all.iter().any(|slice| slice.wakes));
            let Some(slices) = slices else {
                self.meters.send_if_modified(|meters| !meters.is_empty() && meters.remove(&demand_set(name)).is_some());
                continue;
            };
            let endpoints = slices.iter().flat_map(|slice| {
                let ports = || slice.ports.iter().map(|(_, _, port)| *port);
                slice.endpoints.iter().flat_map(move |it| ports().map(|port| SocketAddr::new(it.addr, port)))
            });
            let endpoints = endpoints.collect();
            let meter = self.ledger.meter(&name.namespace, &name.name);
            meter.set_connection_check(move || has_connections(&endpoints));
            self.meters.send_if_modified(|meters| meters.insert(demand_set(name), meter).is_none());
        }
    }

    /// Polls the sets in these tables while there are any. Returns when `self` is dropped.
    pub fn poll(&self, tables: Vec<Table>) -> impl Future<Output = ()> + use<> {
        let mut services = self.meters.subscribe();
        async move {
            while let Ok(meters) = services.wait_for(|meters| !meters.is_empty()).await.map(|it| it.clone()) {
                let tables = tables.clone();
                if let Ok(Err(error)) = task::spawn_blocking(move || note_connections(&tables, &meters)).await {
                    tracing::debug!("looking for connections to sleeping Services failed: {error:#}");
                }
                tokio::time::sleep(POLL_INTERVAL).await;
                if services.has_changed().is_err() {
                    return;
                }
            }
        }
    }
}

fn note_connections(tables: &[Table], meters: &Meters) -> anyhow::Result<()> {
    let mut connection = Connection::open().context("open nf_tables")?;
    for (set, meter) in meters {
        // A Service has no set in the table of an IP version that it does not use.
        if tables.iter().any(|table| connection.elements(table, set).is_ok_and(|elements| !elements.is_empty())) {
            meter.note_connection();
        }
    }
    Ok(())
}

/// Whether a Service leads an open TCP connection to one of the endpoints. True if the kernel cannot be asked.
fn has_connections(endpoints: &BTreeSet<SocketAddr>) -> bool {
    let in_family = |ipv6: bool| {
        let is_ours = |original: nft::conntrack::Tuple, reply: nft::conntrack::Tuple| {
            original.destination != reply.source && endpoints.contains(&reply.source)
        };
        nft::conntrack::has_established(&mut Socket::open()?, ipv6, is_ours)
    };
    let families = [false, true].into_iter().filter(|ipv6| endpoints.iter().any(|it| it.is_ipv6() == *ipv6));
    families.map(in_family).any(|found: Result<bool, nft::Error>| {
        found.inspect_err(|error| tracing::warn!(%error, "listing the connections of a Service failed")).unwrap_or(true)
    })
}
