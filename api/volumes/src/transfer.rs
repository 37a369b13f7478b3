//! Moves, failovers and restores: the request and the state in a PersistentVolume's annotations.
//!
//! A client requests one by writing a [`Transfer`], and follows it until the volume has an [`Outcome`] with its ID. The
//! servers perform it, by the rules of `volumes/machine`.

use serde::{Deserialize, Serialize};
use views::core::v1::PersistentVolume;

/// On a volume: its [`Transfer`] as JSON. On its claim: the command that the transfer stands for, while it holds it.
pub const ANNOTATION: &str = api::local_path::TRANSFER;
/// On a volume: the [`Outcome`] of its last transfer, as JSON.
pub const OUTCOME_ANNOTATION: &str = "coxswain/last-transfer";
/// On a Node whose kubelet stops its Pods in order, until the kubelet starts again.
pub const SHUTDOWN_ANNOTATION: &str = "coxswain/shutting-down";
/// On a Node: the IDs of the leases that it renews with the servers, separated by commas.
pub const LEASES_ANNOTATION: &str = "coxswain/leases-from-servers";

/// The [`Transfer::driver`] while a client uploads the data of a restore.
pub const CLIENT: &str = "(client)";
/// How often a driver raises [`Transfer::beat`].
pub const BEAT_SECONDS: u64 = 3;
/// Further notes are dropped, so that the annotation stays small.
const MAX_NOTES: usize = 64;

/// Why a volume changes its node or its content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Goal {
    /// A user moves it.
    #[default]
    Move,
    /// A move off a cordoned node, within the disruption budgets of its Pods.
    Drain,
    /// The cluster moves it to its standby's node, because its own node is drained or shuts down.
    Handover,
    /// A user has declared its node lost, so its standby copy replaces it.
    Failover,
    /// The cluster has found its node or its disk lost.
    AutomaticFailover,
    /// A client replaces its content.
    #[serde(rename_all = "camelCase")]
    Restore {
        /// Whether the user has confirmed that its machine is off, in case that does not respond.
        is_confirmed: bool,
        /// Whether the volume was created for this restore, and so has no reason to stay on its node.
        is_new: bool,
    },
}

impl Goal {
    pub fn is_failover(self) -> bool {
        matches!(self, Self::Failover | Self::AutomaticFailover)
    }
}

/// Where a claim's data is during a transfer. Without a transfer, it is on the node that its volume names: its *home*.
///
/// | Goal | Order |
/// |---|---|
/// | Move, drain, handover | `Requested`, `Copying`, `Held`, `Copied` |
/// | Failover | `Requested`, `Fenced`, `Copied` |
/// | Restore | `Requested`, `Held`, `Receiving`, `Copied` |
///
/// From `Copied`, one conditional write makes the target the home, and removes the transfer. Until then the same write
/// without a new home undoes it. So a transfer is committed or undone, and never both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Location {
    /// At home, and in use. Nothing has been checked or copied yet.
    #[default]
    Requested,
    /// At home, and in use. The target has a part of it.
    Copying,
    /// At home. Its Pods stop, no Pod may start, and the target gets the rest.
    Held,
    /// At a home that is lost, whose lease nobody renews any more. The target has an older copy.
    Fenced,
    /// At home, and unused. A client sends its replacement to the target.
    Receiving,
    /// Whole on the target, and unused.
    Copied,
}

impl Location {
    /// Whether Pods are kept from the volume.
    pub fn is_held(self) -> bool {
        !matches!(self, Self::Requested | Self::Copying)
    }
}

/// How the target gets the data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Method {
    /// It mirrors the volumes while they are in use, in the copy with this ID: the standby's, or else the transfer's.
    Mirror { set: String },
    /// It copies them after their Pods have stopped.
    #[default]
    Stopped,
    /// It is the only node that has them.
    Adopt,
    /// It has a standby copy of this time.
    Standby { set: String, copied: i64 },
    /// From a client.
    Upload,
}

/// One volume of a transfer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    pub volume: String,
    pub claim: String,
    /// Its directory on the target.
    pub path: String,
}

/// What the checks of a request have decided.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Plan {
    /// The volumes that change their node together. The first one leads: the others end as it does.
    pub members: Vec<Member>,
    /// What a node affinity calls the target.
    pub hostname: String,
    pub method: Method,
    /// How much there is to copy. It is 0 if that is unknown.
    pub bytes: u64,
    /// Whether the home cannot stop the Pods, or has no data.
    pub is_home_lost: bool,
    /// The other `local-path` claims of the Pods that are not on the target afterwards.
    pub strays: Vec<String>,
}

/// A line for the user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Note {
    Info(String),
    Warning(String),
}

/// A transfer that is neither committed nor undone. A client sets `id`, `goal`, `to` and `is_cancelled`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Transfer {
    /// A UUID.
    pub id: String,
    pub goal: Goal,
    /// The target node. A request may leave it empty for a failover or a restore.
    #[serde(default)]
    pub to: String,
    /// Asks to undo it.
    #[serde(default)]
    pub is_cancelled: bool,
    #[serde(default)]
    pub location: Location,
    #[serde(default)]
    pub plan: Plan,
    /// Whether the copy that loses is set aside, and not deleted.
    #[serde(default)]
    pub sets_aside: bool,
    /// The server that performs it. Any server takes over if this is empty, or if `beat` stands still.
    #[serde(default)]
    pub driver: String,
    #[serde(default)]
    pub beat: u64,
    /// The bytes that the target has received.
    #[serde(default)]
    pub received: u64,
    #[serde(default)]
    pub notes: Vec<Note>,
}

impl Transfer {
    /// `None` if the volume has no transfer.
    ///
    /// # Errors
    /// The annotation is damaged. The volume then counts as held.
    pub fn of(volume: PersistentVolume<'_>) -> Result<Option<Self>, String> {
        let Some(text) = volume.metadata().annotations().get(ANNOTATION) else { return Ok(None) };
        let name = volume.metadata().name();
        Self::parse(text, name)
            .map(Some)
            .map_err(|why| format!("the annotation {ANNOTATION} of {name} is not valid: {why}"))
    }

    /// Reads the annotation of the volume with this name.
    ///
    /// # Errors
    /// It is damaged.
    pub fn parse(text: &str, volume: &str) -> Result<Self, String> {
        json::from_str(text).or_else(|error| crate::migration::transfer(text, volume).ok_or_else(|| error.to_string()))
    }

    /// Whether the servers no longer renew the lease of the home.
    pub fn is_fenced(&self) -> bool {
        self.goal.is_failover() && self.location.is_held()
    }

    /// The standby copy or mirror on the target, if the transfer uses one.
    pub fn set(&self) -> Option<&str> {
        match &self.plan.method {
            Method::Mirror { set } | Method::Standby { set, .. } => Some(set),
            Method::Stopped | Method::Adopt | Method::Upload => None,
        }
    }

    /// Adds a note, unless it has that one or too many.
    pub fn note(&mut self, note: Note) {
        if self.notes.len() < MAX_NOTES && !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }
}

/// What is left to do after a transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Task {
    /// Bring the claim's annotations up to date.
    Claim,
    /// End the transfer on the node whose copy stays.
    Keep,
    /// End it on the other node, and remove the copy there.
    #[serde(rename_all = "camelCase")]
    Discard {
        /// Whether the copy is set aside instead.
        sets_aside: bool,
        /// Whether it is known not to be the last whole copy, so that it may go while the home is lost.
        is_spare: bool,
    },
}

/// A task of the transfer with this ID. It waits while its node is down, and holds up no later transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chore {
    pub id: String,
    pub node: String,
    pub task: Task,
}

/// How the last transfer has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outcome {
    pub id: String,
    /// Why it was refused or undone.
    pub error: Option<String>,
    pub plan: Plan,
    /// The transfer's notes, and then those of its chores.
    pub notes: Vec<Note>,
    /// Also those of earlier transfers.
    pub chores: Vec<Chore>,
}

impl Outcome {
    /// The default if there is none, or if it is damaged. `cox volume list` then shows what its chores would remove.
    pub fn of(volume: PersistentVolume<'_>) -> Self {
        let text = volume.metadata().annotations().get(OUTCOME_ANNOTATION);
        text.and_then(|text| json::from_str(text).ok()).unwrap_or_default()
    }

    /// Whether the node has a copy that is about to be removed.
    pub fn discards(&self, node: &str) -> bool {
        self.chores.iter().any(|chore| chore.node == node && matches!(chore.task, Task::Discard { .. }))
    }
}
