//! The Pod template of any workload, and the workloads of a namespace.

use json::Value;
use semantics::selectors::map_selects;
use views::IntOrString;
use views::core::v1::{Container, ContainerPort, Pod, PodSpec, Service, ServicePort, Volume};
use views::meta::v1::ObjectMeta;

use crate::Context;
use crate::scope::MAX_ITEMS;

const KINDS: [&str; 7] = ["Deployment", "StatefulSet", "DaemonSet", "CronJob", "Job", "ReplicaSet", "Pod"];
const MAX_CONTAINERS: usize = 32;

/// A Pod, or an object with a Pod template.
#[derive(Clone, Copy)]
pub struct Workload<'a> {
    pub kind: &'a str,
    pub object: &'a Value,
    pub metadata: ObjectMeta<'a>,
    pub labels: views::Map<'a, &'a str>,
    pub spec: PodSpec<'a>,
}

impl<'a> Workload<'a> {
    /// `None` for a kind without Pods.
    pub fn of(kind: &'a str, object: &'a Value) -> Option<Self> {
        let template = Pod::of(match kind {
            "Pod" => object,
            "CronJob" => &object["spec"]["jobTemplate"]["spec"]["template"],
            _ if KINDS.contains(&kind) || kind == "ReplicationController" => &object["spec"]["template"],
            _ => return None,
        });
        let metadata = template.metadata();
        Some(Self { kind, object, metadata, labels: metadata.labels(), spec: template.spec() })
    }

    /// The workloads of a namespace, without those that another of them created.
    pub fn all(context: &'a dyn Context, namespace: &str) -> Vec<Self> {
        let is_derived = |object: &Value| {
            views::Object::of(object).metadata().controller().is_some_and(|owner| KINDS.contains(&owner.kind()))
        };
        let of_kind = |kind: &'static str| {
            let objects = context.list(kind, namespace).into_iter().filter(|object| !is_derived(object));
            objects.filter_map(move |object| Self::of(kind, object))
        };
        KINDS.into_iter().flat_map(of_kind).collect()
    }

    pub fn name(self) -> &'a str {
        super::name_of(self.object)
    }

    /// Its kind and name, for a message.
    pub fn title(self) -> String {
        format!("{} {}", self.kind, self.name())
    }

    pub fn replicas(self) -> i64 {
        self.object["spec"]["replicas"].as_i64().unwrap_or(1)
    }

    /// Whether its Pods are meant to finish.
    pub fn is_job(self) -> bool {
        let owner = views::Object::of(self.object).metadata().controller();
        matches!(self.kind, "Job" | "CronJob") || owner.is_some_and(|owner| owner.kind() == "Job")
    }

    pub fn account(self) -> &'a str {
        let names = [self.spec.service_account_name(), self.spec.service_account()];
        names.into_iter().find(|name| !name.is_empty()).unwrap_or("default")
    }

    /// All containers, the init containers first.
    pub fn containers(self) -> impl Iterator<Item = Container<'a>> {
        self.spec.init_containers().iter().chain(self.spec.containers()).take(MAX_CONTAINERS)
    }

    /// The containers that run side by side.
    pub fn running(self) -> impl Iterator<Item = Container<'a>> {
        let sidecars = self.spec.init_containers().iter().filter(|container| container.restart_policy() == "Always");
        sidecars.chain(self.spec.containers()).take(MAX_CONTAINERS)
    }

    pub fn ports(self) -> impl Iterator<Item = ContainerPort<'a>> {
        self.running().flat_map(|container| container.ports()).take(MAX_ITEMS)
    }

    /// The declared port that a Service's or a probe's port means.
    pub fn port(self, target: IntOrString<'_>) -> Option<ContainerPort<'a>> {
        self.ports().find(|port| match target {
            IntOrString::Int(number) => port.container_port() == Some(number),
            IntOrString::String(name) => port.name() == name,
        })
    }

    pub fn volume(self, name: &str) -> Option<Volume<'a>> {
        self.spec.volumes().iter().take(MAX_ITEMS).find(|volume| volume.name() == name)
    }

    /// The user that a container runs as, unless the image decides.
    pub fn user(self, container: Container<'_>) -> Option<i64> {
        container.security_context().run_as_user().or(self.spec.security_context().run_as_user())
    }

    pub fn is_behind(self, service: Service<'_>) -> bool {
        map_selects(service.spec().selector().iter(), &ViewLabels(self.labels))
    }

    /// Whether a label selector selects its Pods. An absent or invalid one selects none.
    pub fn matches(self, selector: &Value) -> bool {
        selects(selector, self.labels.json())
    }
}

/// Labels that are read as a selector's view reads its values. So `version: 1`, which lacks its quotes and is reported
/// as invalid, still matches itself.
struct ViewLabels<'a>(views::Map<'a, &'a str>);

impl api::labels::Labels for ViewLabels<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)
    }
}

/// Whether a label selector matches a map of labels.
pub fn selects(selector: &Value, labels: &Value) -> bool {
    !selector.is_null()
        && api::labels::Selector::from_label_selector(Some(selector))
            .is_ok_and(|selector| selector.matches(&labels.as_object()))
}

/// The port of the Pods that a Service's port leads to.
pub fn target_of(port: ServicePort<'_>) -> IntOrString<'_> {
    port.target_port().unwrap_or(IntOrString::Int(port.port().unwrap_or_default()))
}

/// An image's name without registry, path, tag and digest.
pub fn image_name(container: Container<'_>) -> &str {
    let last = container.image().split('@').next().unwrap_or_default().rsplit('/').next().unwrap_or_default();
    last.split(':').next().unwrap_or_default()
}

/// The name of one of Docker's official images, whose behavior is known. Empty for any other.
pub fn official_image(container: Container<'_>) -> &str {
    let path = container.image().trim_start_matches("docker.io/").trim_start_matches("library/");
    if path.contains('/') { "" } else { image_name(container) }
}
