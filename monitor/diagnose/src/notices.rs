//! What is worth knowing about objects that have no problem: mistakes, and what their Pods try in vain.
//!
//! None of it shows that a user of the app is harmed, so it raises no alert, and is looked for only on request.

use std::collections::HashSet;

use util::sort::Sort;
use views::core::v1::Container;

use crate::cause::{Cause, Health, Reason, Topic};
use crate::engine::Engine;
use crate::evidence::Followup;
use crate::rules::{WORKLOADS, pod};
use crate::sources::ROUTES;
use crate::world::{Key, Object};
use crate::{checks, dependencies, inside, logs, rights};

/// From the outside in, as for problems.
const KINDS: [&str; 15] = [
    "Ingress",
    ROUTES[0],
    ROUTES[1],
    ROUTES[2],
    "Service",
    "CronJob",
    "Deployment",
    "StatefulSet",
    "DaemonSet",
    "Job",
    "Pod",
    "PersistentVolumeClaim",
    "HorizontalPodAutoscaler",
    "PodDisruptionBudget",
    "NetworkPolicy",
];
/// The objects of each kind that are examined. This bounds the requests in a large namespace.
const MAX_OF_A_KIND: usize = 25;
/// The lines at the end of a running container's log in which an error counts as current.
const LAST_LINES: usize = 5;

impl Engine<'_> {
    /// The chains, none of them a problem, for the objects of a namespace that `problems` do not include. States
    /// such as "scaled to 0" are included only if there is no problem.
    pub fn notices(&self, namespace: &str, problems: &[Cause]) -> Vec<Cause> {
        let mut failing: HashSet<&Key> = HashSet::new();
        for object in problems.iter().flat_map(Cause::walk).filter_map(|cause| self.world.get(&cause.object)) {
            failing.extend([&object.key, &self.workload_of(object).key]);
        }
        let is_top = |it: &&Object| it.controller().is_none_or(|owner| self.world.get(&owner).is_none());
        let objects = KINDS
            .into_iter()
            .flat_map(|kind| self.world.list(kind, Some(namespace)).filter(is_top).take(MAX_OF_A_KIND));
        let (mut chains, mut shown) = (Vec::new(), HashSet::new());
        for object in objects.filter(|object| !failing.contains(&object.key)) {
            let Some(mut state) = self.diagnose(object).filter(|state| !state.health.is_problem()) else { continue };
            let is_notable = problems.is_empty()
                && state.health > Health::Healthy
                && !shown.contains(&object.key)
                && state.root_cause().reason != Reason::NotReadable;
            if add(self, object, &mut state, problems.is_empty()) || is_notable {
                shown.extend(state.walk().into_iter().map(|cause| cause.object.clone()));
                chains.push(self.enrich(state).at_most(Health::Progressing).finish());
            }
        }
        chains.order_by_key(|chain| !has_logged_errors(chain));
        chains
    }
}

fn has_logged_errors(chain: &Cause) -> bool {
    chain.walk().iter().any(|cause| cause.reason == Reason::LoggedErrors)
}

/// The first line of a report on a namespace that has no problem. It gives no all-clear if a notice says otherwise.
pub fn headline(namespace: &str, notices: &[Cause]) -> String {
    match notices {
        [] => format!("No problems found in namespace {namespace}."),
        _ if notices.iter().any(has_logged_errors) => {
            format!("Nothing is down in namespace {namespace}, but an app logs errors. Their cause is below.")
        }
        _ if notices.iter().flat_map(Cause::walk).any(|cause| cause.topic == Some(Topic::SecondWriter)) => {
            format!("Nothing is down in namespace {namespace}, but data is at risk.")
        }
        _ => format!("No problems found in namespace {namespace}. If an app misbehaves, a notice may say why."),
    }
}

/// Adds an object's notices to its state, and returns whether it has any. `may_guess` allows possible mistakes,
/// which would distract from a problem.
pub(crate) fn add<'w>(engine: &Engine<'w>, object: &'w Object, state: &mut Cause, may_guess: bool) -> bool {
    let mut found = Vec::new();
    if ["Pod", "CronJob"].contains(&object.kind()) || WORKLOADS.contains(&object.kind()) {
        let pods = engine.pods_of(&object.key);
        let example = inside::representative(&pods).or_else(|| pods.iter().copied().find(|pod| pod::is_active(pod)));
        found.extend(example.map(|pod| of_pod(engine, pod)).unwrap_or_default());
    }
    // A state that has a cause of its own is checked as a symptom.
    if state.walk().iter().all(|cause| cause.followups.is_empty() && cause.reason != Reason::JobHeld) {
        found.extend(checks::notices(engine, object));
        if may_guess && found.is_empty() && state.health == Health::Healthy {
            found = checks::possibilities(engine, object);
        }
    }
    let before = state.causes.len();
    for notice in found {
        let has_subject = notice.topic.is_some() && notice.topic != Some(Topic::SecondWriter);
        let is_same = |known: &&Cause| known.text == notice.text || (has_subject && known.topic == notice.topic);
        if !state.walk().iter().any(is_same) {
            state.health = state.health.max(Health::Notice);
            state.causes.push(notice.at_most(Health::Notice));
        }
    }
    state.causes.len() > before
}

fn of_pod<'w>(engine: &Engine<'w>, pod: &'w Object) -> Vec<Cause> {
    let containers = pod.as_pod().spec().containers().iter().filter(|_| inside::last_start(pod).is_some());
    let mut found: Vec<Cause> = containers.filter_map(|container| logged_errors(engine, pod, container)).collect();
    if pod::is_ready(pod) {
        found.extend(inside::of_running(engine, pod));
        found.extend(dependencies::of(engine, pod, ""));
        found.extend(inside::remarks(engine, pod));
    }
    found.extend(rights::of_events(engine, pod));
    found.extend(outdated_data(engine, pod));
    found
}

/// A running container whose log ends in an error that something explains.
fn logged_errors<'w>(engine: &Engine<'w>, pod: &'w Object, container: Container<'_>) -> Option<Cause> {
    let log = engine.current_log(pod, container.name())?;
    if !log.lines().rev().take(LAST_LINES).any(logs::is_failure) {
        return None;
    }
    let text = format!("container {} runs, but logs errors", container.name());
    let followup = Followup::Log { container: container.name().to_owned(), previous: false };
    let mut cause = engine.enrich_tree(Cause::broken(pod, Reason::LoggedErrors, text).follow(followup), true);
    cause.causes.retain(|inner| inner.health.is_problem());
    (!cause.causes.is_empty()).then_some(cause)
}

/// A Secret or ConfigMap that changed after the containers took their copy of it.
fn outdated_data<'w>(engine: &Engine<'w>, pod: &'w Object) -> Option<Cause> {
    let started = inside::last_start(pod).filter(|_| engine.world.has_evidence_routes())?;
    let (spec, mut copied) = (pod.as_pod().spec(), Vec::new());
    for container in spec.containers() {
        let variables = container.env().iter().map(|variable| variable.value_from());
        let single = variables.map(|from| (from.secret_key_ref().name(), from.config_map_key_ref().name()));
        let whole = container.env_from().iter().map(|from| (from.secret_ref().name(), from.config_map_ref().name()));
        copied.extend(single.chain(whole).map(|names| (names, "variables")));
        let mounts = container.volume_mounts().iter().filter(|mount| !mount.sub_path().is_empty());
        let volumes = mounts.filter_map(|mount| inside::log_errors::volume_of(pod, mount));
        copied.extend(volumes.map(|it| ((it.secret().secret_name(), it.config_map().name()), "subPath mounts")));
    }
    copied.retain(|(names, _)| *names != ("", ""));
    copied.first()?;
    let changes = engine.recent_changes(pod.namespace())?;
    let mut later = changes.iter().rev().filter(|change| {
        let has_data = change.fields.iter().any(|field| !field.path.starts_with("metadata"));
        change.action == "updated" && change.time > started && has_data
    });
    later.find_map(|change| {
        let changed = match change.kind.as_str() {
            "Secret" => (change.name.as_str(), ""),
            "ConfigMap" => ("", change.name.as_str()),
            _ => return None,
        };
        let (_, how) = copied.iter().find(|(names, _)| *names == changed)?;
        let text = format!("{} {} changed after it started, and {how} keep the old values", change.kind, change.name);
        Some(Cause::notice(pod, Reason::OutdatedData, text).suggest(engine.restart(pod)))
    })
}
