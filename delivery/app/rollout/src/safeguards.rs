//! Pure: defaults that keep the running version serving while a bad one is tried. Each fills only an unset field.
//!
//! Without them, a container that has no readiness probe is available from its first millisecond. It gets requests
//! before it listens, and a rolling update removes every good Pod before the first crash is seen.

use json::{Value, json};
use views::IntOrString;
use views::core::v1::{ContainerPort, PodSpec, PodTemplateSpec, Service};

use crate::plan::{Object, hash};
use crate::workload::{Strategy, StrategyType, Workload};

/// `"false"` on a workload turns them off.
const ANNOTATION: &str = "delivery.coxswain.io/safeguards";
/// Timestamps have whole seconds, so a new Pod must stay up for two to three.
pub const MIN_READY_SECONDS: i64 = 3;

/// A default that can block the rollout of a sound workload, and is dropped when it does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Safeguard {
    /// The readiness probe of the container with this index.
    Probe(usize),
    /// `maxUnavailable: 0`.
    Surge,
}

impl Safeguard {
    /// Identifies it on this version of the workload's Pods, so that the next version gets it again.
    pub fn token(self, workload: &Object) -> String {
        let template = workload.workload().spec().template().json();
        hash(format!("{self:?} {} {template}", workload.title).as_bytes(), 8)
    }

    /// Takes it out of a workload that [`add`] gave it to.
    pub fn remove(self, workload: &mut Value) {
        let spec = &mut workload["spec"];
        let (parent, field) = match self {
            Self::Probe(index) => (&mut spec["template"]["spec"]["containers"][index], "readinessProbe"),
            Self::Surge => (&mut spec["strategy"], "rollingUpdate"),
        };
        if let Some(parent) = parent.as_object_mut() {
            parent.remove(field);
        }
    }

    /// Why it was dropped, for the log.
    pub fn warning(self) -> &'static str {
        match self {
            Self::Probe(_) => "does not listen on its Service's port, so it gets no default readiness probe",
            Self::Surge => "has no room for an extra Pod, so old Pods stop before new ones are ready",
        }
    }
}

/// Whether the workload's annotation turns the safeguards off.
pub fn are_off(workload: Workload<'_>) -> bool {
    workload.metadata().annotations().get(ANNOTATION) == Some("false")
}

/// Adds the defaults to a workload, and returns those that can be dropped. `services` are the release's Services in
/// its namespace.
pub fn add(workload: &mut Value, services: &[Service<'_>]) -> Vec<Safeguard> {
    let given = Workload::of(workload);
    let (kind, spec) = (given.kind(), given.spec());
    let is_rolling = |strategy: Strategy<'_>| matches!(strategy.type_(), None | Some(StrategyType::RollingUpdate));
    let containers = spec.template().spec().containers();
    if given.api_version() != "apps/v1"
        || !matches!(kind, "Deployment" | "StatefulSet" | "DaemonSet")
        || are_off(given)
        || !(is_rolling(spec.strategy()) && is_rolling(spec.update_strategy()))
        || containers.is_empty()
        || !containers.as_slice().iter().all(Value::is_object)
    {
        return Vec::new();
    }
    let probes = || containers.iter().map(|container| container.readiness_probe()).filter(|probe| probe.is_set());
    // An open port says little about a program's health.
    let needs_time = spec.min_ready_seconds().is_null()
        && probes().all(|probe| probe.tcp_socket().is_set())
        && spec.progress_deadline_seconds().is_none_or(|deadline| deadline > MIN_READY_SECONDS);
    let is_deployment = kind == "Deployment";
    let needs_probe = is_deployment && probes().next().is_none();
    let served = services.iter().filter(|_| needs_probe).find_map(|service| served_port(spec.template(), *service));
    let strategy = spec.strategy();
    let needs_strategy = is_deployment
        && (!strategy.is_set() || strategy.json().is_object())
        && !strategy.rolling_update().is_set()
        && !is_exclusive(spec.template().spec());

    let spec = &mut workload["spec"];
    if needs_time {
        spec["minReadySeconds"] = MIN_READY_SECONDS.into();
    }
    if needs_strategy {
        // Owning both fields lets a later change to `Recreate` remove them.
        spec["strategy"]["rollingUpdate"] = json!({"maxUnavailable": 0, "maxSurge": "25%"});
    }
    if let Some((index, port)) = served {
        let probe = json!({"tcpSocket": {"port": port}, "periodSeconds": 2});
        spec["template"]["spec"]["containers"][index]["readinessProbe"] = probe;
    }
    let probe = served.map(|(index, _)| Safeguard::Probe(index));
    probe.into_iter().chain(needs_strategy.then_some(Safeguard::Surge)).collect()
}

/// Whether a new Pod may be unable to start until an old one has stopped.
fn is_exclusive(pod: PodSpec<'_>) -> bool {
    let mut ports = pod.containers().iter().flat_map(|container| container.ports());
    pod.host_network() == Some(true)
        || ports.any(|port| port.host_port().is_some_and(|port| port != 0))
        || pod.volumes().iter().any(|volume| volume.persistent_volume_claim().is_set())
        || semantics::writers::written(pod).iter().any(|volume| volume.database.is_some())
        || !pod.affinity().pod_anti_affinity().required_during_scheduling_ignored_during_execution().is_empty()
}

/// Whether the Service selects the template's Pods.
pub fn selects(service: Service<'_>, template: PodTemplateSpec<'_>) -> bool {
    let (selector, labels) = (service.spec().selector(), template.metadata().labels());
    !selector.is_empty() && selector.iter().all(|(label, value)| labels.get(label) == Some(value))
}

/// The container and the port number that the Service's first TCP port leads to, if it selects the template's Pods.
fn served_port(template: PodTemplateSpec<'_>, service: Service<'_>) -> Option<(usize, i64)> {
    let spec = service.spec();
    // A headless Service often has a port only for the sake of form.
    if !selects(service, template) || spec.cluster_ip() == "None" || spec.publish_not_ready_addresses() == Some(true) {
        return None;
    }
    let port = spec.ports().iter().find(|port| matches!(port.protocol(), "" | "TCP"))?;
    let target = port.target_port().or(port.port().map(IntOrString::Int))?;
    let is_target = |port: &ContainerPort<'_>| match target {
        IntOrString::Int(number) => port.container_port() == Some(number),
        IntOrString::String(name) => !name.is_empty() && port.name() == name,
    };
    let mut containers = template.spec().containers().iter().enumerate();
    let declared =
        containers.find_map(|(index, it)| Some((index, it.ports().iter().find(is_target)?.container_port()?)));
    match target {
        // The containers of a Pod share its address, so any of them can have the probe.
        IntOrString::Int(number) => declared.or(Some((0, number))),
        IntOrString::String(_) => declared,
    }
}
