//! Why a HorizontalPodAutoscaler does not scale.

use views::ConditionType;

use super::{SETTLE, VERY_SLOW, pod};
use crate::cause::{Cause, Health, Reason};
use crate::containers::is_sidecar;
use crate::engine::Engine;
use crate::sources::kind_name;
use crate::text::{count, shell_word};
use crate::time::Timestamp as _;
use crate::world::{Key, Object};

pub(super) fn diagnose<'w>(engine: &Engine<'w>, autoscaler: &'w Object) -> Cause {
    let (title, reference) = (engine.title(&autoscaler.key), autoscaler.as_autoscaler().spec().scale_target_ref());
    let kind = kind_name(reference.api_version(), reference.kind());
    let target = Key::new(&kind, autoscaler.namespace(), reference.name());
    let cause = missing_target(engine, autoscaler, &target)
        .or_else(|| missing_request(engine, autoscaler, &target))
        .or_else(|| failed_condition(engine, autoscaler));
    if let Some(cause) = cause {
        return Cause::state(autoscaler, format!("{title} cannot scale {}", engine.title(&target)), vec![cause]);
    }
    let replicas = count(autoscaler.as_autoscaler().status().current_replicas().unwrap_or(0), "replica");
    let text = format!("{title} keeps {} at {replicas}", engine.title(&target));
    match autoscaler.true_condition(ConditionType::ScalingLimited).filter(|it| it.reason() == "TooManyReplicas") {
        Some(_) => Cause::notice(autoscaler, Reason::State, text + ", and would add more").suggest("raise maxReplicas"),
        None => Cause::state(autoscaler, text, Vec::new()),
    }
}

fn missing_target(engine: &Engine<'_>, autoscaler: &Object, target: &Key) -> Option<Cause> {
    engine.world.lacks(&target.kind, &target.namespace, &target.name).then(|| {
        Cause::broken(autoscaler, Reason::ScaleTargetMissing, format!("{} does not exist", engine.title(target)))
            .detail(engine.lookalike(&target.kind, &target.namespace, &target.name))
            .suggest("correct spec.scaleTargetRef")
            .only_if(engine.has_lasted(autoscaler.created(), SETTLE))
    })
}

/// Utilization is a share of the request. Pods are examined, not the template, because admission adds defaults.
fn missing_request(engine: &Engine<'_>, autoscaler: &Object, target: &Key) -> Option<Cause> {
    let pod = engine.pods_of(target).into_iter().filter(|pod| pod::is_active(pod)).max_by_key(|pod| pod.created())?;
    let metrics = autoscaler.as_autoscaler().spec().metrics().iter().flat_map(|metric| {
        let (of_pod, of_container) = (metric.resource(), metric.container_resource());
        [
            (of_pod.target(), of_pod.name(), None),
            (of_container.target(), of_container.name(), Some(of_container.container())),
        ]
    });
    metrics.filter(|(target, ..)| target.type_() == "Utilization").find_map(|(_, resource, only)| {
        if only.is_none() && pod.as_pod().spec().resources().requests().contains_key(resource) {
            return None;
        }
        let sidecars = pod.as_pod().spec().init_containers().iter().filter(|it| is_sidecar(*it));
        let mut containers = pod.as_pod().spec().containers().iter().chain(sidecars);
        let container = containers.find(|it| {
            only.is_none_or(|name| it.name() == name) && !it.resources().requests().contains_key(resource)
        })?;
        let name = container.name();
        let amount = if resource == "memory" { "128Mi" } else { "100m" };
        let flags = format!("-c {} --requests={}={amount}", shell_word(name), shell_word(resource));
        let text = format!("container {name} has no {resource} request, and the target is a percentage of that");
        Some(Cause::broken(autoscaler, Reason::RequestsMissing, text).suggest(engine.command_on(
            "set resources",
            target,
            &flags,
        )))
    })
}

fn failed_condition(engine: &Engine<'_>, autoscaler: &Object) -> Option<Cause> {
    let failed = [ConditionType::AbleToScale, ConditionType::ScalingActive]
        .into_iter()
        .filter_map(|kind| autoscaler.false_condition(kind));
    let condition = failed.into_iter().find(|condition| condition.reason() != "ScalingDisabled")?;
    // New Pods have no metrics for a while.
    let since = condition.last_transition_time().seconds().unwrap_or(autoscaler.created());
    let cause = Cause::new(autoscaler, Health::Degraded, Reason::AutoscalerFailed, condition.message());
    Some(cause.suggest(engine.command(autoscaler.namespace(), "top pods")).only_if(engine.has_lasted(since, VERY_SLOW)))
}
