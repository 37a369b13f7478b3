//! Standby copies: the settings and the state in a PersistentVolume's annotations, and what nodes report.
//!
//! The volumes of one Pod form a *set*, whose copy is on one node and of one instant.

use serde::{Deserialize, Serialize};

/// On a claim, where it overrides the StorageClass's [`PARAMETER`]: `true`, `automatic` or `false`. The provisioner
/// copies the setting that applies to the volume, unless it is `false`.
pub const ANNOTATION: &str = "coxswain/standby";
pub const PARAMETER: &str = "standby";
/// As [`ANNOTATION`], for the time between two updates. On a volume it is a number of seconds with the suffix `s`.
pub const INTERVAL_ANNOTATION: &str = "coxswain/standby-interval";
pub const INTERVAL_PARAMETER: &str = "standbyInterval";
/// On a volume: its [`State`] as JSON.
pub const STATE_ANNOTATION: &str = "coxswain/standby-state";

/// The directory in `storage/` that holds a node's standby copies, by their set.
pub const DIRECTORY: &str = ".standby";

pub const DEFAULT_INTERVAL_SECONDS: u64 = 30;
pub const MAX_INTERVAL_SECONDS: u64 = 3600;
/// A copy is behind when it is this much older than its interval. An automatic failover loses no more than both.
pub const MAX_DELAY_SECONDS: u64 = 30;

/// `GET ?namespace` returns a [`Listing`] to those who may list that namespace's claims. It is below `/cox/monitor/`.
pub const ROUTE: &str = "volumes/standbys";

/// Who starts a failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// A user, with `cox volume failover` or the `out-of-service` taint.
    Manual,
    /// Also the cluster.
    Automatic,
}

impl Mode {
    /// The mode in the value of a volume's [`ANNOTATION`].
    pub fn of(text: &str) -> Option<Self> {
        [Self::Manual, Self::Automatic].into_iter().find(|mode| mode.as_str() == text)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Manual => "true",
            Self::Automatic => "automatic",
        }
    }
}

/// Where a set's copy is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Place {
    pub node: String,
    /// A UUID. A copy on another node gets another one.
    pub set: String,
}

/// The lease without which the volume's node stops its Pods.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Lease {
    /// A UUID.
    pub id: String,
    /// The volume's node when the lease was issued.
    pub holder: String,
    /// Whether that node has confirmed that it enforces the lease. Only then is a failover automatic.
    pub is_enforced: bool,
}

/// How far the standby copy is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// It is whole, and was no older than its interval and [`MAX_DELAY_SECONDS`] when the controller last asked.
    Current,
    /// It is whole, but older or on a node that does not respond. [`State::copied`] has its time.
    Behind,
    /// There is no whole copy yet.
    #[default]
    #[serde(other)]
    Pending,
}

/// The data that a node had when the volume failed over from it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Former {
    /// The ID of the failover. It is empty if release 0.5 has made that.
    pub id: String,
    pub node: String,
    /// The time of the copy that took over. What was written after it is only in this data.
    pub copied: i64,
    /// The time of the failover.
    pub ended: i64,
    /// Where the node has set the data aside. It is empty until the node returns.
    pub path: String,
}

/// What the cluster records about a volume's standby. Updates of the copy do not change it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    /// `None` while no node can take the copy.
    pub place: Option<Place>,
    pub phase: Phase,
    /// The time of a copy that is [`Phase::Behind`], if it is known.
    pub copied: Option<i64>,
    /// Why the copy is missing or behind. It is a clause without a full stop, like the next one.
    pub problem: Option<String>,
    /// Why a failover would not be automatic although the volume asks for that, or would not start the Pod.
    pub obstacle: Option<String>,
    pub lease: Option<Lease>,
    /// Since when the volume's node is known to have lost its disk or its directory.
    #[serde(rename = "diskFailed", skip_serializing_if = "Option::is_none")]
    pub disk_failed: Option<i64>,
    /// Earlier copies, newest first. A failover can use them until the one at `place` is whole.
    pub earlier: Vec<Place>,
    /// The copies that wait to be removed.
    pub obsolete: Vec<Place>,
    /// Oldest first. An entry goes when its data has been deleted, or its node.
    pub former: Vec<Former>,
}

/// One volume's standby, as its node reports it now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Standby {
    pub namespace: String,
    pub claim: String,
    pub volume: String,
    /// Whether the volume asks for automatic failover. See [`State::obstacle`] and [`Lease::is_enforced`].
    pub is_automatic: bool,
    pub interval_seconds: u64,
    /// The age of the whole copy. `None` if there is none, or if its node does not respond and its time is unknown.
    pub age_seconds: Option<u64>,
    /// The most that a failover would lose, if the volume's node or disk is lost. Unlike the age, it stays then.
    pub loss_seconds: Option<u64>,
    /// Whether the copy's node has responded.
    pub is_reachable: bool,
    pub state: State,
}

/// The volumes that have a standby, or ask for one, or have [`State::former`] data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Listing {
    pub standbys: Vec<Standby>,
}

/// A node's response to `PUT /localVolumes/standby/status`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The free bytes above the node's eviction threshold.
    pub free: u64,
    /// The size of the volumes that the request asked to measure.
    pub bytes: u64,
    pub copies: Vec<CopyStatus>,
    /// Why the node cannot send the volumes of a `send`: their disk has failed, or lacks them. It reports nothing else.
    pub failure: Option<String>,
}

/// A standby copy on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CopyStatus {
    pub set: String,
    /// The volumes in the whole copy. It is empty if there is none.
    pub volumes: Vec<String>,
    /// An upper bound. It is exact unless the node has restarted since it last reached the volumes' node.
    pub age_seconds: u64,
    /// Why the last update failed.
    pub error: Option<String>,
    /// How long ago the volumes' node last renewed its lease here. After a restart, it counts from that.
    pub renewed_seconds_ago: Option<u64>,
    /// Whether a failover has revoked the lease that the node was last assigned.
    pub is_revoked: bool,
    /// Whether the node cannot tell what the copy holds. [`Self::error`] then says why.
    pub is_unreadable: bool,
    /// Whether the node cannot connect to the volumes' node.
    pub is_cut_off: bool,
    /// The bytes that have arrived over the present connection.
    pub received: u64,
    /// Whether little is left to send of a transfer.
    pub is_caught_up: bool,
    /// The ID of the transfer whose last changes the copy has.
    pub finished: Option<String>,
}

impl Report {
    /// The status of a set's copy.
    pub fn copy(&self, set: &str) -> Option<&CopyStatus> {
        self.copies.iter().find(|copy| copy.set == set)
    }
}

impl CopyStatus {
    /// Whether there is a whole copy of the volume.
    pub fn has(&self, volume: &str) -> bool {
        self.volumes.iter().any(|name| name == volume)
    }
}
