//! The typed views of an [`Object`]. The caller knows its kind from its key; in another kind's view, fields are empty.

use views::core::v1::{self, Event, PodTemplateSpec};
use views::meta::v1::ObjectMeta;
use views::{Condition, Conditions};

use crate::time::Timestamp as _;
use crate::world::Object;

views::view! {
    /// What the rules read of the kinds that run Pods from a template. Each kind has some of the fields.
    pub(crate) struct Workload<'a> {
        spec: WorkloadSpec<'a>,
        status: WorkloadStatus<'a>,
    }

    pub(crate) struct WorkloadSpec<'a> {
        paused: bool,
        replicas: Option<i64>,
        selector: views::meta::v1::LabelSelector<'a>,
        template: PodTemplateSpec<'a>,
    }

    pub(crate) struct WorkloadStatus<'a> {
        desired_number_scheduled: Option<i64> = "desiredNumberScheduled",
        number_ready: Option<i64> = "numberReady",
        observed_generation: Option<i64> = "observedGeneration",
        ready_replicas: Option<i64> = "readyReplicas",
        replicas: Option<i64>,
        update_revision: Option<&'a str> = "updateRevision",
    }

    /// The ConfigMap of Coxswain's Ingress controller.
    pub(crate) struct IngressState<'a> {
        data: IngressReports<'a>,
    }

    /// Each field has lines of the form `KIND NAMESPACE/NAME: MESSAGE`.
    pub(crate) struct IngressReports<'a> {
        problems: &'a str,
        certificates: &'a str,
    }
}

macro_rules! accessors {
    ($($method:ident: $view:ty,)*) => {$(
        pub(crate) fn $method(&self) -> $view {
            <$view>::of(self)
        }
    )*};
}

impl Object {
    accessors! {
        as_autoscaler: views::autoscaling::v2::HorizontalPodAutoscaler<'_>,
        as_budget: views::policy::v1::PodDisruptionBudget<'_>,
        as_claim: v1::PersistentVolumeClaim<'_>,
        as_cron_job: views::batch::v1::CronJob<'_>,
        as_ingress: views::networking::v1::Ingress<'_>,
        as_ingress_class: views::networking::v1::IngressClass<'_>,
        as_job: views::batch::v1::Job<'_>,
        as_network_policy: views::networking::v1::NetworkPolicy<'_>,
        as_node: v1::Node<'_>,
        as_pod: v1::Pod<'_>,
        as_service: v1::Service<'_>,
        as_storage_class: views::storage::v1::StorageClass<'_>,
        as_workload: Workload<'_>,
    }

    pub(crate) fn metadata(&self) -> ObjectMeta<'_> {
        views::Object::of(self).metadata()
    }

    pub(crate) fn conditions(&self) -> Conditions<'_> {
        views::Object::of(self).status().conditions()
    }

    /// The condition of this type, if its status is true.
    pub(crate) fn true_condition(&self, type_: impl AsRef<str>) -> Option<Condition<'_>> {
        self.conditions().find(type_).filter(|condition| condition.is_true())
    }

    /// The condition of this type, if its status is false.
    pub(crate) fn false_condition(&self, type_: impl AsRef<str>) -> Option<Condition<'_>> {
        self.conditions().find(type_).filter(|condition| condition.is_false())
    }
}

/// What the rules ask about an Event.
pub(crate) trait EventExt {
    /// When it last occurred, in seconds since the epoch.
    fn last_seen(&self) -> i64;
    fn is_warning(&self) -> bool;
}

impl EventExt for Event<'_> {
    fn last_seen(&self) -> i64 {
        // The writers of events use different fields.
        let times = [
            self.series().last_observed_time(),
            self.last_timestamp(),
            self.event_time(),
            self.metadata().creation_timestamp(),
        ];
        times.into_iter().find_map(str::seconds).unwrap_or(0)
    }

    fn is_warning(&self) -> bool {
        self.type_() == "Warning"
    }
}

/// A count or its default. It is limited to 32 bits, as in the API, so that sums and products cannot overflow.
pub(crate) fn count_or(count: Option<i64>, default: i64) -> i64 {
    count.unwrap_or(default).clamp(i32::MIN.into(), i32::MAX.into())
}

/// The protocol of a port, with the API's default.
pub(crate) fn or_tcp(protocol: &str) -> &str {
    non_empty(protocol).unwrap_or("TCP")
}

/// The value of an optional string field, if it is set.
pub(crate) fn non_empty(field: &str) -> Option<&str> {
    (!field.is_empty()).then_some(field)
}
