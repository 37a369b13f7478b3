//! Views of an object or list of any kind, and the questions that many features ask about objects.

use crate::core::v1::{Node, Pod};
use crate::meta::v1::{ListMeta, ObjectMeta, OwnerReference};
use crate::{ConditionType, Conditions, List, PodPhase};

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

impl Node<'_> {
    /// Whether its Ready condition is true.
    pub fn is_ready(self) -> bool {
        self.status().conditions().is_true(ConditionType::Ready)
    }
}
