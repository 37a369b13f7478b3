//! What a step knows of the cluster, and what it can ask for.

use std::collections::BTreeMap;
use std::time::Duration;

use volume_api::standby::{CopyStatus, Former, Mode, Place, Report, State};
use volume_api::transfer::{Chore, Goal, Location, Note, Outcome, Plan, Transfer};

/// A PersistentVolume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    pub name: String,
    pub namespace: String,
    pub claim: String,
    /// A write succeeds only while the volume has this version.
    pub version: String,
    /// The name of its home, and what its node affinity calls that.
    pub node: String,
    pub hostname: String,
    pub path: String,
    pub is_bound: bool,
    pub transfer: Option<Transfer>,
    pub outcome: Outcome,
    pub standby: State,
    pub mode: Option<Mode>,
    pub interval_seconds: u64,
}

impl Volume {
    /// A command for a hint. `arguments` follow the claim, and start with a space.
    pub(crate) fn command(&self, verb: &str, arguments: &str) -> String {
        format!("`cox volume {verb} {}{arguments} -n {}`", self.claim, self.namespace)
    }

    /// The write that gives it this transfer.
    pub(crate) fn with(&self, transfer: Transfer) -> Action {
        Action::Write(Box::new(Self { transfer: Some(transfer), ..self.clone() }))
    }
}

/// What the servers know of a node's kubelet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Health {
    Ready,
    /// It says so itself.
    NotReady,
    /// It has stopped reporting, but its machine may run.
    Silent,
    /// No machine reaches it.
    Down,
    /// Its Node was deleted.
    #[default]
    Gone,
}

impl Health {
    /// Whether it is worth asking.
    pub fn may_respond(self) -> bool {
        matches!(self, Self::Ready | Self::NotReady)
    }
}

/// A Node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    pub health: Health,
    pub is_cordoned: bool,
    /// Whether it is not Ready, and an administrator has declared that its machine is off.
    pub is_out_of_service: bool,
    /// Whether it is not Ready, and its kubelet last reported an orderly shutdown.
    pub is_shutting_down: bool,
    /// How long it has been [`Health::Silent`] or [`Health::Down`].
    pub silent_seconds: u64,
    /// The leases that it renews with the servers.
    pub leases: Vec<String>,
}

/// What the home says of the volume's files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Data {
    Present,
    /// Its disk has failed, or lacks them.
    Lost,
    /// It has not responded, or was not asked.
    #[default]
    Unknown,
}

/// A Pod that has not ended, and uses one of the volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pod {
    pub name: String,
    /// Empty until it is scheduled.
    pub node: String,
    pub is_terminating: bool,
    pub grace_seconds: u64,
}

/// What was read for one step.
#[derive(Clone, Debug, Default)]
pub struct View {
    pub volume: Volume,
    /// The other members of its transfer that exist. They were read after it.
    pub others: Vec<Volume>,
    /// Whether it is the first of the volumes that share its standby copy, and so begins their transfers.
    pub is_first: bool,
    pub nodes: BTreeMap<String, Node>,
    /// It is only needed if [`Self::needs_data`].
    pub data: Data,
    /// From those of [`Self::copy_holders`] that have responded.
    pub reports: BTreeMap<String, Report>,
    pub pods: Vec<Pod>,
    /// The server's wall clock, in seconds since 1970.
    pub time: i64,
    /// A UUID for a transfer that this step begins.
    pub new_id: String,
}

impl View {
    pub fn node(&self, name: &str) -> &Node {
        const GONE: &Node = &Node {
            health: Health::Gone,
            is_cordoned: false,
            is_out_of_service: false,
            is_shutting_down: false,
            silent_seconds: 0,
            leases: Vec::new(),
        };
        self.nodes.get(name).unwrap_or(GONE)
    }

    pub fn home(&self) -> &Node {
        self.node(&self.volume.node)
    }

    /// The volume and the others.
    pub fn members(&self) -> impl Iterator<Item = &Volume> {
        [&self.volume].into_iter().chain(&self.others)
    }

    /// The transfer, unless it is only requested or a failover.
    fn copying(&self) -> Option<&Transfer> {
        self.volume.transfer.as_ref().filter(|it| it.location != Location::Requested && !it.goal.is_failover())
    }

    /// Whether the home must be asked for [`Self::data`].
    pub fn needs_data(&self) -> bool {
        self.copying().is_none() && self.home().health.may_respond()
    }

    /// The nodes that must be asked for their copies.
    pub fn copy_holders(&self) -> Vec<&str> {
        let standbys = self.volume.standby.place.iter().chain(&self.volume.standby.earlier);
        let mut nodes: Vec<&str> = match self.copying() {
            Some(transfer) => transfer.set().map(|_| &*transfer.to).into_iter().collect(),
            None => standbys.map(|place| &*place.node).collect(),
        };
        nodes.retain(|node| self.node(node).health == Health::Ready);
        nodes
    }

    pub(crate) fn copy(&self, node: &str, set: &str) -> Option<&CopyStatus> {
        self.reports.get(node)?.copy(set)
    }
}

/// How Pods are stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manner {
    Delete,
    /// Within their disruption budgets.
    Evict,
    /// Those on the home are removed without waiting for it.
    Force,
    /// Only those on other nodes than the home are deleted.
    Strays,
}

/// A request to the nodes or the API about the view's transfer. Each can be repeated, and can arrive late.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// Finds the members and the method, and checks that their Pods can follow. It changes nothing. `to` may be empty
    /// for a restore. `set` is the standby copy that must be used, if it is not empty.
    Check {
        goal: Goal,
        to: String,
        set: String,
    },
    /// Fails unless the scheduler would still place the Pods on the target.
    Fit,
    /// Fails unless the disruption budgets allow the Pods to stop now.
    Budgets,
    /// Has the target mirror the volumes, until they are marked and it has all.
    Feed,
    /// Stops the view's Pods that have a node.
    Stop(Manner),
    /// Waits until the node has the volumes unmounted, and marks them with the transfer's ID.
    Mark {
        node: String,
    },
    /// Has the node of a standby copy stop renewing a lease.
    Revoke {
        place: Place,
        lease: String,
    },
    /// Has the target make volumes of its copy, or copy them from the home, and mark them.
    Install,
    Chore(Chore),
    /// Has a node that has returned set aside what it had before a failover.
    SetAside {
        volume: String,
        former: Former,
    },
}

/// The result of a call that has succeeded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reply {
    /// The target and the plan of a check. The plan has no members if the volume is there already.
    pub to: String,
    pub plan: Plan,
    pub notes: Vec<Note>,
    /// Whether the new copy lacks something of the original.
    pub is_lossy: bool,
    /// Where former data has gone.
    pub aside: Option<String>,
}

/// What a server does next. It then reads a new view, and steps again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Nothing, until a volume, a node or a Pod changes.
    Idle,
    /// Nothing, for at most this long.
    Wait(Duration),
    /// As [`Self::Wait`], because a failover or a handover is due and impossible. The user is told why.
    Blocked(Duration, String),
    /// Stores the volume's node, path, transfer, outcome and standby state.
    Write(Box<Volume>),
    Call(Call),
}
