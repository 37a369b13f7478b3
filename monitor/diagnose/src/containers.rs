//! The containers of a Pod, with their statuses and probes.

use views::core::v1::{Container, ContainerStatus, Pod, PodSpec, Probe};
use views::{IntOrString, RestartPolicy};

use crate::time::Timestamp as _;

/// The init containers and containers of a Pod spec.
pub(crate) fn containers(spec: PodSpec<'_>) -> impl Iterator<Item = Container<'_>> {
    spec.init_containers().iter().chain(spec.containers())
}

/// The statuses of a Pod's init containers and containers.
pub(crate) fn container_statuses(pod: Pod<'_>) -> impl Iterator<Item = ContainerStatus<'_>> {
    pod.status().init_container_statuses().iter().chain(pod.status().container_statuses())
}

/// Whether an init container keeps running beside the Pod's containers.
pub(crate) fn is_sidecar(init_container: Container<'_>) -> bool {
    RestartPolicy::parse(init_container.restart_policy()) == Some(RestartPolicy::Always)
}

/// When the runs began that a status describes, oldest first.
pub(crate) fn start_times(status: ContainerStatus<'_>) -> impl Iterator<Item = i64> {
    let (last, state) = (status.last_state(), status.state());
    let times = [last.terminated().started_at(), state.terminated().started_at(), state.running().started_at()];
    times.into_iter().filter_map(str::seconds)
}

/// One of a container's three probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProbeKind {
    Readiness,
    Liveness,
    Startup,
}

impl ProbeKind {
    pub const ALL: [Self; 3] = [Self::Readiness, Self::Liveness, Self::Startup];

    pub fn of(self, container: Container<'_>) -> Probe<'_> {
        match self {
            Self::Readiness => container.readiness_probe(),
            Self::Liveness => container.liveness_probe(),
            Self::Startup => container.startup_probe(),
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Readiness => "readiness",
            Self::Liveness => "liveness",
            Self::Startup => "startup",
        }
    }

    /// Its field in a manifest, such as `livenessProbe`.
    pub fn field(self) -> String {
        format!("{}Probe", self.name())
    }

    /// Whether the kubelet kills a container that fails it.
    pub fn kills(self) -> bool {
        self != Self::Readiness
    }
}

/// The port of a network probe.
pub(crate) fn probe_port(probe: Probe<'_>) -> Option<IntOrString<'_>> {
    probe.http_get().port().or(probe.tcp_socket().port()).or(probe.grpc().port().map(IntOrString::Int))
}
