//! What the parts of a canary share. A canary is the one new replica that a Deployment of an App runs beside its old
//! ones, until the release has passed. See docs/internals/apps.md.

mod counts;
pub mod marks;
mod trial;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use counts::{Comparison, Counts};
pub use trial::{Fault, Trial, Verdict};

/// On a Deployment, it holds the rollout at one new replica. On a ReplicaSet, it marks that replica. The value is an ID
/// that is unique to the canary.
pub const ANNOTATION: &str = "delivery.coxswain.io/canary";
/// The condition of a Deployment whose rollout is held. A spec that allows no second Pod prevents that.
pub const CONDITION: &str = "Canary";

/// With this query parameter set to `true`, the monitoring route for Ingresses returns a [`Report`].
pub const REPORT_PARAMETER: &str = "canaries";

/// What the proxies of all nodes have counted in one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// By the canary's ID.
    pub canaries: BTreeMap<String, Comparison>,
    /// The Ready nodes whose counts are lacking.
    pub missing: Vec<String>,
}
