//! Adds to a chain what the cluster's history shows was changed around its objects.

use monitor_api::changes::{Change, Field};

use crate::cause::Cause;
use crate::containers::containers;
use crate::engine::Engine;
use crate::redact::secrets_of;
use crate::text::{enumerate, shorten};
use crate::world::{Key, Object};

const MAX_CHANGES: usize = 3;
const MAX_VALUE: usize = 60;
/// The kinds whose specs hold no credentials, so that their values can be shown.
const PLAIN_KINDS: [&str; 4] = ["Service", "Ingress", "NetworkPolicy", "PersistentVolumeClaim"];

/// Lists the latest changes that concern the chain as details of its first line. They are facts, not causes. A Pod
/// template is left to [`crate::changes`], which knows the revision that fails.
pub(crate) fn describe(engine: &Engine<'_>, chain: &mut Cause) {
    let namespace = &chain.object.namespace;
    if !chain.health.is_problem() || namespace.is_empty() {
        return;
    }
    let Some(changes) = engine.recent_changes(namespace) else { return };
    let causes = chain.walk();
    let related = changes.iter().rev().filter(|change| causes.iter().any(|cause| concerns(engine, cause, change)));
    let lines: Vec<String> = related.take(MAX_CHANGES).map(|change| line(engine, change)).collect();
    chain.details.extend(lines);
}

fn concerns(engine: &Engine<'_>, cause: &Cause, change: &Change) -> bool {
    let changed = || Key::new(&change.kind, &change.namespace, &change.name);
    match (change.action.as_str(), change.kind.as_str()) {
        (_, "NetworkPolicy") | ("deleted", _) => cause.culprits.contains(&changed()),
        ("updated", "Secret" | "ConfigMap") => {
            engine.world.get(&cause.object).is_some_and(|pod| pod.kind() == "Pod" && reads(pod, change))
        }
        ("updated", kind) => {
            let is_scaled_to_zero = |field: &Field| field.path == "spec.replicas" && field.new.as_deref() == Some("0");
            cause.object == changed() && (PLAIN_KINDS.contains(&kind) || change.fields.iter().any(is_scaled_to_zero))
        }
        _ => false,
    }
}

/// Whether the Pod uses the changed Secret or ConfigMap.
fn reads(pod: &Object, change: &Change) -> bool {
    if change.kind == "Secret" {
        return secrets_of(pod.as_pod().spec().json()).contains(change.name.as_str());
    }
    let variables = containers(pod.as_pod().spec()).flat_map(|container| {
        let single = container.env().iter().map(|entry| entry.value_from().config_map_key_ref().name());
        single.chain(container.env_from().iter().map(|entry| entry.config_map_ref().name()))
    });
    let volumes = pod.as_pod().spec().volumes().iter().flat_map(|volume| {
        let projected = volume.projected().sources().iter().map(|source| source.config_map().name());
        projected.chain([volume.config_map().name()])
    });
    variables.chain(volumes).any(|name| name == change.name)
}

fn line(engine: &Engine<'_>, change: &Change) -> String {
    let field = |field: &Field| {
        let is_plain = field.path.starts_with("spec.") && PLAIN_KINDS.contains(&change.kind.as_str());
        match (&field.old, &field.new) {
            (Some(old), Some(new)) if is_plain || field.path == "spec.replicas" => {
                format!("{} {} → {}", field.path, shorten(old, MAX_VALUE), shorten(new, MAX_VALUE))
            }
            _ => field.path.clone(),
        }
    };
    let Change { user, action, kind, name, .. } = change;
    let head = format!("{} ago, {user} {action} {kind} {name}", engine.since(change.time));
    crate::text::with_message(head, &enumerate(change.fields.iter().map(field)))
}
