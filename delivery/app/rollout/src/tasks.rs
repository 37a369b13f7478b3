//! Ends the Jobs and hook Pods that a run leaves unfinished. One that runs is never cut off, because it may be a
//! migration. Any other is deleted, so that it cannot start when nobody expects it.

use std::time::Duration;

use apply::Resource;
use client::objects::{collection, with_query};
use json::Value;
use tokio::time::{Instant, sleep};
use views::batch::v1::Job;
use views::core::v1::{ContainerStatus, Pod};

use crate::error::{self, Error, Result};
use crate::objects::Objects;
use crate::plan::title;
use crate::storage::{Entry, State};
use crate::workload::{label_selector, metadata};
use crate::{Context, progress, rules};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a task may be between two states. A container runs for a moment before its Pod's status shows it.
const GRACE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Activity {
    /// It has no Pod, or its Pod waits for something.
    Idle,
    /// Its Pod is about to start, or has ended and the Job does not show that yet.
    Changing,
    Running,
}

fn activity(pod: Pod<'_>) -> Activity {
    let (status, declared) = (pod.status(), pod.spec().init_containers());
    let is_running = |it: &ContainerStatus<'_>| it.state().running().is_set();
    let is_sidecar = |name: &str| declared.iter().any(|it| it.name() == name && it.restart_policy() == "Always");
    let init = status.init_container_statuses().iter().filter(is_running).find(|it| !is_sidecar(it.name()));
    let mut all = status.init_container_statuses().iter().chain(status.container_statuses());
    let is_blocked =
        all.any(|it| !matches!(it.state().waiting().reason(), "" | "ContainerCreating" | "PodInitializing"));
    match init {
        _ if pod.is_finished() => Activity::Changing,
        _ if status.container_statuses().iter().any(|it| is_running(&it)) => Activity::Running,
        // Such as `wait-for-db`. Any other init container may be a step of the migration.
        Some(init) if init.name().split('-').any(|word| word == "wait") => Activity::Idle,
        Some(_) => Activity::Running,
        None if is_blocked || pod.spec().node_name().is_empty() || pod.metadata().is_terminating() => Activity::Idle,
        None => Activity::Changing,
    }
}

/// A task that has not finished.
struct Task {
    resource: Resource,
    /// `None` for a Job that is gone, whose Pods may still be stopping.
    live: Option<Value>,
    activity: Activity,
    has_live_pods: bool,
}

/// Whether [`end`] waits for a task that runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    No,
    /// Until the task is as old as the App's timeout, and so has failed.
    UntilTimeout,
}

#[derive(Default)]
pub struct Ended {
    pub has_waited: bool,
    /// About a hook that still runs, with the command that stops it.
    pub running_hook: Option<String>,
}

/// The hooks of the inventory that run to an end.
pub fn hooks(state: &State) -> Vec<Entry> {
    state.inventory.iter().filter(|entry| entry.is_hook && is_task(&entry.key)).cloned().collect()
}

/// As [`hooks`], with the ordinary Jobs of a release that has not passed. A Compose file's migrations are such Jobs.
pub fn all(state: &State) -> Vec<Entry> {
    let is_open = |entry: &&Entry| entry.is_hook || (state.is_dirty && entry.key.kind == "Job");
    state.inventory.iter().filter(|entry| is_task(&entry.key)).filter(is_open).cloned().collect()
}

/// Whether it is a Job or a Pod.
pub fn is_task(key: &apply::Key) -> bool {
    matches!((&*key.group, &*key.kind), ("batch", "Job") | ("", "Pod"))
}

/// Whether the entry is a hook that runs, or may run for all that is known.
pub async fn is_running_hook(cx: Context<'_>, objects: &Objects<'_>, entry: &Entry) -> bool {
    entry.is_hook
        && is_task(&entry.key)
        && read(cx, objects, entry).await.map_or(true, |task| task.is_some_and(|it| it.activity == Activity::Running))
}

/// Deletes the unfinished tasks among `entries` that do not run, and leaves or waits for the others.
///
/// # Errors
/// A task cannot be read or deleted.
pub async fn end(cx: Context<'_>, objects: &Objects<'_>, entries: &[Entry], wait: Wait) -> Result<Ended> {
    let (mut ended, mut announced) = (Ended::default(), None);
    let (deadline, mut last_running) = (Instant::now() + cx.timeout(), Instant::now());
    loop {
        let may_wait = wait == Wait::UntilTimeout && Instant::now() < deadline;
        let (mut awaited, mut is_changing) = (None, false);
        ended.running_hook = None;
        for entry in entries {
            let title = title(cx.id, &entry.key);
            let failed =
                |cause: anyhow::Error| Error::environment(format!("cannot end {title}: {}", error::message(&cause)));
            let Some(task) = read(cx, objects, entry).await.map_err(failed)? else { continue };
            let age = task.live.as_ref().map_or(0, |live| now().saturating_sub(progress::created(metadata(live))));
            match task.activity {
                Activity::Running if may_wait && age <= cx.timeout().as_secs() as i64 => {
                    awaited = Some(format!("waiting for {}", still_runs(&title, entry)));
                    last_running = Instant::now();
                }
                Activity::Running if entry.is_hook => ended.running_hook = Some(still_runs(&title, entry)),
                Activity::Running => {}
                Activity::Changing if may_wait && last_running.elapsed() < GRACE => is_changing = true,
                Activity::Changing | Activity::Idle => {
                    if withdraw(objects, entry, &task).await.map_err(failed)? {
                        cx.line(&format!("{title} deleted, so that it does not start later"));
                    }
                }
            }
        }
        if awaited != announced {
            awaited.iter().for_each(|line| cx.line(line));
            cx.log.awaits_task(awaited.as_deref());
            announced = awaited;
        }
        if announced.is_none() && !is_changing {
            return Ok(ended);
        }
        ended.has_waited = true;
        sleep(POLL_INTERVAL).await;
    }
}

fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}

fn still_runs(title: &str, entry: &Entry) -> String {
    let (kind, name, namespace) = (entry.key.kind.to_lowercase(), &entry.key.name, &entry.key.namespace);
    format!("{title}, which is still running; to stop it: cox delete {kind} {name} -n {namespace}")
}

/// `None` if the task has finished, is suspended, is gone with its Pods, or is not the App's.
async fn read(cx: Context<'_>, objects: &Objects<'_>, entry: &Entry) -> anyhow::Result<Option<Task>> {
    let Some(resource) = objects.cluster.resource(&entry.key, &entry.version).await? else { return Ok(None) };
    let live = objects.cluster.get(&resource, &entry.key).await?;
    let is_over = |live: &Value| {
        let job = Job::of(live);
        rules::owner(metadata(live)).as_ref() != Some(cx.id)
            || progress::has_failed(live)
            || Pod::of(live).is_finished()
            || job.status().conditions().is_true(views::ConditionType::Complete)
            || (job.spec().suspend() == Some(true) && !entry.is_hook)
    };
    if live.as_ref().is_some_and(is_over) {
        return Ok(None);
    }
    let mut pods = match &*entry.key.kind {
        "Pod" => Vec::from_iter(live.clone()),
        _ => pods_of_job(objects, &entry.key, live.as_ref()).await?,
    };
    let activity = pods.iter().map(|pod| activity(Pod::of(pod))).max().unwrap_or(Activity::Idle);
    pods.retain(|pod| !Pod::of(pod).is_finished());
    let has_live_pods = !pods.is_empty();
    Ok((live.is_some() || has_live_pods).then_some(Task { resource, live, activity, has_live_pods }))
}

async fn pods_of_job(objects: &Objects<'_>, key: &apply::Key, job: Option<&Value>) -> anyhow::Result<Vec<Value>> {
    let selector = match job.map(|job| Job::of(job).spec()).filter(|spec| spec.manual_selector() == Some(true)) {
        Some(spec) => label_selector(spec.selector()),
        None => format!("job-name={}", key.name),
    };
    let path = with_query(&collection("v1", Some(&key.namespace), "pods"), "labelSelector", &selector);
    let mut pods = objects.cluster.objects().list(&path).await?;
    pods.retain(|pod| metadata(pod).controller().is_some_and(|owner| owner.name() == key.name));
    Ok(pods)
}

/// Returns whether there was something to delete.
async fn withdraw(objects: &Objects<'_>, entry: &Entry, task: &Task) -> anyhow::Result<bool> {
    let Some(live) = task.live.as_ref().filter(|live| !metadata(live).is_terminating()) else { return Ok(false) };
    if task.has_live_pods && entry.key.kind == "Job" {
        // If its Pod has started in this very moment, the Job stays and holds up the next one.
        objects.cluster.delete_in_foreground(&task.resource, &entry.key, live).await?;
    } else {
        objects.cluster.delete(&task.resource, &entry.key, live).await?;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    #[test]
    fn only_a_pod_that_does_its_work_counts_as_running() {
        let running = |name: &str| json!([{"name": name, "state": {"running": {"startedAt": "2026-01-01T00:00:00Z"}}}]);
        let waiting = |reason: &str| json!([{"name": "c", "state": {"waiting": {"reason": reason}}}]);
        for (node, status, expected) in [
            ("", json!({"phase": "Pending"}), Activity::Idle),
            ("n", json!({"phase": "Pending"}), Activity::Changing),
            ("n", json!({"containerStatuses": waiting("ContainerCreating")}), Activity::Changing),
            ("n", json!({"containerStatuses": waiting("CreateContainerConfigError")}), Activity::Idle),
            ("n", json!({"containerStatuses": waiting("CrashLoopBackOff")}), Activity::Idle),
            ("n", json!({"containerStatuses": running("c")}), Activity::Running),
            ("n", json!({"initContainerStatuses": running("migrate")}), Activity::Running),
            ("n", json!({"initContainerStatuses": running("wait-for-db")}), Activity::Idle),
            (
                "n",
                json!({"initContainerStatuses": running("proxy"), "containerStatuses": waiting("ErrImagePull")}),
                Activity::Idle,
            ),
            ("n", json!({"phase": "Succeeded"}), Activity::Changing),
        ] {
            let spec = json!({"nodeName": node, "initContainers": [{"name": "proxy", "restartPolicy": "Always"}]});
            assert_eq!(activity(Pod::of(&json!({"spec": spec, "status": status}))), expected, "{status}");
        }
    }
}
