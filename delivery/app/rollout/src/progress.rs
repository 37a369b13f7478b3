//! Pure: how far a workload's rollout has come, which Pods are of its current version, and how their containers ended.

use diagnose::{Key, Object, World};
use json::Value;
use views::apps::v1::{ControllerRevision, DaemonSet, StatefulSet};
use views::batch::v1::Job;
use views::core::v1::Pod;
use views::meta::v1::ObjectMeta;
use views::{Condition, ConditionType, PodPhase, RestartPolicy};

use crate::safeguards::MIN_READY_SECONDS;
use crate::workload::{StrategyType, Workload, metadata};

/// The kinds that a rollout waits for, as [`diagnose::kind_name`] names them.
pub const WORKLOADS: [&str; 7] =
    ["Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "ReplicationController", "Job", "Pod"];
const REVISION_LABEL: &str = "controller-revision-hash";

#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    Done,
    /// With the state in a few words.
    Waiting(String),
    Failed,
}

/// Whether a Job or Pod has ended in failure.
pub fn has_failed(object: &Value) -> bool {
    Job::of(object).status().conditions().is_true(ConditionType::Failed)
        || Pod::of(object).status().phase() == Some(PodPhase::Failed)
}

/// Whether a Deployment has exceeded its `progressDeadlineSeconds` after `since`, in seconds since the epoch.
pub fn is_overdue(workload: Workload<'_>, since: i64) -> bool {
    let is_new = |time: &str| time.parse().is_ok_and(|time: jiff::Timestamp| time.as_second() > since);
    let is_exceeded = |it: Condition<'_>| it.reason() == "ProgressDeadlineExceeded" && is_new(it.last_update_time());
    workload.is_observed() && workload.status().conditions().iter().any(is_exceeded)
}

/// A hook's Pod has to end. Any other only has to be ready.
pub fn of(workload: &Object, is_hook: bool) -> Progress {
    let (kind, spec, status) = (&*workload.key.kind, Workload::of(workload).spec(), Workload::of(workload).status());
    let (job, pod) = (Job::of(workload), Pod::of(workload));
    let waiting = |text: &str| Progress::Waiting(text.to_owned());
    match kind {
        "Job" | "Pod" if has_failed(workload) => return Progress::Failed,
        "Job"
            if status.conditions().is_true(ConditionType::Complete)
                || (job.spec().suspend() == Some(true) && !is_hook) =>
        {
            return Progress::Done;
        }
        "Pod" if pod.status().phase() == Some(PodPhase::Succeeded) || (pod.is_ready() && !is_hook) => {
            return Progress::Done;
        }
        "Pod" if !is_hook => return waiting("not ready"),
        "Job" | "Pod" => return waiting("not finished"),
        _ if !Workload::of(workload).is_observed() => return waiting("waiting for its controller"),
        _ if spec.paused() => return Progress::Done,
        _ => {}
    }
    let counts = if kind == "DaemonSet" {
        let status = DaemonSet::of(workload).status();
        let (wanted, all) = (status.desired_number_scheduled(), status.current_number_scheduled());
        [wanted, all, status.updated_number_scheduled(), status.number_ready(), status.number_available()]
    } else {
        let (wanted, all) = (spec.replicas().or(Some(1)), status.replicas());
        [wanted, all, status.updated_replicas(), status.ready_replicas(), status.available_replicas()]
    };
    let [wanted, all, updated, ready, available] = counts.map(Option::unwrap_or_default);
    let strategy = spec.update_strategy();
    let to_update = if kind.starts_with("Replica") || strategy.type_() == Some(StrategyType::OnDelete) {
        0
    } else {
        wanted - strategy.rolling_update().partition().unwrap_or(0)
    };
    // The safeguard's delay protects old Pods. Once they are gone, the settling time does its job.
    let ready = if spec.min_ready_seconds().as_i64() > Some(MIN_READY_SECONDS) { available } else { ready };
    if updated < to_update {
        Progress::Waiting(format!("{updated} of {to_update} Pods are updated"))
    } else if kind == "Deployment" && all > updated {
        Progress::Waiting(format!("{updated} of {wanted} Pods are updated, {} old ones remain", all - updated))
    } else if ready < wanted {
        Progress::Waiting(format!("{ready} of {wanted} Pods are ready"))
    } else {
        Progress::Done
    }
}

/// The objects of a kind that `owner` owns.
pub fn owned<'w>(world: &'w World, owner: &Object, kind: &str) -> Vec<&'w Object> {
    let is_owned =
        |object: &&Object| metadata(object).owner_references().iter().any(|it| it.uid() == metadata(owner).uid());
    world.list(kind, Some(&owner.key.namespace)).filter(is_owned).collect()
}

fn revision_of(object: &Object) -> &str {
    metadata(object).labels().get(REVISION_LABEL).unwrap_or_default()
}

/// The ReplicaSet of a Deployment's template.
pub fn current_set<'w>(world: &'w World, deployment: &Object) -> Option<&'w Object> {
    let plain = |owner: &Object| {
        let mut template = Workload::of(owner).spec().template().json().clone();
        if let Some(labels) = template.pointer_mut("/metadata/labels").and_then(Value::as_object_mut) {
            labels.remove("pod-template-hash");
        }
        template
    };
    let template = plain(deployment);
    owned(world, deployment, "ReplicaSet").into_iter().find(|set| plain(set) == template)
}

/// The Pods of a workload's current template that are not being deleted.
pub fn current_pods<'w>(world: &'w World, workload: &'w Object) -> Vec<&'w Object> {
    let of_revision = |revision: &str| {
        let mut pods = owned(world, workload, "Pod");
        pods.retain(|pod| Workload::of(workload).is_observed() && revision_of(pod) == revision);
        pods
    };
    let mut pods = match &*workload.key.kind {
        "Pod" => vec![workload],
        "Deployment" => current_set(world, workload).map(|set| owned(world, set, "Pod")).unwrap_or_default(),
        "StatefulSet" => of_revision(StatefulSet::of(workload).status().update_revision()),
        "DaemonSet" => {
            let revisions = owned(world, workload, "ControllerRevision").into_iter();
            let newest = revisions.max_by_key(|revision| ControllerRevision::of(revision).revision());
            newest.map(|newest| of_revision(revision_of(newest))).unwrap_or_default()
        }
        _ => owned(world, workload, "Pod"),
    };
    pods.retain(|pod| !metadata(pod).is_terminating());
    pods
}

/// The unready Pods of an earlier template. A StatefulSet waits for them for ever instead of replacing them.
pub fn stuck_pods<'w>(world: &'w World, set: &Object) -> Vec<&'w Object> {
    if set.key.kind != "StatefulSet" {
        return Vec::new();
    }
    let mut pods = owned(world, set, "Pod");
    pods.retain(|pod| diagnose::blocks_rollout(StatefulSet::of(set), Pod::of(pod)));
    pods
}

/// How a container's run ended. One that has never ended has the exit code 0.
#[derive(Clone, Copy, Debug)]
pub enum End {
    OutOfMemory,
    ExitCode(i64),
}

/// A container of a Pod, and how often it has ended.
#[derive(Clone, Debug)]
pub struct Container {
    pub pod: Key,
    /// The Pod's UID and the container's name.
    pub id: String,
    pub name: String,
    /// When the Pod was created, in seconds since the epoch.
    pub created: i64,
    /// The runs that have ended, also with success.
    pub runs: i64,
    /// Those among them that should not have ended, or not in that way.
    pub crashes: i64,
    pub is_running: bool,
    pub is_ready: bool,
    /// How the last run ended.
    pub end: End,
    /// Whether that run's log is the "previous" one.
    pub is_previous: bool,
}

/// In seconds since the epoch.
pub fn created(object: ObjectMeta<'_>) -> i64 {
    object.creation_timestamp().parse().map_or(0, jiff::Timestamp::as_second)
}

/// The containers of a Pod that have started at least once.
pub fn containers(object: &Object) -> Vec<Container> {
    let mut containers = Vec::new();
    let pod = Pod::of(object);
    let is_task = matches!(pod.spec().restart_policy(), Some(RestartPolicy::Never | RestartPolicy::OnFailure));
    let lists = [(pod.status().init_container_statuses(), true), (pod.status().container_statuses(), is_task)];
    for (statuses, may_end) in lists {
        for status in statuses {
            let (state, name) = (status.state(), status.name());
            let (is_running, is_previous) = (state.running().is_set(), !state.terminated().is_set());
            let end = if is_previous { status.last_state().terminated() } else { state.terminated() };
            if !is_running && !end.is_set() {
                continue;
            }
            let is_down = !is_previous || state.waiting().reason() == "CrashLoopBackOff";
            let runs = status.restart_count().unwrap_or(0) + i64::from(is_down);
            let exit_code = end.exit_code().unwrap_or(0);
            // A restart of the node is no fault of the container.
            let is_lost = matches!(end.reason(), "Unknown" | "ContainerStatusUnknown");
            let is_fine = is_lost || !end.is_set() || (may_end && exit_code == 0);
            containers.push(Container {
                pod: object.key.clone(),
                id: format!("{}/{name}", pod.metadata().uid()),
                name: name.to_owned(),
                created: created(pod.metadata()),
                runs,
                crashes: if is_fine { 0 } else { runs },
                is_running,
                is_ready: status.ready() == Some(true),
                end: if end.reason() == "OOMKilled" { End::OutOfMemory } else { End::ExitCode(exit_code) },
                is_previous,
            });
        }
    }
    containers
}
