//! Status conditions, which have one shape in all kinds.

use crate::List;

crate::names! {
    pub enum ConditionStatus { True, False, Unknown }

    /// The condition types of Kubernetes' own kinds. Other kinds declare theirs with [`names!`](crate::names).
    pub enum ConditionType {
        AbleToScale, Approved, Available, Complete, ContainersReady, Dangling, Denied, DiskPressure, DisruptionAllowed,
        DisruptionTarget, Established, Failed, FailureTarget, FileSystemResizePending, Initialized, MemoryPressure,
        NamesAccepted, NetworkUnavailable, PidPressure = "PIDPressure", PodReadyToStartContainers, PodResizeInProgress,
        PodResizePending, PodScheduled, Progressing, Ready, ReplicaFailure, Resizing, ScalingActive, ScalingLimited,
        SuccessCriteriaMet, Suspended,
    }
}

impl From<bool> for ConditionStatus {
    fn from(holds: bool) -> Self {
        if holds { Self::True } else { Self::False }
    }
}

crate::view! {
    /// A condition of any kind. Only some kinds have the last three fields.
    pub struct Condition<'a> {
        type_: &'a str = "type",
        status: Option<ConditionStatus>,
        reason: &'a str,
        message: &'a str,
        last_transition_time: &'a str = "lastTransitionTime",
        last_heartbeat_time: &'a str = "lastHeartbeatTime",
        last_update_time: &'a str = "lastUpdateTime",
        observed_generation: Option<i64> = "observedGeneration",
    }
}

impl Condition<'_> {
    pub fn is_true(self) -> bool {
        self.status() == Some(ConditionStatus::True)
    }

    /// An unknown status is neither true nor false.
    pub fn is_false(self) -> bool {
        self.status() == Some(ConditionStatus::False)
    }
}

pub type Conditions<'a> = List<'a, Condition<'a>>;

impl<'a> Conditions<'a> {
    /// The condition of a type.
    pub fn find(self, type_: impl AsRef<str>) -> Option<Condition<'a>> {
        self.iter().find(|condition| condition.type_() == type_.as_ref())
    }

    /// Whether the condition is present and true.
    pub fn is_true(self, type_: impl AsRef<str>) -> bool {
        self.find(type_).is_some_and(Condition::is_true)
    }

    /// Whether the condition is present and false.
    pub fn is_false(self, type_: impl AsRef<str>) -> bool {
        self.find(type_).is_some_and(Condition::is_false)
    }
}
