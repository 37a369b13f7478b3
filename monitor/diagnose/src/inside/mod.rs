//! Causes that the API's objects do not show: they come from what a Pod's node sees, or from its log.
//!
//! A cause here states what was observed. It is a problem only if the Pod's spec or log shows that the app depends on
//! it, because healthy apps also look up names in vain and run into policies.

mod drops;
mod exec;
mod log_errors;
mod names;
pub(crate) mod sockets;
mod throttling;

pub(crate) use exec::explain as explain_exec;
pub(crate) use log_errors::blocking_mount;

use views::core::v1::Container;

use crate::cause::{Cause, Health, Reason};
use crate::containers::{ProbeKind, container_statuses, containers, start_times};
use crate::engine::Engine;
use crate::rules::pod;
use crate::time::Timestamp as _;
use crate::world::Object;

/// A probe that fails.
#[derive(Clone, Debug)]
pub(crate) struct FailingProbe {
    pub container: String,
    pub kind: ProbeKind,
    pub is_refused: bool,
    pub is_timeout: bool,
}

/// The Pod that stands for all of these. The oldest ready one has had the most time to start, and changes least often.
pub(crate) fn representative<'w>(pods: &[&'w Object]) -> Option<&'w Object> {
    pods.iter().copied().filter(|pod| pod::is_ready(pod)).min_by_key(|pod| (pod.created(), pod.name()))
}

/// What a Pod that shows no failure tries in vain.
pub(crate) fn of_running<'w>(engine: &Engine<'w>, pod: &'w Object) -> Vec<Cause> {
    let Some(seen) = engine.survey(pod) else { return Vec::new() };
    [drops::of_running(engine, pod, seen), names::of_running(engine, pod, seen)].concat()
}

/// What is worth saying about a healthy Pod that the user asked about.
pub(crate) fn remarks(engine: &Engine<'_>, pod: &Object) -> Vec<Cause> {
    engine.inspect(pod).map(|seen| throttling::of_pod(engine, pod, seen)).unwrap_or_default()
}

/// Adds why a container fails. `log` is the end of its output, or empty if that is unknown.
pub(crate) fn explain_failure<'w>(engine: &Engine<'w>, pod: &'w Object, name: &str, log: &str, cause: &mut Cause) {
    let Some(container) = container(pod, name) else { return };
    let lines: Vec<&str> = crate::evidence::telling_lines(log).into_iter().map(|(_, line)| line).collect();
    let mut found = Vec::new();
    if cause.reason == Reason::ContainerCrashed {
        found.extend(lines.iter().rev().find_map(|line| log_errors::explain(engine, pod, container, line)));
    }
    if found.is_empty()
        && let Some(seen) = engine.inspect(pod)
    {
        found.extend(drops::of_failing(engine, pod, seen, &lines));
        found.extend(names::of_failing(engine, pod, seen, &lines));
    }
    add(cause, found);
}

/// Adds why a probe fails.
pub(crate) fn explain_probe(engine: &Engine<'_>, pod: &Object, probe: &FailingProbe, cause: &mut Cause) {
    let (Some(container), Some(seen)) = (container(pod, &probe.container), engine.inspect(pod)) else { return };
    let report = seen.report.containers.iter().find(|it| it.name == probe.container);
    let kill = report.and_then(|it| it.last_kill.as_ref()).filter(|_| probe.kind.kills());
    let usage = match kill {
        Some(kill) => Some((kill.periods, kill.throttled_periods)),
        None => report.map(|it| (it.periods, it.throttled_periods)),
    };
    let throttled =
        usage.and_then(|(periods, throttled)| throttling::cause(engine, pod, container, periods, throttled));
    let listening = match kill {
        Some(kill) => kill.sockets.as_deref(),
        // A run that has only just begun says nothing about the one that was killed.
        None => seen.report.sockets.as_deref().filter(|_| sockets::has_been_probed(pod, container, probe, seen.time)),
    };
    let closed = listening.filter(|_| probe.is_refused).and_then(|it| sockets::of_probe(pod, container, probe, it));
    let found = match closed {
        Some(closed) if closed.reason == Reason::NotListening => throttled.or(Some(closed)),
        Some(closed) => Some(closed),
        None => throttled.filter(|_| probe.is_timeout),
    };
    if found.is_some() {
        cause.next.clear();
    }
    add(cause, found);
}

/// Adds why the Ingress's proxy gets no response from a Pod's port.
pub(crate) fn explain_backend(engine: &Engine<'_>, pod: &Object, port: u16, is_timeout: bool, cause: &mut Cause) {
    let Some(seen) = engine.inspect(pod) else { return };
    match drops::of_proxy(engine, pod, seen, port) {
        Some(dropped) => add(cause, [dropped]),
        None if is_timeout => add(cause, throttling::of_pod(engine, pod, seen)),
        None => {}
    }
}

fn add(cause: &mut Cause, found: impl IntoIterator<Item = Cause>) {
    for mut inner in found {
        if !inner.health.is_problem() {
            inner.next.clear();
            inner = inner.aside("may be unrelated");
        }
        cause.causes.push(inner.at_most(cause.health.max(Health::Notice)));
    }
}

fn container<'w>(pod: &'w Object, name: &str) -> Option<Container<'w>> {
    containers(pod.as_pod().spec()).find(|container| container.name() == name)
}

/// When the last of the Pod's running containers started.
pub(crate) fn last_start(pod: &Object) -> Option<i64> {
    container_statuses(pod.as_pod()).filter_map(|status| status.state().running().started_at().seconds()).max()
}

/// When the earliest of the runs began that the Pod's status still describes.
fn oldest_run(pod: &Object) -> i64 {
    container_statuses(pod.as_pod()).filter_map(|status| start_times(status).next()).min().unwrap_or(0)
}

/// Whether a text has this host name, and not merely a longer one that contains it.
fn has_host(text: &str, host: &str) -> bool {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && !"-._".contains(letter));
    words.map(|word| word.trim_end_matches('.')).any(|word| word.eq_ignore_ascii_case(host))
}

/// Where the Pod's spec has a host name, such as `variable DB_HOST`.
fn setting_with(pod: &Object, host: &str) -> Option<String> {
    containers(pod.as_pod().spec()).find_map(|container| {
        let variable = container.env().iter().find(|variable| has_host(variable.value(), host));
        let mut words = container.command().into_iter().chain(container.args());
        match variable {
            Some(variable) => Some(format!("variable {}", variable.name())),
            None => words.any(|word| has_host(word, host)).then(|| format!("the command of {}", container.name())),
        }
    })
}
