//! A Pod's status from what is observed: container statuses, addresses, phase and conditions. Pure.

use k8s_openapi::api::core::v1::{
    Container, ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting, ContainerStatus,
    ContainerUser, HostIP, LinuxContainerUser, Pod, PodIP, PodStatus, VolumeMountStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kubelet_runtime::cri;
use kubelet_runtime::images::Reference;
use util::sort::Sort;

use crate::qos;
use crate::spec::{self, Slot};
use crate::time::api_time;
use crate::{shutdown, volumes};

use super::allocation;
use super::conditions;
use super::final_status;
use super::machine::containers::{Containers, Run};
use super::machine::{PodFailure, resize};
use super::{phase, plan, restart_all};

/// Why a container waits that was ended only to begin anew, or was not made yet.
pub(super) const CREATING: &str = "ContainerCreating";

/// The bytes of termination messages that a Pod's containers share.
const MAX_POD_MESSAGES: usize = 12 << 10;

/// What a status is made from.
pub struct Input<'a> {
    pub pod: &'a Pod,
    /// The status as last computed, or the API's after a restart.
    pub previous: &'a PodStatus,
    pub sandboxes: &'a [cri::PodSandboxStatus],
    pub containers: &'a Containers,
    /// The Pod ends, and its containers will not be started again.
    pub terminal: bool,
    /// Its volumes are set up, or were when a container was created.
    pub has_volumes: bool,
    /// It failed before anything of it was made here, as one that is rejected.
    pub never_began: bool,
    /// Reason and message of a Pod that failed as a whole (deadline, rejection).
    pub failure: Option<&'a PodFailure>,
    pub host_ips: &'a [String],
    pub runtime_name: &'a str,
    /// Its runtime makes mounts read-only with all below them.
    pub can_recurse: bool,
    /// The Pod's cgroup lacks its final limits.
    pub is_resizing: bool,
    pub resize_conditions: &'a [resize::Condition],
}

impl Input<'_> {
    /// Whether one container's end has all others begin anew. It is the last of them to be removed.
    pub(super) fn is_restarting(&self) -> bool {
        restart_all::source(self.pod, self.containers).is_some()
    }
}

pub fn status(input: &Input) -> PodStatus {
    let pod = input.pod;
    let mut status = PodStatus {
        qos_class: Some(qos::class(pod).name().to_owned()),
        observed_generation: pod.metadata.generation,
        start_time: input.previous.start_time.clone(),
        // Fields that others own are carried along.
        nominated_node_name: pod.status.as_ref().and_then(|s| s.nominated_node_name.clone()),
        resource_claim_statuses: pod.status.as_ref().and_then(|s| s.resource_claim_statuses.clone()),
        extended_resource_claim_status: pod.status.as_ref().and_then(|s| s.extended_resource_claim_status.clone()),
        ..PodStatus::default()
    };
    if input.never_began {
        // It has no containers whose state could be told: its own reason is what there is to show.
        settle_phase(input, &mut status);
        status.conditions = input.previous.conditions.clone();
        return status;
    }
    let inits = spec::init_containers(pod);
    let main = container_statuses(input, spec::containers(pod), input.previous.container_statuses.as_deref(), false);
    let init = container_statuses(input, inits, input.previous.init_container_statuses.as_deref(), true);
    let ephemeral_specs = spec::ephemeral_containers(pod);
    let previous = input.previous.ephemeral_container_statuses.as_deref();
    let ephemeral = container_statuses(input, &ephemeral_specs, previous, false);
    status.container_statuses = Some(main);
    status.init_container_statuses = (!init.is_empty()).then_some(init);
    status.ephemeral_container_statuses = (!ephemeral.is_empty()).then_some(ephemeral);
    let had = input.previous.resources.clone().filter(|_| input.is_resizing);
    status.resources = Some(had.unwrap_or_else(|| qos::pod_requirements(pod)));
    status.allocated_resources = Some(qos::pod_requests(pod)).filter(|all| !all.is_empty());
    addresses(input, &mut status);
    let was_cut_short = settle_phase(input, &mut status);
    status.conditions = Some(conditions::conditions(input, &status, was_cut_short));
    if input.terminal {
        final_status::terminate_containers(&mut status);
    }
    status
}

/// Adds the times that only the clock knows, and the effect of a shutdown of the node.
pub fn finish(previous: &PodStatus, status: &mut PodStatus, is_shutting_down: bool, now: Time) {
    if let Some(list) = &mut status.conditions {
        // Nothing deletes the Pod, so only this takes it out of its Services while its containers stop.
        for ready in list.iter_mut().filter(|it| is_shutting_down && it.type_ == "Ready" && it.status == "True") {
            ready.status = "False".into();
            (ready.reason, ready.message) = (Some(shutdown::REASON.into()), Some(shutdown::MESSAGE.into()));
        }
        conditions::keep_times(previous.conditions.as_deref(), list, &now);
    }
    status.start_time.get_or_insert(now);
}

fn addresses(input: &Input, status: &mut PodStatus) {
    status.host_ips = Some(input.host_ips.iter().map(|ip| HostIP { ip: ip.clone() }).collect());
    status.host_ip = input.host_ips.first().cloned();
    let ips: Vec<String> = if spec::host_network(input.pod) {
        input.host_ips.to_vec()
    } else {
        match input.sandboxes.first() {
            // A sandbox that was stopped has given its addresses back, but the Pod shows them to its end.
            Some(s) if s.ips.is_empty() => kept_ips(input.previous),
            Some(s) => in_node_order(&s.ips, input.host_ips),
            None => kept_ips(input.previous),
        }
    };
    if let Some(first) = ips.first() {
        status.pod_ip = Some(first.clone());
        status.pod_ips = Some(ips.into_iter().map(|ip| PodIP { ip }).collect());
    }
}

/// A Pod's addresses, with that of the node's primary family first. A CNI plugin may report them in any order.
pub(super) fn in_node_order(ips: &[String], host_ips: &[String]) -> Vec<String> {
    let is_ipv6 = host_ips.first().is_some_and(|ip| ip.contains(':'));
    let (mut primary, others): (Vec<_>, Vec<_>) = ips.iter().cloned().partition(|ip| ip.contains(':') == is_ipv6);
    primary.extend(others);
    primary
}

fn kept_ips(previous: &PodStatus) -> Vec<String> {
    previous.pod_ips.iter().flatten().map(|ip| ip.ip.clone()).collect()
}

/// Terminal phases are never left; reason and message stay with the phase they were given for. Returns whether the Pod
/// is Failed only because it was stopped before its containers had run.
fn settle_phase(input: &Input, status: &mut PodStatus) -> bool {
    let computed = phase::phase(input.pod, status, input.terminal, phase::main_started(input.pod, input.containers));
    // A container that has not run by now never will. Only a static Pod that may restart gets another chance.
    let is_over = input.terminal && (!spec::is_static(input.pod) || spec::restart_policy(input.pod) == "Never");
    let is_cut_short = is_over && !spec::is_terminal_phase(Some(computed));
    let computed = if is_cut_short { "Failed" } else { computed };
    let api = input.pod.status.as_ref();
    let terminal_before = [input.previous.phase.as_deref(), api.and_then(|s| s.phase.as_deref())]
        .into_iter()
        .flatten()
        .find(|p| spec::is_terminal_phase(Some(p)));
    status.phase = Some(terminal_before.unwrap_or(computed).to_owned());
    if status.phase == input.previous.phase {
        status.reason = input.previous.reason.clone();
        status.message = input.previous.message.clone();
    }
    if let Some(PodFailure { reason, message }) = input.failure {
        status.phase = Some("Failed".to_owned());
        status.reason = Some(reason.clone());
        status.message = Some(message.clone());
        return false;
    }
    if !spec::is_terminal_phase(input.previous.phase.as_deref()) {
        return is_cut_short;
    }
    // The containers' final states no longer show it.
    input.previous.conditions.iter().flatten().any(|c| c.reason.as_deref() == Some(conditions::NOT_READY))
}

fn container_statuses(
    input: &Input,
    specs: &[Container],
    previous: Option<&[ContainerStatus]>,
    init: bool,
) -> Vec<ContainerStatus> {
    let mut list: Vec<_> = specs
        .iter()
        .map(|c| {
            let old = previous.unwrap_or_default().iter().find(|s| s.name == c.name);
            one(input, c, old, init)
        })
        .collect();
    if !init {
        list.order_by(|a, b| a.name.cmp(&b.name));
    }
    list
}

fn one(input: &Input, container: &Container, old: Option<&ContainerStatus>, init: bool) -> ContainerStatus {
    let record = input.containers.get(&container.name);
    let mut runs = record.iter().flat_map(|record| &record.runs);
    let (newest, before) = (runs.next(), runs.next());
    if newest.is_none()
        && let Some(old) = old.filter(|old| is_final(input, old))
    {
        return old.clone();
    }
    let mut status = match newest {
        Some(run) => from_run(input, container, &run.status),
        None => without_run(input, container, old),
    };
    // The runtime may have forgotten the containers before.
    status.restart_count = status.restart_count.max(old.map_or(0, |old| old.restart_count));
    if let Some(before) = before {
        status.last_state = Some(state_of(input, &before.status));
    } else if newest.is_some() && status.last_state.is_none() {
        let earlier = old.filter(|old| old.container_id != status.container_id && has_ended(old));
        let last = earlier.map_or_else(|| old.and_then(|old| old.last_state.clone()), |old| old.state.clone());
        status.last_state = last.filter(|s| *s != ContainerState::default());
    }
    status.volume_mounts = volume_mounts(container, input.can_recurse);
    let size = record.and_then(|record| record.size.as_ref()).filter(|_| newest.is_some_and(Run::is_running));
    status.resources = size.map_or_else(|| container.resources.clone(), |size| allocation::shown(container, size));
    status.allocated_resources = container.resources.as_ref().and_then(|r| r.requests.clone());
    show_waiting(input, container, newest, &mut status, init);
    if let Some(old) = old.filter(|old| !has_ended(&status) && must_stay_terminated(input, container, old)) {
        return old.clone();
    }
    if init && newest.is_none() && !has_ended(&status) && has_completed_unseen(input, container) {
        status.state = Some(final_status::assumed_completed());
    }
    if !matches!(spec::slot_of(input.pod, &container.name), Some(Slot::Ephemeral(_))) {
        set_ready(container, newest, &mut status, init);
    }
    status
}

fn has_ended(status: &ContainerStatus) -> bool {
    status.state.as_ref().is_some_and(|state| state.terminated.is_some())
}

/// Whether the API server would refuse, or a finished Pod must not show, that this container is no longer terminated.
/// For example, an init container of an `OnFailure` Pod that has succeeded runs again after a reboot.
fn must_stay_terminated(input: &Input, container: &Container, old: &ContainerStatus) -> bool {
    let Some(end) = old.state.as_ref().and_then(|state| state.terminated.as_ref()) else { return false };
    let may_restart = restart_all::is_possible(input.pod) || spec::should_restart(input.pod, container, end.exit_code);
    let is_ephemeral = matches!(spec::slot_of(input.pod, &container.name), Some(Slot::Ephemeral(_)));
    !may_restart || is_ephemeral || spec::is_terminal_phase(input.previous.phase.as_deref())
}

/// Whether an init container that the runtime no longer has must have succeeded, because a main container has started.
fn has_completed_unseen(input: &Input, container: &Container) -> bool {
    !spec::is_sidecar(container) && !input.is_restarting() && phase::main_started(input.pod, input.containers)
}

/// Whether this is the last that there is to say of a container: it and its Pod have ended, and the runtime may have
/// removed it since to get its disk back.
fn is_final(input: &Input, old: &ContainerStatus) -> bool {
    let is_over = input.terminal || spec::is_terminal_phase(input.previous.phase.as_deref());
    let runs = old.state.as_ref().is_some_and(|state| state.running.is_some());
    is_over && (old.container_id.is_some() || has_ended(old)) && !runs
}

fn from_run(input: &Input, container: &Container, run: &cri::ContainerStatus) -> ContainerStatus {
    let image = if run.image.is_empty() { container.image.as_deref().unwrap_or_default() } else { &run.image };
    ContainerStatus {
        name: container.name.clone(),
        container_id: Some(container_id(input, &run.id)),
        image: full_name(image),
        image_id: run.image_ref.clone(),
        restart_count: i32::try_from(crate::labels::restart_count(run)).unwrap_or(i32::MAX),
        state: Some(state_of(input, run)),
        user: run.user.as_ref().and_then(user),
        ..ContainerStatus::default()
    }
}

/// An image's name with its registry and tag, as upstream's runtimes report it. An image ID stays as it is.
fn full_name(image: &str) -> String {
    let reference = Reference::parse(image).ok().filter(|_| !image.starts_with("sha256:"));
    reference.map_or_else(|| image.to_owned(), |reference| reference.to_string())
}

/// `None` if the image's user has an ID for which the API server would refuse the whole status.
fn user(user: &cri::User) -> Option<ContainerUser> {
    let mut ids = [&user.uid, &user.gid].into_iter().chain(&user.supplemental_groups);
    if ids.any(|id| !api::names::unix_id(i64::from(*id)).is_empty()) {
        return None;
    }
    let linux = LinuxContainerUser {
        uid: user.uid.into(),
        gid: user.gid.into(),
        supplemental_groups: Some(user.supplemental_groups.iter().map(|gid| i64::from(*gid)).collect()),
    };
    Some(ContainerUser { linux: Some(linux) })
}

/// The runtime knows no such container: it waits, or what is known of its end is kept.
fn without_run(input: &Input, container: &Container, old: Option<&ContainerStatus>) -> ContainerStatus {
    let has_begun = |old: &&ContainerStatus| old.state.as_ref().is_some_and(|state| state.waiting.is_none());
    // The status before still says so when the last one has just gone.
    if let Some(old) = old.filter(has_begun)
        && (restart_all::is_under_way(input.previous) || input.is_restarting())
    {
        return removed(old);
    }
    if let Some(old) = old.filter(|o| o.state.as_ref().is_some_and(|s| s.terminated.is_some())) {
        return old.clone();
    }
    let mut status = ContainerStatus {
        name: container.name.clone(),
        image: container.image.clone().unwrap_or_default(),
        state: Some(creating(input.pod)),
        ..ContainerStatus::default()
    };
    let Some(old) = old else { return status };
    status.restart_count = old.restart_count;
    status.last_state = old.last_state.clone();
    let ran = old.state.as_ref().is_some_and(|s| s.running.is_some());
    let ended = status.last_state.as_ref().is_some_and(|s| s.terminated.is_some());
    if ran && !ended {
        let message = "The container could not be located when the pod was deleted.  The container used to be Running";
        status.last_state = Some(ContainerState {
            terminated: Some(ContainerStateTerminated {
                exit_code: 137,
                reason: Some("ContainerStatusUnknown".to_owned()),
                message: Some(message.to_owned()),
                ..ContainerStateTerminated::default()
            }),
            ..ContainerState::default()
        });
        status.restart_count += i32::from(!spec::is_deleting(input.pod));
    }
    status
}

/// A container that was taken away to begin anew with all others.
fn removed(old: &ContainerStatus) -> ContainerStatus {
    let (reason, message) = (restart_all::REASON, restart_all::MESSAGE);
    let end = ContainerStateTerminated {
        exit_code: 137,
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        ..ContainerStateTerminated::default()
    };
    ContainerStatus {
        name: old.name.clone(),
        image: old.image.clone(),
        restart_count: old.restart_count + 1,
        state: Some(waiting_state(reason, message)),
        last_state: Some(ContainerState { terminated: Some(end), ..ContainerState::default() }),
        ..ContainerStatus::default()
    }
}

fn creating(pod: &Pod) -> ContainerState {
    waiting_state(if spec::init_containers(pod).is_empty() { CREATING } else { "PodInitializing" }, "")
}

fn waiting_state(reason: &str, message: &str) -> ContainerState {
    ContainerState {
        waiting: Some(ContainerStateWaiting {
            reason: Some(reason.to_owned()),
            message: (!message.is_empty()).then(|| message.to_owned()),
        }),
        ..ContainerState::default()
    }
}

fn container_id(input: &Input, id: &str) -> String {
    format!("{}://{id}", input.runtime_name)
}

/// The start of a run for which the runtime has no time, because a power cut ended it or it failed to start: the time
/// that was reported earlier, or else that of its creation.
fn missing_start(input: &Input, run: &cri::ContainerStatus) -> crate::time::Nanos {
    let (id, old) = (Some(container_id(input, &run.id)), input.previous);
    let lists = [&old.init_container_statuses, &old.container_statuses, &old.ephemeral_container_statuses];
    let reported = lists.into_iter().flatten().flatten().find_map(|status| {
        status.state.iter().chain(&status.last_state).find_map(|state| match (&state.running, &state.terminated) {
            (Some(running), _) if status.container_id == id => running.started_at.as_ref(),
            (_, Some(ended)) if ended.container_id == id => ended.started_at.as_ref(),
            _ => None,
        })
    });
    reported.map(crate::time::nanos_of).filter(|at| *at > 0).unwrap_or(run.created_at)
}

fn state_of(input: &Input, run: &cri::ContainerStatus) -> ContainerState {
    let started_at = if run.started_at > 0 { run.started_at } else { missing_start(input, run) };
    match run.state {
        cri::ContainerState::Running => ContainerState {
            running: Some(ContainerStateRunning { started_at: Some(api_time(started_at)) }),
            ..ContainerState::default()
        },
        cri::ContainerState::Exited => {
            let own = spec::spec(input.pod);
            let ephemeral = own.ephemeral_containers.as_ref().map_or(0, Vec::len);
            let count = own.containers.len() + spec::init_containers(input.pod).len() + ephemeral;
            let mut message = run.message.clone();
            let share = message.len().min(MAX_POD_MESSAGES / count.max(1));
            let fits = (0..=share).rfind(|at| message.is_char_boundary(*at));
            message.truncate(fits.unwrap_or(0));
            ContainerState {
                terminated: Some(ContainerStateTerminated {
                    container_id: Some(container_id(input, &run.id)),
                    exit_code: run.exit_code,
                    reason: (!run.reason.is_empty()).then(|| run.reason.clone()),
                    message: (!message.is_empty()).then_some(message),
                    started_at: Some(api_time(started_at)),
                    finished_at: Some(api_time(if run.finished_at > 0 { run.finished_at } else { started_at })),
                    // What CRI does not say: the exit code tells.
                    signal: None,
                }),
                ..ContainerState::default()
            }
        }
        cri::ContainerState::Created => creating(input.pod),
        cri::ContainerState::Unknown => {
            ContainerState { waiting: Some(ContainerStateWaiting::default()), ..ContainerState::default() }
        }
    }
}

/// A container that is to be started but cannot be yet is Waiting, with why; its end becomes the last state.
fn show_waiting(input: &Input, container: &Container, newest: Option<&Run>, status: &mut ContainerStatus, init: bool) {
    let ended = newest.filter(|run| run.has_exited());
    let waiting = match input.containers.get(&container.name).and_then(|it| it.waiting(input.pod, &container.name)) {
        Some((reason, message)) => waiting_state(reason, &message),
        // The API lets no container leave its end that its policy does not restart.
        None if ended.is_some_and(|run| run.replace.is_some()) => waiting_state(CREATING, ""),
        None => return,
    };
    let finished = ended.is_some_and(|run| run.status.exit_code == 0);
    if (init && finished && !spec::is_sidecar(container))
        || !plan::should_start(input.pod, container, input.containers)
    {
        return;
    }
    let shown = status.state.replace(waiting);
    if let Some(ended) = shown.filter(|s| s.terminated.is_some()) {
        status.last_state = Some(ended);
    }
}

fn set_ready(container: &Container, newest: Option<&Run>, status: &mut ContainerStatus, init: bool) {
    let state = status.state.as_ref();
    let running = state.is_some_and(|s| s.running.is_some());
    if init && !spec::is_sidecar(container) {
        status.started = Some(running);
        status.ready = state.and_then(|s| s.terminated.as_ref()).is_some_and(|t| t.exit_code == 0);
        return;
    }
    let probes = newest.map(Run::probes).unwrap_or_default();
    let started = running && (container.startup_probe.is_none() || probes.startup == Some(true));
    status.started = Some(started);
    status.ready = started && (container.readiness_probe.is_none() || probes.readiness == Some(true));
}

fn volume_mounts(container: &Container, can_recurse: bool) -> Option<Vec<VolumeMountStatus>> {
    let mounts = container.volume_mounts.as_ref().filter(|m| !m.is_empty())?;
    let shown = mounts.iter().map(|m| VolumeMountStatus {
        name: m.name.clone(),
        mount_path: m.mount_path.clone(),
        read_only: m.read_only.filter(|r| *r),
        recursive_read_only: (m.read_only == Some(true)).then(|| {
            // A mount that cannot be so fails its container's start, which says why.
            let is_recursive = volumes::is_recursively_read_only(m, can_recurse).unwrap_or(false);
            if is_recursive { "Enabled" } else { "Disabled" }.to_owned()
        }),
        ..VolumeMountStatus::default()
    });
    Some(shown.collect())
}
