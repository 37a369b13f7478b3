//! The demand for a Service, which nodes measure and the autoscaler reads. See `docs/internals/scaling.md`.
//!
//! The autoscaler marks a Service with an empty EndpointSlice that has [`MODE_LABEL`]. The Ingress and the service
//! proxy then count its traffic in the node's [`Ledger`], which the kubelet reports on [`WATCH_PATH`].

mod ledger;
mod meter;
mod pause;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::ledger::{Ledger, Reports};
pub use self::meter::{InFlight, Meter, WINDOW};
pub use self::pause::{Endpoints, Pauses};

/// The label whose value is a [`Mode`].
pub const MODE_LABEL: &str = "coxswain/autoscaling";
/// A `PUT` to this path of a kubelet returns an endless stream of [`Report`]s, one on each line.
pub const WATCH_PATH: &str = "/demand/watch";
/// A `PUT` with the parameters `service=NAMESPACE/NAME` and `addresses=` ([`Endpoints`]) calls [`Ledger::pause`], and
/// returns its result as JSON.
pub const PAUSE_PATH: &str = "/demand/pause";
/// A `PUT` with the same parameters calls [`Ledger::extend`].
pub const EXTEND_PATH: &str = "/demand/extend";
/// A `PUT` with the same parameters calls [`Ledger::resume`].
pub const RESUME_PATH: &str = "/demand/resume";
/// How long a pause lasts unless it is extended. It is short, so that requests hardly wait for a leader that has died.
pub const PAUSE: Duration = Duration::from_secs(3);
/// A `PUT` with the parameters `namespace=` and `pods=NAME,…` returns the names of those that are working on a long
/// request, as a JSON array.
pub const BUSY_PATH: &str = "/demand/busy";
/// The most Pods that a request to [`BUSY_PATH`] may name.
pub const MAX_BUSY_PODS: usize = 128;
/// The longest time between two reports.
pub const HEARTBEAT: Duration = Duration::from_secs(1);

/// What nodes do for a marked Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    /// They count its requests.
    Measure,
    /// They also hold requests and connections while it has no ready endpoint.
    Wake,
}

impl Mode {
    /// The value of [`MODE_LABEL`].
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Measure => "measure",
            Self::Wake => "wake",
        }
    }

    /// `None` for any other text.
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Measure, Self::Wake].into_iter().find(|mode| mode.as_str() == text)
    }
}

/// What a marked Service's workload can take. The Ingress shares held requests accordingly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Capacity {
    /// The requests at a time that each replica should get. It is not 0.
    pub concurrency: u32,
    pub max_replicas: u32,
}

impl Capacity {
    const LABELS: [&str; 2] = ["coxswain/concurrency", "coxswain/max-replicas"];

    /// Reads a marker's labels. `None` if one is missing, or is no positive number.
    pub fn of(labels: &BTreeMap<String, String>) -> Option<Self> {
        let [concurrency, max_replicas] = Self::LABELS.map(|key| labels.get(key)?.parse().ok().filter(|it| *it > 0));
        Some(Self { concurrency: concurrency?, max_replicas: max_replicas? })
    }

    /// The labels that [`Self::of`] reads.
    pub fn labels(self) -> impl Iterator<Item = (&'static str, String)> {
        Self::LABELS.into_iter().zip([self.concurrency.to_string(), self.max_replicas.to_string()])
    }
}

/// The traffic of one Service, averaged over the last [`WINDOW`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Load {
    /// Requests in flight, in thousandths. Those that wait for the first Pod are left out.
    pub in_flight: u64,
    /// Requests per second, in thousandths.
    pub per_second: u64,
}

/// One node's Services that had any traffic in the last [`WINDOW`], as `NAMESPACE/NAME`.
pub type Report = Vec<(String, Load)>;
