//! Compares the port that a Service or probe uses with the sockets on which a Pod listens.

use std::collections::BTreeSet;
use std::net::IpAddr;

use monitor_api::evidence::Socket;
use views::IntOrString;
use views::core::v1::Container;

use super::FailingProbe;
use crate::cause::{Cause, Health, Reason};
use crate::containers::{ProbeKind, container_statuses, containers, probe_port};
use crate::engine::Engine;
use crate::kinds::count_or;
use crate::rules::{SETTLE, SLOW, service};
use crate::text::{enumerate, span};
use crate::time::Timestamp as _;
use crate::world::Object;

/// What a connection to one port of a Pod's address finds.
#[derive(Debug)]
pub(crate) enum Port {
    Open,
    /// The app has it only on this loopback address.
    Loopback(String),
    /// The app listens on these ports instead, if on any.
    Closed(BTreeSet<i64>),
}

fn is_loopback(socket: &Socket) -> bool {
    socket.address.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback())
}

/// `None` if the sockets do not decide it.
fn classify(pod: &Object, sockets: &[Socket], number: i64, protocol: &str) -> Option<Port> {
    // A service mesh redirects ports to its proxy.
    let redirects = |container: Container<'_>| {
        matches!(container.name(), "istio-proxy" | "linkerd-proxy")
            || container.security_context().capabilities().add().contains("NET_ADMIN")
            || container.security_context().privileged() == Some(true)
    };
    let sockets = sockets.iter().filter(|socket| socket.protocol == protocol);
    let (own, others): (Vec<&Socket>, Vec<&Socket>) = sockets.partition(|socket| i64::from(socket.port) == number);
    if own.iter().any(|socket| !is_loopback(socket)) {
        return Some(Port::Open);
    }
    if protocol == "SCTP" || containers(pod.as_pod().spec()).any(redirects) {
        return None;
    }
    // A client's UDP socket looks like a server's.
    let others = others.into_iter().filter(|socket| protocol == "TCP" && !is_loopback(socket));
    Some(match own.first() {
        Some(socket) => Port::Loopback(socket.address.clone()),
        None => Port::Closed(others.map(|socket| i64::from(socket.port)).collect()),
    })
}

/// The state of a ready Pod's port, and whether the app has had time to open it. Without a readiness probe, a Pod is
/// ready before its app listens.
pub(crate) fn of_ready(engine: &Engine<'_>, pod: &Object, number: i64, protocol: &str) -> Option<(Port, bool)> {
    let seen = engine.survey(pod)?;
    let mut port = classify(pod, seen.report.sockets.as_deref()?, number, protocol)?;
    let known = service::known_ports(pod);
    if let Port::Closed(others) = &mut port
        && known.contains(&number)
    {
        // The Pod's other ports have other purposes, such as administration, and often open first.
        others.retain(|other| !known.contains(other));
    }
    let grace = if matches!(&port, Port::Closed(others) if others.is_empty()) { SLOW } else { SETTLE };
    Some((port, seen.time - super::last_start(pod)? >= grace))
}

/// `subject` needs a port that the app has only on a loopback address.
pub(crate) fn loopback(subject: &Object, address: &str, number: i64) -> Cause {
    let text = format!("the app listens on port {number} only on {address}, which nothing outside its Pod can reach");
    Cause::broken(subject, Reason::ListensOnLoopback, text).suggest("configure the app to listen on 0.0.0.0")
}

/// Whether the container's current run has lasted until its probe began.
pub(super) fn has_been_probed(pod: &Object, container: Container<'_>, probe: &FailingProbe, now: i64) -> bool {
    let status = container_statuses(pod.as_pod()).find(|status| status.name() == probe.container);
    let delay = count_or(probe.kind.of(container).initial_delay_seconds(), 0);
    status
        .and_then(|status| status.state().running().started_at().seconds())
        .is_some_and(|start| now - start > delay + 1)
}

/// Why a probe's connection is refused.
pub(super) fn of_probe(
    pod: &Object,
    container: Container<'_>,
    probe: &FailingProbe,
    sockets: &[Socket],
) -> Option<Cause> {
    let spec = probe.kind.of(container);
    if !spec.http_get().host().is_empty() || !spec.tcp_socket().host().is_empty() {
        return None;
    }
    let number = match probe_port(spec)? {
        IntOrString::Int(number) => number,
        IntOrString::String(name) => container.ports().iter().find(|port| port.name() == name)?.container_port()?,
    };
    let mut others = match classify(pod, sockets, number, "TCP")? {
        Port::Open => return None,
        Port::Loopback(address) => return Some(loopback(pod, &address, number)),
        Port::Closed(others) => others,
    };
    let neighbours = containers(pod.as_pod().spec()).filter(|other| other.name() != probe.container);
    for declared in neighbours.flat_map(|other| other.ports()) {
        others.remove(&declared.container_port().unwrap_or(0));
    }
    if !others.is_empty() {
        let subject = if pod.as_pod().spec().containers().len() > 1 { "the Pod" } else { "the app" };
        let text = format!("{subject} listens on port {}, not on {number}", enumerate(&others));
        let step =
            format!("point {} at the app's port, or configure the app to listen on {number}", probe.kind.field());
        return Some(Cause::broken(pod, Reason::WrongProbePort, text).suggest(step));
    }
    let closed = |text: String| Cause::new(pod, Health::Degraded, Reason::NotListening, text);
    if !probe.kind.kills() {
        return Some(
            closed("the app has not opened any port".to_owned()).suggest("read its log for what it waits for"),
        );
    }
    let attempts = count_or(spec.failure_threshold(), 3) * count_or(spec.period_seconds(), 10);
    let allowed = span(count_or(spec.initial_delay_seconds(), 0) + attempts);
    let step = match probe.kind {
        ProbeKind::Startup => "if the app needs longer to start, raise startupProbe.failureThreshold",
        _ => "if the app needs longer to start, add a startupProbe",
    };
    Some(closed(format!("the app opens no port in the {allowed} that the probe gives it to start")).suggest(step))
}
