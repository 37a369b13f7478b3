//! Views of an object or list of any kind, and the questions that many features ask about objects.

use crate::core::v1::{Node, Pod};
use crate::meta::v1::{ListMeta, ObjectMeta, OwnerReference};
use crate::{ConditionStatus, ConditionType, Conditions, List, PodPhase};

crate::view! {
    /// What all kinds have in common.
    pub struct Object<'a> {
        api_version: &'a str = "apiVersion",
        kind: &'a str,
        metadata: ObjectMeta<'a>,
        status: ObjectStatus<'a>,
    }

    /// What most statuses have, by convention.
    pub struct ObjectStatus<'a> {
        conditions: Conditions<'a>,
        observed_generation: Option<i64> = "observedGeneration",
    }

    /// A list of any kind.
    pub struct ObjectList<'a> {
        metadata: ListMeta<'a>,
        items: List<'a, Object<'a>>,
    }
}

impl<'a> ObjectMeta<'a> {
    /// Whether the object's deletion has been requested.
    pub fn is_terminating(self) -> bool {
        !self.deletion_timestamp().is_empty()
    }

    /// The owner that manages the object.
    pub fn controller(self) -> Option<OwnerReference<'a>> {
        self.owner_references().iter().find(|owner| owner.controller() == Some(true))
    }
}

impl Pod<'_> {
    /// Whether its Ready condition is true. A terminating Pod can be ready.
    pub fn is_ready(self) -> bool {
        self.status().conditions().is_true(ConditionType::Ready)
    }

    /// Whether it has succeeded or failed, so that no container will run again.
    pub fn is_finished(self) -> bool {
        matches!(self.status().phase(), Some(PodPhase::Succeeded | PodPhase::Failed))
    }
}

/// The status of a Node's Ready condition, given the type and status of each of its conditions. As upstream, the first
/// of that type counts. `None` if the kubelet has not reported yet.
pub fn node_readiness<'a>(mut conditions: impl Iterator<Item = (&'a str, &'a str)>) -> Option<ConditionStatus> {
    let (_, status) = conditions.find(|(type_, _)| *type_ == ConditionType::Ready.as_str())?;
    ConditionStatus::parse(status)
}

impl Node<'_> {
    /// Whether its Ready condition is true.
    pub fn is_ready(self) -> bool {
        let conditions = self.status().conditions().iter();
        let pairs = conditions.map(|it| (it.type_(), it.status().map_or("", ConditionStatus::as_str)));
        node_readiness(pairs) == Some(ConditionStatus::True)
    }
}
