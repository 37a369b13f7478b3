//! The meters of one node.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{Endpoints, HEARTBEAT, Meter, Report};

/// The time between two reports while a Service has traffic.
const BUSY_INTERVAL: Duration = Duration::from_millis(400);
/// The least time between two reports, however many Services wake.
const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// A handle to the meters of a node. Its Ingress, service proxy and kubelet must get clones of the same one.
#[derive(Clone, Default)]
pub struct Ledger {
    /// By `NAMESPACE/NAME`.
    meters: Arc<Mutex<HashMap<String, Weak<Meter>>>>,
    woken: watch::Sender<()>,
}

impl fmt::Debug for Ledger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ledger").finish_non_exhaustive()
    }
}

impl Ledger {
    /// The meter of a Service. It is reported for as long as anyone holds it.
    pub fn meter(&self, namespace: &str, name: &str) -> Arc<Meter> {
        let (mut meters, service) = (self.meters.lock(), format!("{namespace}/{name}"));
        if let Some(meter) = meters.get(&service).and_then(Weak::upgrade) {
            return meter;
        }
        if meters.len() == meters.capacity() {
            meters.retain(|_, meter| meter.strong_count() > 0);
        }
        let meter = Arc::new(Meter::new(self.woken.clone(), Instant::now()));
        meters.insert(service, Arc::downgrade(&meter));
        meter
    }

    /// Prepares for a workload's last Pods to be deleted: for [`crate::PAUSE`], new requests go to other endpoints, or
    /// wait. Returns false, and changes nothing, if the Service has traffic or an open connection. It may block.
    pub fn pause(&self, service: &str, endpoints: &Endpoints) -> bool {
        self.find(service).is_none_or(|meter| meter.pause(endpoints, Instant::now))
    }

    /// Lets a pause last for [`crate::PAUSE`] from now, whatever the traffic.
    pub fn extend(&self, service: &str, endpoints: &Endpoints) {
        self.find(service).inspect(|meter| meter.extend(endpoints));
    }

    /// Ends a pause, because the Pods stay after all.
    pub fn resume(&self, service: &str, endpoints: &Endpoints) {
        self.find(service).inspect(|meter| meter.resume(endpoints));
    }

    fn find(&self, service: &str) -> Option<Arc<Meter>> {
        self.meters.lock().get(service).and_then(Weak::upgrade)
    }

    /// The reports for a new reader. The first is due at once.
    pub fn reports(&self) -> Reports {
        Reports { ledger: self.clone(), woken: self.woken.subscribe(), interval: None }
    }
}

/// The reports for one reader.
pub struct Reports {
    ledger: Ledger,
    woken: watch::Receiver<()>,
    /// `None` before the first report.
    interval: Option<Duration>,
}

impl Reports {
    /// Returns when the next report is due, or an idle Service gets traffic.
    pub async fn next_report(&mut self) -> Report {
        if let Some(interval) = self.interval {
            tokio::time::sleep(MIN_INTERVAL).await;
            drop(tokio::time::timeout(interval, self.woken.changed()).await);
        }
        self.woken.mark_unchanged();
        let now = Instant::now();
        let load =
            |(service, meter): (&String, &Weak<Meter>)| meter.upgrade()?.load(now).map(|load| (service.clone(), load));
        let report: Report = self.ledger.meters.lock().iter().filter_map(load).collect();
        self.interval = Some(if report.is_empty() { HEARTBEAT } else { BUSY_INTERVAL });
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clones_share_their_meters_and_separate_ledgers_do_not() {
        let (ingress, other_node) = (Ledger::default(), Ledger::default());
        let kubelet = ingress.clone();
        let meter = ingress.meter("shop", "web");
        let _request = meter.begin();
        assert!(Arc::ptr_eq(&meter, &kubelet.meter("shop", "web")));
        assert!(!kubelet.pause("shop/web", &Endpoints::All));
        assert!(other_node.pause("shop/web", &Endpoints::All));
    }
}
