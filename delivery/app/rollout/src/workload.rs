//! A view of the fields that the kinds of workloads share, so that one rule can serve all of them.

use json::Value;
use views::apps::v1::RollingUpdateStatefulSetStrategy;
use views::core::v1::PodTemplateSpec;
use views::meta::v1::{LabelSelector, ObjectMeta};
use views::{Conditions, names, view};

names! {
    pub enum StrategyType { RollingUpdate, Recreate, OnDelete }
}

view! {
    /// A Deployment, StatefulSet, DaemonSet or the like. A field that its kind lacks is absent.
    pub struct Workload<'a> {
        api_version: &'a str = "apiVersion",
        kind: &'a str,
        metadata: ObjectMeta<'a>,
        spec: Spec<'a>,
        status: Status<'a>,
    }

    pub struct Spec<'a> {
        replicas: Option<i64>,
        paused: bool,
        /// As written, because a safeguard must not replace a value that the server would reject.
        min_ready_seconds: &'a Value = "minReadySeconds",
        progress_deadline_seconds: Option<i64> = "progressDeadlineSeconds",
        strategy: Strategy<'a>,
        update_strategy: Strategy<'a> = "updateStrategy",
        template: PodTemplateSpec<'a>,
    }

    pub struct Strategy<'a> {
        type_: Option<StrategyType> = "type",
        rolling_update: RollingUpdateStatefulSetStrategy<'a> = "rollingUpdate",
    }

    pub struct Status<'a> {
        conditions: Conditions<'a>,
        observed_generation: Option<i64> = "observedGeneration",
        replicas: Option<i64>,
        updated_replicas: Option<i64> = "updatedReplicas",
        ready_replicas: Option<i64> = "readyReplicas",
        available_replicas: Option<i64> = "availableReplicas",
    }
}

impl Workload<'_> {
    /// Whether its controller has seen its current spec.
    pub fn is_observed(self) -> bool {
        self.status().observed_generation().unwrap_or(0) >= self.metadata().generation().unwrap_or(0)
    }
}

/// The metadata of an object of any kind.
pub fn metadata(object: &Value) -> ObjectMeta<'_> {
    views::Object::of(object).metadata()
}

/// The `matchLabels` of a selector, for a list request.
pub fn label_selector(selector: LabelSelector<'_>) -> String {
    selector.match_labels().iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(",")
}
