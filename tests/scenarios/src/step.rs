//! What a scenario consists of. Records store these types as JSON.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::object::Kind;

/// Stands for the scenario's namespace in steps and facts. Names of cluster-scoped objects start with `$NS-`.
pub const NAMESPACE: &str = "$NS";
/// A container with this image tag never becomes ready.
pub const BROKEN: &str = "broken";

/// A sequence of steps.
#[derive(Clone, Debug, PartialEq)]
pub struct Scenario {
    pub header: Header,
    pub steps: Vec<Step>,
}

/// What holds for all steps of a scenario.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Header {
    pub name: String,
    pub placement: Placement,
}

/// How much of the choice of nodes is compared. The rest is a free choice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Placement {
    /// Each Pod's node.
    Exact,
    /// How many Pods the fullest zone has, and the next, and so on.
    Zones,
    /// Only whether a Pod has a node.
    Hidden,
}

/// An action, and what happens before the next one.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct Step {
    #[serde(flatten)]
    pub action: Action,
    #[serde(default, skip_serializing_if = "Then::is_default")]
    pub then: Then,
}

/// What follows an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Then {
    /// Waits this many seconds for timers, then until nothing changes, and compares the facts.
    Settle(u64),
    /// Goes on this many milliseconds after the controllers have seen the change, in the middle of their work.
    Race(u64),
    /// Goes on after this many seconds, without a comparison.
    Wait(u64),
}

impl Then {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Default for Then {
    fn default() -> Self {
        Self::Settle(0)
    }
}

/// Something that a user, a kubelet or a webhook does.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    Create(Value),
    /// A strategic merge patch, as `kubectl apply` sends.
    Patch {
        kind: Kind,
        name: String,
        patch: Value,
    },
    /// As `Patch`, and for owner references: `$UID` in the patch stands for the owner's.
    Own {
        kind: Kind,
        name: String,
        owner: (Kind, String),
        patch: Value,
    },
    Delete {
        kind: Kind,
        name: String,
        propagation: Propagation,
    },
    /// `kubectl rollout undo` of a Deployment.
    Undo(String),
    /// Makes one scheduled time of a CronJob due. Each `day` from 1 to 28 is a later time than the one before.
    Due {
        name: String,
        day: u8,
    },
    /// Applies `event` to the Pod with index `pick` among those that it can apply to, or to all of them.
    Pods {
        event: PodEvent,
        pick: Option<usize>,
    },
    /// Sets what the kubelets do with new Pods.
    OnStart(Start),
    /// Sets what the kubelets do with deleted Pods.
    OnStop(Stop),
    AddNode(NodeSpec),
    NodeHealth {
        name: String,
        health: Health,
    },
    /// Replaces the taints that are not the node lifecycle controller's.
    Taints {
        name: String,
        taints: Value,
    },
    /// Sets what the webhook does with the controllers' writes.
    Webhook(Vec<Rule>),
    /// Changes an annotation of all workloads and Services repeatedly, so that failed reconciles reach a long backoff.
    Pester,
    /// Sets the total of every metric. The ready Pods share it.
    Load(u64),
}

/// A deletion's `propagationPolicy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Propagation {
    Background,
    Foreground,
    Orphan,
}

/// What can happen to a Pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum PodEvent {
    Ready,
    Unready,
    /// Its container ends for good, with this exit code.
    Exit(i32),
    /// Its container is restarted.
    Restart,
    /// A Pod that was slow to stop has stopped.
    Stopped,
    Evict,
    Delete,
    /// Its labels no longer match its owner's selector.
    Relabel,
}

/// What a kubelet does with a new Pod.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Start {
    #[default]
    Ready,
    /// Runs it, and waits for [`PodEvent::Ready`].
    Unready,
    /// Fails it at admission.
    Reject,
}

/// What a kubelet does with a deleted Pod.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Stop {
    #[default]
    Prompt,
    /// Waits for [`PodEvent::Stopped`].
    Slow,
}

/// A simulated node. Its memory is a GiB for each CPU.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct NodeSpec {
    pub name: String,
    pub zone: Option<String>,
    pub cpus: u32,
}

/// The state of a simulated node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Health {
    Ready,
    /// The kubelet reports that it is not ready, and leaves its Pods as they are.
    NotReady,
    DiskPressure,
    /// The machine is off.
    Silent,
}

/// A write that the webhook interferes with.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Rule {
    /// Such as `CREATE pods` or `UPDATE replicasets/status`.
    pub write: String,
    /// Allows the write after this many milliseconds. `None` refuses it.
    pub delay: Option<u64>,
}

impl Scenario {
    /// The number of steps after which facts are compared.
    pub fn checkpoints(&self) -> usize {
        self.steps.iter().filter(|step| matches!(step.then, Then::Settle(_))).count()
    }

    /// Roughly how many seconds it takes.
    pub fn duration(&self) -> u64 {
        let seconds = |step: &Step| match step.then {
            Then::Settle(seconds) => seconds + 3,
            Then::Wait(seconds) => seconds,
            Then::Race(_) => 0,
        };
        self.steps.iter().map(seconds).sum()
    }

    /// Whether upstream may stay behind until something makes it reconcile. It retries a refused write only after
    /// minutes, also that of a StatefulSet's Pod whose name is taken. It does not update a DaemonSet's status for every
    /// change of a node, or a budget's for every change of its Pods and their owners.
    pub fn needs_nudges(&self) -> bool {
        self.steps.iter().any(|step| match &step.action {
            Action::Create(object) => {
                matches!(object["kind"].as_str(), Some("ResourceQuota" | "DaemonSet" | "PodDisruptionBudget"))
            }
            Action::Delete { kind, .. } => *kind == Kind::StatefulSet,
            Action::Pods { event, .. } => *event == PodEvent::Relabel,
            action => matches!(action, Action::Webhook(_)),
        })
    }
}

impl Action {
    /// Whether it takes Pods away or changes who owns them, without the controllers having a say.
    pub fn is_disruptive(&self) -> bool {
        match self {
            Self::Pods { event, .. } => !matches!(event, PodEvent::Ready | PodEvent::Stopped),
            Self::Delete { kind, .. } => *kind != Kind::ResourceQuota,
            Self::NodeHealth { .. } | Self::Taints { .. } => true,
            _ => false,
        }
    }
}
