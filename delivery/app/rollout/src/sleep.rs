//! Releases to workloads that scale to zero. Only a running Pod can verify a release, so a run wakes such a workload.

use std::collections::BTreeMap;
use std::time::Duration;

use client::objects::{Objects, collection, path};
use diagnose::Key;
use json::{Value, json};
use semantics::autoscaling::is_asleep;
use tokio::time::Instant;
use views::autoscaling::v2::HorizontalPodAutoscaler;

use crate::plan::{Object, Plan};
use crate::workload::Workload;
use crate::{Context, rules};

/// Scales a workload that was just applied to 1, if it is asleep and the run has something to check. Returns the
/// workload as it is then, or `None` if it is still as `stored`. Its autoscaler puts it to sleep again later.
pub async fn wake(cx: Context<'_>, object: &Object, stored: &Value, previous: Option<&Plan>) -> Option<Value> {
    let plural = match object.key.kind.as_str() {
        "Deployment" => "deployments",
        "StatefulSet" => "statefulsets",
        _ => return None,
    };
    let sends_traffic = cx.spec.checks.load.is_some() || cx.spec.checks.drill.is_some();
    let is_at_zero = object.key.group == "apps" && Workload::of(stored).spec().replicas() == Some(0);
    if !is_at_zero || (!sends_traffic && has_same_template(object, previous)) {
        return None;
    }
    match scale_if_asleep(&Objects::new(cx.client.clone()), object, plural).await {
        Ok(None) => None,
        Ok(woken) => {
            cx.line(&format!("{} was asleep, and is woken to check this release", object.title));
            woken
        }
        Err(error) => {
            let cause = client::error::message(&error);
            cx.log.warn(&format!("cannot wake {} to check this release: {cause}", object.title));
            None
        }
    }
}

/// Whether the workload has the same Pod template in `previous`.
pub fn has_same_template(object: &Object, previous: Option<&Plan>) -> bool {
    let old = previous.and_then(|plan| plan.objects.iter().find(|old| old.key == object.key));
    old.is_some_and(|old| old.workload().spec().template().json() == object.workload().spec().template().json())
}

async fn scale_if_asleep(api: &Objects, object: &Object, plural: &str) -> client::Result<Option<Value>> {
    let namespace = Some(object.key.namespace.as_str());
    let autoscalers = api.list(&collection("autoscaling/v2", namespace, "horizontalpodautoscalers")).await?;
    // A workload that a user scaled to 0 stays there.
    if !autoscalers.iter().map(HorizontalPodAutoscaler::of).any(|it| rules::scales(it, &object.key) && is_asleep(it)) {
        return Ok(None);
    }
    let patch = json!({"spec": {"replicas": 1}});
    api.merge_patch(&path("apps/v1", namespace, plural, &object.key.name), &patch).await.map(Some)
}

/// Notices a workload that is scaled to 0 before it has become ready, which would otherwise pass for a finished
/// rollout.
#[derive(Default)]
pub struct Rollouts {
    /// Since when each workload has been waited for. `None` once its rollout has ended.
    waiting: BTreeMap<Key, Option<Instant>>,
}

impl Rollouts {
    /// Records a workload's state. If the rollout has just ended for lack of replicas, returns how long it had run.
    pub fn observe(&mut self, workload: &Key, replicas: i64, is_done: bool, now: Instant) -> Option<Duration> {
        if is_done {
            let since = self.waiting.insert(workload.clone(), None).flatten()?;
            return (replicas == 0).then_some(now - since);
        }
        if replicas > 0 {
            self.waiting.entry(workload.clone()).or_insert(Some(now));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_workload_that_was_never_ready_has_an_interrupted_rollout() {
        let (key, start) = (Key::new("Deployment", "team", "web"), Instant::now());
        // Each state is the replicas and whether the rollout is done, and lasts a second.
        let interruptions = |states: &[(i64, bool)]| {
            let mut rollouts = Rollouts::default();
            let found = states.iter().zip(0..).filter_map(|(&(replicas, is_done), second)| {
                rollouts.observe(&key, replicas, is_done, start + Duration::from_secs(second))
            });
            found.map(|waited| waited.as_secs()).collect::<Vec<u64>>()
        };
        assert_eq!(interruptions(&[(1, false), (1, false), (0, false), (0, true), (0, true)]), [3]);
        assert!(interruptions(&[(0, false), (0, true)]).is_empty());
        assert!(interruptions(&[(1, false), (1, true), (0, true), (1, false), (0, true)]).is_empty());
    }
}
