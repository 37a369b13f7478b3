//! Lets other components of a node read what its proxy has counted.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use arc_swap::ArcSwap;
use canary::Comparison;
use parking_lot::Mutex;

pub use crate::proxy::{ErrorResponse, LATENCY_BUCKETS, RecentErrors, RecentMisses, Totals};
use crate::proxy::{RouteActivity, Uptime};
use crate::table::rollout::Tallies;
use crate::table::{Route, SharedTable, Source, Table};

/// A view of the table that a node serves. It is empty while the Ingress is not in use.
pub struct Traffic {
    table: Mutex<Weak<ArcSwap<Table>>>,
    tallies: OnceLock<Tallies>,
}

impl Default for Traffic {
    fn default() -> Self {
        Self::new()
    }
}

impl Traffic {
    pub const fn new() -> Self {
        Self { table: Mutex::new(Weak::new()), tallies: OnceLock::new() }
    }

    /// Reads from this table for as long as it exists.
    pub(crate) fn follow(&self, table: &SharedTable) {
        *self.table.lock() = Arc::downgrade(table);
    }

    fn table(&self) -> Option<Arc<Table>> {
        Some(self.table.lock().upgrade()?.load_full())
    }

    /// Where the proxy counts the requests of canaries.
    pub(crate) fn tallies(&self) -> Tallies {
        self.tallies.get_or_init(Tallies::default).clone()
    }

    /// The counts of the canaries in a namespace that a route leads to, by their IDs.
    pub fn canaries(&self, namespace: &str) -> BTreeMap<String, Comparison> {
        self.tallies().read(namespace)
    }

    /// The Ingresses that have had a request on this node.
    pub fn totals(&self) -> Vec<(Arc<Source>, Totals)> {
        let Some(table) = self.table() else { return Vec::new() };
        let totals = |source: &Arc<Source>| source.state.activity.totals().map(|totals| (Arc::clone(source), totals));
        table.sources().into_iter().filter_map(totals).collect()
    }

    /// The routes that had errors in the last few minutes, in no order.
    pub fn errors(&self) -> Vec<(Arc<Route>, RecentErrors)> {
        self.recent(RouteActivity::recent_errors)
    }

    /// The routes whose backends respond only with 404, in no order.
    pub fn misses(&self) -> Vec<(Arc<Route>, RecentMisses)> {
        self.recent(RouteActivity::recent_misses)
    }

    fn recent<T>(&self, read: fn(&RouteActivity, Uptime) -> Option<T>) -> Vec<(Arc<Route>, T)> {
        let Some(table) = self.table() else { return Vec::new() };
        let now = Uptime::at(Instant::now());
        let recent = |route: &Arc<Route>| read(&route.activity, now).map(|recent| (Arc::clone(route), recent));
        let mut routes: Vec<(Arc<Route>, T)> = table.routes().filter_map(recent).collect();
        // A rule can be in the table twice: as a route, and as the refusal of its guard.
        let mut seen = std::collections::HashSet::new();
        routes.retain(|(route, _)| seen.insert(Arc::as_ptr(&route.activity) as usize));
        routes
    }
}
