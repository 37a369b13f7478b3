//! Secrets, ConfigMaps and keys that a Pod names but that do not exist.

use reasons::containers::DeviceFailure;
use semantics::pod::used_volumes;
use views::core::v1::Event;

use super::SETTLE;
use super::container::{Container, quote};
use crate::cause::{Cause, Reason};
use crate::engine::Engine;
use crate::evidence::Output;
use crate::text::{between, shell_word};
use crate::world::{Key, Object};

/// The flags that fill a new Secret or ConfigMap, for each way in which a Pod uses it.
const AS_VARIABLES: &str = "--from-env-file=FILE";
const AS_FILES: &str = "--from-file=FILE";

/// Explains `CreateContainerConfigError`.
pub(super) fn of_container(container: &Container<'_, '_>, message: &str) -> Cause {
    let (engine, pod) = (container.engine, container.pod);
    if let Some((kind, name)) = not_found(message) {
        let cause = container.subject_of(missing(engine, pod, &container.title(), (kind, name), AS_VARIABLES));
        return cause.only_if(engine.has_lasted(pod.created(), SETTLE));
    }
    if let Some((key, source)) = message.strip_prefix("couldn't find key ").and_then(|rest| rest.split_once(" in ")) {
        let (kind, name) = source.split_once(' ').unwrap_or_default();
        let source = Key::new(kind, pod.namespace(), name.rsplit('/').next().unwrap_or_default());
        let field = if kind == "Secret" { "stringData" } else { "data" };
        let patch = shell_word(&format!(r#"{{"{field}":{{{}:"VALUE"}}}}"#, json::Value::from(key)));
        return container
            .broken(Reason::KeyMissing, format!("needs key {key}, which {kind} {} does not have", source.name))
            .suggest(format!("to add it: {}", engine.command_on("patch", &source, &format!("-p {patch}"))))
            .suggest(engine.command_on("describe", &source, ""));
    }
    if let Some(DeviceFailure { resource, why }) = DeviceFailure::parse(message) {
        let node = pod.as_pod().spec().node_name();
        let cause = container.broken(Reason::StartFailed, format!("waits for a device of {resource}")).detail(why);
        let cause = cause.suggest(format!("check the Pod of that device plugin on node {node}, and its log"));
        return cause.only_if(engine.has_lasted(pod.created(), SETTLE));
    }
    if message.contains("runAsNonRoot") || message.contains("non-root policy") {
        let why =
            if message.contains("non-numeric") { "its image's user is not a number" } else { "it would run as root" };
        return container
            .broken(Reason::RunsAsRoot, format!("has runAsNonRoot, but {why}"))
            .suggest("set securityContext.runAsUser to a user ID other than 0");
    }
    container
        .broken(Reason::StartFailed, "cannot be configured")
        .follow(quote(Output::Error, message))
        .suggest(engine.command_on("describe", &pod.key, ""))
        .only_if(engine.has_lasted(pod.created(), SETTLE))
}

/// The source of a volume that is missing. `mount` is the last failure to mount one, which is all that there is to go
/// by for a user who cannot list Secrets.
pub(super) fn of_volumes(engine: &Engine<'_>, pod: &Object, mount: Option<Event<'_>>) -> Option<Cause> {
    let used = used_volumes(pod.as_pod().spec());
    for volume in pod.as_pod().spec().volumes().iter().filter(|volume| used.contains(volume.name())) {
        let (secret, map) = (volume.secret(), volume.config_map());
        let own = [("Secret", secret.secret_name(), secret.optional()), ("ConfigMap", map.name(), map.optional())];
        let projected = volume.projected().sources().iter().flat_map(|source| {
            let (secret, map) = (source.secret(), source.config_map());
            [("Secret", secret.name(), secret.optional()), ("ConfigMap", map.name(), map.optional())]
        });
        for (kind, name, optional) in own.into_iter().chain(projected) {
            if !name.is_empty() && optional != Some(true) && engine.world.lacks(kind, pod.namespace(), name) {
                return Some(missing(engine, pod, &format!("volume {}", volume.name()), (kind, name), AS_FILES));
            }
        }
    }
    let message = mount?.message();
    let user = format!("volume {}", between(message, "volume \"", "\"")?);
    if let Some((_, key)) = message.split_once("references non-existent").and_then(|(_, it)| it.split_once("key: ")) {
        let text = format!("{user} needs key {key}, which its Secret or ConfigMap does not have");
        return Some(Cause::broken(pod, Reason::KeyMissing, text).suggest("add the key, or remove it from `items`"));
    }
    not_found(message).map(|source| missing(engine, pod, &user, source, AS_FILES))
}

/// Reads `secret "NAME" not found`.
fn not_found(message: &str) -> Option<(&'static str, &str)> {
    let kinds = [("Secret", "secret \""), ("ConfigMap", "configmap \"")];
    kinds.into_iter().find_map(|(kind, start)| Some((kind, between(message, start, "\" not found")?)))
}

fn missing(engine: &Engine<'_>, pod: &Object, user: &str, (kind, name): (&str, &str), flag: &str) -> Cause {
    if engine.world.find(kind, pod.namespace(), name).is_some() {
        return Cause::progressing(pod, format!("{kind} {name} exists now, and the kubelet will retry"));
    }
    let (reason, create) = match kind {
        "Secret" => (Reason::SecretMissing, "create secret generic"),
        _ => (Reason::ConfigMapMissing, "create configmap"),
    };
    Cause::broken(pod, reason, format!("{user} needs {kind} {name}, which does not exist"))
        .missing(kind, name)
        .detail(engine.lookalike(kind, pod.namespace(), name))
        .suggest(engine.command(pod.namespace(), format!("{create} {} {flag}", shell_word(name))))
}
