//! Writing a Pod's status to the API: at once when it matters, gathered for a moment when it does not, one write at a
//! time.

use std::borrow::Cow;

use client::Api;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use kube::api::{Patch, PatchParams};
use kubelet_runtime::cri::{ContainerState, ContainerStatus};
use serde_json::{Value, json};

use crate::agent::Agent;
use crate::events::Type;
use crate::time::{self, Nanos, SECOND};
use crate::{shutdown, spec};

use super::allocation::has;
use super::conditions;
use super::plan::{Volumes, newest};
use super::run::Op;
use super::status::{self, Input};
use super::worker::{Stage, Worker};

/// How long a change that nobody waits for is gathered with others.
const GATHER: Nanos = SECOND / 5;
/// How long a container that is only replaced may be away before its Pod is said not to be ready: mostly the next one
/// runs by then. Upstream looks once a second.
const REPLACE: Nanos = SECOND;
/// The same, while the next container's image is being looked up or the container is being started. Upstream reports
/// nothing between the stop and the start, however long a busy node takes.
const REPLACE_IN_PROGRESS: Nanos = 10 * SECOND;
const LONGEST_RETRY: Nanos = 10 * SECOND;
/// After this many refusals in a row, a deleted Pod is removed without its full status.
const MAX_REFUSALS: u32 = 3;
/// How long the API may show another status than the one written last before it counts as overwritten. Until then the
/// watch may only be late.
const REPAIR_DELAY: Nanos = 10 * SECOND;

/// Why a status was not written.
#[derive(Debug)]
pub(super) struct WriteError {
    message: String,
    /// The server rejected the request itself, so the same one is likely to fail again.
    is_refusal: bool,
}

/// What was written, and what is being written.
#[derive(Debug, Default)]
pub(super) struct Publisher {
    /// The status that the API has, as far as we know.
    sent: PodStatus,
    underway: Option<PodStatus>,
    /// The status of a static Pod's new mirror, which came while one was written to the old.
    mirror: Option<PodStatus>,
    /// Since when there is something to write that may wait.
    since: Option<Nanos>,
    retry_at: Option<Nanos>,
    retries: u32,
    /// Consecutive writes that the server refused.
    refusals: u32,
    /// Since when the API shows another status than `sent`.
    overwritten_since: Option<Nanos>,
    /// The resource version that was repaired last. A server that alters each write must not cause a loop.
    repaired_version: Option<String>,
    /// The final delete is under way.
    pub releasing: bool,
    /// The API had a status for which [`is_overruled`] holds.
    pub overruled: bool,
}

impl Publisher {
    pub fn new(api: &PodStatus) -> Self {
        Self { sent: api.clone(), ..Self::default() }
    }

    /// Whether the server keeps refusing the status.
    pub fn is_refused(&self) -> bool {
        self.refusals >= MAX_REFUSALS
    }

    /// Checks the Pod as the watch delivered it against what was written. Returns when to check again. If another
    /// client or a restore has replaced the status, that one becomes `sent`, so the next write repairs it.
    fn check_overwritten(&mut self, pod: &Pod, now: Nanos) -> Option<Nanos> {
        let version = &pod.metadata.resource_version;
        let differs = |stored: &&PodStatus| {
            (&stored.phase, &stored.pod_ip, states(stored)) != (&self.sent.phase, &self.sent.pod_ip, states(&self.sent))
        };
        // A final phase is kept, even if another client set it.
        let is_final = spec::is_terminal_phase(pod.status.as_ref().and_then(|stored| stored.phase.as_deref()));
        let is_checked = !is_final && !spec::is_static(pod) && *version != self.repaired_version;
        let Some(stored) = pod.status.as_ref().filter(|_| is_checked).filter(differs) else {
            self.overwritten_since = None;
            return None;
        };
        let due = *self.overwritten_since.get_or_insert(now) + REPAIR_DELAY;
        if now < due {
            return Some(due);
        }
        self.sent = stored.clone();
        self.repaired_version.clone_from(version);
        None
    }

    /// A static Pod's mirror is another one now, with this status.
    pub fn mirrored(&mut self, status: PodStatus) {
        if self.underway.is_some() {
            self.mirror = Some(status);
        } else {
            self.sent = status;
        }
    }

    /// Whether the API has this status.
    pub fn settled(&self, status: &PodStatus) -> bool {
        self.underway.is_none() && self.sent == *status
    }
}

impl Worker {
    /// Computes the status and writes it when it changed; when to come again.
    pub(super) fn publish(&mut self) -> Option<Nanos> {
        if self.stage >= Stage::Removing && self.publisher.underway.is_none() && self.publisher.settled(&self.status) {
            return None;
        }
        if self.stage < Stage::Removing {
            self.compute();
        }
        if self.removed || self.publisher.underway.is_some() {
            return None;
        }
        let now = time::now();
        // Not before the node is well again: the controller would answer each write with one of its own.
        if self.publisher.overruled && self.agent.is_ready() {
            self.publisher.overruled = false;
            let conditions = self.publisher.sent.conditions.iter_mut().flatten();
            for ready in conditions.filter(|c| c.type_ == "Ready") {
                // Whatever reason it has given goes, too.
                (ready.status, ready.reason, ready.message) = ("False".into(), Some("".into()), Some("".into()));
            }
        }
        let is_written = self.publisher.sent == self.status;
        let check_at = if is_written { self.publisher.check_overwritten(&self.pod, now) } else { None };
        if self.publisher.sent == self.status {
            self.publisher.since = None;
            return check_at;
        }
        if let Some(at) = self.publisher.retry_at.filter(|at| *at > now) {
            return Some(at);
        }
        let since = *self.publisher.since.get_or_insert(now);
        let patience = match urgent(&self.publisher.sent, &self.status) {
            true if self.replaces() && self.starting.is_empty() && self.pulls.is_empty() => REPLACE,
            true if self.replaces() => REPLACE_IN_PROGRESS,
            true => 0,
            false if self.has_address_for_policies() => 0,
            false => GATHER,
        };
        if now < since + patience {
            return Some(since + patience);
        }
        self.write();
        None
    }

    /// Whether the Pod has a new address, which other nodes need in order to apply NetworkPolicies to it.
    fn has_address_for_policies(&self) -> bool {
        self.publisher.sent.pod_ip != self.status.pod_ip
            && self.agent.config.network_gate.as_ref().is_some_and(|gate| gate.is_enforcing())
    }

    /// Whether a container was ended for a change of its spec, and the next one does not run yet.
    fn replaces(&self) -> bool {
        let changed = |id: &str| self.renewed.contains(id) && !self.unfit.contains(id);
        let is_replaced = |name: &str| is_replaced(self.containers.iter().filter(|c| c.name == name), changed);
        self.stage == Stage::Running && spec::containers(&self.pod).iter().any(|container| is_replaced(&container.name))
    }

    fn compute(&mut self) {
        let mut waiting = self.failures.clone();
        waiting.extend(self.crashing.iter().map(|(k, v)| (k.clone(), v.clone())));
        // An image that cannot be had says more than the back-off before it.
        let host_ips = self.agent.host_ips();
        let runtime_name = self.agent.runtime_name();
        let killed = self.stage >= Stage::Killed && !self.comes_back();
        let handler = self.sandboxes.first().map_or("", |sandbox| &sandbox.runtime_handler);
        let mut fresh = status::status(&Input {
            pod: &self.pod,
            previous: &self.status,
            sandboxes: &self.sandboxes,
            containers: &self.shown_containers(),
            messages: &self.messages,
            waiting: &waiting,
            probes: &self.probes,
            terminal: killed,
            has_volumes: self.volumes == Volumes::Ready || !self.containers.is_empty(),
            never_began: self.never_began(),
            failure: self.failure.as_ref().filter(|_| killed),
            host_ips: &host_ips,
            runtime_name: &runtime_name,
            can_recurse: self.agent.handler(handler).recursive_read_only_mounts,
            renewed: &self.renewed,
            resizing: &self.resizing,
        });
        let now = time::api_time(time::now());
        if fresh.start_time.is_none() {
            fresh.start_time = Some(now.clone());
        }
        self.hold_phase(&mut fresh, killed);
        crate::devices::show_health(&self.agent, self.uid(), &self.status, &mut fresh);
        let old = self.status.conditions.as_deref();
        if let Some(list) = &mut fresh.conditions {
            if self.node_end.began {
                // Nothing deletes the Pod, so only this takes it out of its Services while its containers stop.
                for ready in list.iter_mut().filter(|it| it.type_ == "Ready" && it.status == "True") {
                    ready.status = "False".into();
                    (ready.reason, ready.message) = (Some(shutdown::REASON.into()), Some(shutdown::MESSAGE.into()));
                }
            }
            conditions::keep_times(old, list, &now);
        }
        self.status = fresh;
    }

    /// A container is not said to run, and so is not ready, unless its postStart hook has succeeded.
    fn shown_containers(&self) -> Cow<'_, [ContainerStatus]> {
        let mut shown = Cow::from(&self.containers);
        for (index, container) in self.containers.iter().enumerate() {
            if container.state == ContainerState::Running && self.is_held_by_hook(container) {
                shown.to_mut()[index].state = ContainerState::Created;
            }
        }
        shown
    }

    /// Whether the Pod failed before anything of it was made here, in this process's life or before.
    fn never_began(&self) -> bool {
        let api = self.pod.status.as_ref();
        let failed = self.failure.is_some() || spec::is_terminal_phase(api.and_then(|s| s.phase.as_deref()));
        let shown = api.is_some_and(|s| s.container_statuses.as_ref().is_some_and(|list| !list.is_empty()));
        failed && !shown && self.sandboxes.is_empty() && self.containers.is_empty()
    }

    /// A Pod is not called finished while anything of it may run.
    fn hold_phase(&self, fresh: &mut PodStatus, killed: bool) {
        let before = &self.status;
        if killed
            || !spec::is_terminal_phase(fresh.phase.as_deref())
            || spec::is_terminal_phase(before.phase.as_deref())
        {
            return;
        }
        let running = self.containers.iter().any(|c| c.state == ContainerState::Running);
        let begins = spec::containers(&self.pod).iter().any(|container| {
            let last = newest(&self.containers, &container.name);
            last.is_some_and(|c| c.state == ContainerState::Created || self.renewed.contains(&c.id))
        });
        if running || begins || self.stage > Stage::Running {
            fresh.phase = before.phase.clone().or_else(|| Some("Pending".to_owned()));
            fresh.reason = before.reason.clone();
            fresh.message = before.message.clone();
        }
    }

    fn write(&mut self) {
        self.publisher.since = None;
        self.publisher.overwritten_since = None;
        let target = if spec::is_static(&self.pod) {
            match self.agent.mirrors.uid_of(&self.pod) {
                Some(uid) => uid,
                // Its mirror is not there yet; the mirror's arrival wakes us.
                None => return,
            }
        } else {
            self.uid().to_owned()
        };
        let body = patch(&target, &self.publisher.sent, &self.status);
        self.publisher.underway = Some(self.status.clone());
        let (agent, pod) = (self.agent.clone(), self.pod.clone());
        self.spawn(async move { Op::Written(send(&agent, &pod, &body).await) }, "status");
    }

    pub(super) fn written(&mut self, result: Result<(), WriteError>) {
        let Some(status) = self.publisher.underway.take() else { return };
        match result {
            Ok(()) => {
                self.publisher.sent = self.publisher.mirror.take().unwrap_or(status);
                self.publisher.retries = 0;
                self.publisher.refusals = 0;
                self.publisher.retry_at = None;
            }
            Err(WriteError { message: error, is_refusal }) => {
                tracing::warn!(pod = %spec::format(&self.pod), %error, "writing a status failed");
                self.publisher.refusals = if is_refusal { self.publisher.refusals.saturating_add(1) } else { 0 };
                // A single refusal can be a race. The reminder, every five minutes, outlasts the expiry of events.
                if self.publisher.refusals % 30 == MAX_REFUSALS {
                    let message = format!("The API server refuses the Pod's status, so it is out of date: {error}");
                    self.agent.recorder.pod(&self.pod, Type::Warning, "FailedStatusUpdate", message);
                }
                let wait = (SECOND / 5).saturating_mul(1 << self.publisher.retries.min(10)).min(LONGEST_RETRY);
                self.publisher.retries += 1;
                if let Some(status) = self.publisher.mirror.take() {
                    self.publisher.sent = status;
                }
                self.publisher.retry_at = Some(time::now() + wait);
            }
        }
    }
}

/// Whether a Pod is called not ready though its containers are, as the node controller does with those of a node that
/// it has given up.
pub(super) fn is_overruled(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| has(status, "ContainersReady") && !has(status, "Ready"))
}

/// Whether the newest of a container's attempts stands in for one that was ended for a `changed` spec, or is that one.
fn is_replaced<'a>(
    mut newest_first: impl Iterator<Item = &'a ContainerStatus>,
    changed: impl Fn(&str) -> bool,
) -> bool {
    newest_first.next().is_some_and(|last| match last.state {
        ContainerState::Created => newest_first.next().is_some_and(|before| changed(&before.id)),
        ContainerState::Exited => changed(&last.id),
        ContainerState::Running | ContainerState::Unknown => false,
    })
}

/// Whether somebody waits for this: a phase, readiness, an address, a container's state.
fn urgent(sent: &PodStatus, fresh: &PodStatus) -> bool {
    let ready = |s: &PodStatus| {
        let find = |name: &str| s.conditions.iter().flatten().find(|c| c.type_ == name).map(|c| c.status.clone());
        find("Ready").as_deref() == Some("True")
    };
    (sent.phase != fresh.phase && fresh.phase.as_deref() != Some("Pending"))
        || ready(sent) != ready(fresh)
        // A container that is being made, or is made and not started, is on its way; nobody acts on that.
        || states(sent) != states(fresh)
            && !states(fresh)
                .iter()
                .all(|s| matches!(s.4.as_deref(), Some("ContainerCreating" | "PodInitializing") | None))
}

/// A container's name, `ready`, `started`, restart count and state.
type Summary<'a> = (&'a str, bool, Option<bool>, i32, Option<String>);

fn states(status: &PodStatus) -> Vec<Summary<'_>> {
    let lists = [&status.container_statuses, &status.init_container_statuses, &status.ephemeral_container_statuses];
    let all = lists.into_iter().flatten().flatten();
    all.map(|c| (c.name.as_str(), c.ready, c.started, c.restart_count, shown(c.state.as_ref()))).collect()
}

/// A container's state in a word: why it waits, that it runs, that it ended.
fn shown(state: Option<&k8s_openapi::api::core::v1::ContainerState>) -> Option<String> {
    let state = state?;
    if let Some(waiting) = &state.waiting {
        return waiting.reason.clone();
    }
    state
        .running
        .as_ref()
        .map(|_| "running".to_owned())
        .or_else(|| state.terminated.as_ref().map(|_| "ended".to_owned()))
}

/// A strategic merge patch from one status to another; the UID guards against a Pod of the same name.
fn patch(uid: &str, sent: &PodStatus, fresh: &PodStatus) -> Value {
    let value = |status: &PodStatus| {
        // Our copy of another client's condition may be stale, and would overwrite its newer value.
        let mut own = status.clone();
        own.conditions.iter_mut().for_each(|all| all.retain(conditions::is_written_by_kubelet));
        own.conditions.get_or_insert_default();
        // The server sets the class, and refuses any other.
        own.qos_class.take_if(|_| sent.qos_class.is_some());
        match client::json::to_value(&own) {
            Ok(Value::Object(map)) => map,
            _ => serde_json::Map::new(),
        }
    };
    let (old, mut body) = (value(sent), value(fresh));
    let removed: Vec<&String> = old.keys().filter(|key| !body.contains_key(*key)).collect();
    body.retain(|key, v| old.get(key) != Some(v));
    for key in removed {
        body.insert(key.clone(), Value::Null);
    }
    // These lists merge by key: what is to go has to be named.
    for (key, name) in [("podIPs", "ip"), ("hostIPs", "ip"), ("conditions", "type")] {
        let (Some(Value::Array(before)), Some(Value::Array(after))) = (old.get(key), body.get_mut(key)) else {
            continue;
        };
        let kept: Vec<Value> = after.iter().filter_map(|item| item.get(name).cloned()).collect();
        for item in after.iter_mut() {
            let old = before.iter().find(|old| old.get(name) == item.get(name));
            empty_what_goes(old.and_then(Value::as_object), item);
        }
        let gone = before.iter().filter_map(|item| item.get(name)).filter(|k| !kept.contains(k));
        let deletes: Vec<Value> = gone.map(|k| json!({name: k, "$patch": "delete"})).collect();
        after.extend(deletes);
    }
    json!({"metadata": {"uid": uid}, "status": body})
}

/// Members of an item that merges with the one it had must be named to go: a reason, a message.
fn empty_what_goes(old: Option<&serde_json::Map<String, Value>>, item: &mut Value) {
    let (Some(old), Some(item)) = (old, item.as_object_mut()) else { return };
    for key in old.keys() {
        item.entry(key.clone()).or_insert(Value::Null);
    }
}

/// Writes nothing but the phase. A refusal counts as success, since there is nothing smaller to try.
pub(super) async fn send_phase(agent: &Agent, pod: &Pod, phase: Option<&str>) -> Result<(), String> {
    let body = json!({"metadata": {"uid": spec::uid(pod)}, "status": {"phase": phase}});
    send(agent, pod, &body).await.or_else(|error| if error.is_refusal { Ok(()) } else { Err(error.message) })
}

async fn send(agent: &Agent, pod: &Pod, body: &Value) -> Result<(), WriteError> {
    let api: Api<Pod> = Api::namespaced(agent.client.clone(), spec::namespace(pod));
    match api.patch_status(spec::name(pod), &PatchParams::default(), &Patch::Strategic(body)).await {
        Ok(_) => Ok(()),
        // It is gone, or another took its name: the watch says so too.
        Err(client::Error::Api(status)) if status.code == 404 => Ok(()),
        Err(client::Error::Api(status)) if status.code == 409 && status.message.contains("UID") => Ok(()),
        Err(error) => {
            let is_refusal =
                matches!(&error, client::Error::Api(status) if matches!(status.code, 400 | 403 | 413 | 422));
            Err(WriteError { message: error.to_string(), is_refusal })
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    fn status(value: Value) -> PodStatus {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn patches_name_what_changed_and_what_goes() {
        let old =
            status(json!({"phase": "Pending", "reason": "x", "podIPs": [{"ip": "10.0.0.1"}], "hostIP": "192.0.2.1"}));
        let new = status(json!({"phase": "Running", "podIPs": [{"ip": "10.0.0.2"}], "hostIP": "192.0.2.1"}));
        let want = json!({"metadata": {"uid": "u"}, "status": {"phase": "Running", "reason": null,
            "podIPs": [{"ip": "10.0.0.2"}, {"ip": "10.0.0.1", "$patch": "delete"}]}});
        assert_eq!(patch("u", &old, &new), want);
    }

    #[test]
    fn a_condition_loses_the_message_that_is_over() {
        let old = status(json!({"conditions": [{"type": "Ready", "status": "False", "message": "waits"}]}));
        let new = status(json!({"conditions": [{"type": "Ready", "status": "False", "reason": "PodFailed"}]}));
        let want = json!([{"type": "Ready", "status": "False", "reason": "PodFailed", "message": null}]);
        assert_eq!(patch("u", &old, &new)["status"]["conditions"], want);
    }

    #[test]
    fn patches_leave_out_what_others_own() {
        let conditions = |gate: &str, ready: &str| {
            json!([{"type": "example.com/gate", "status": gate}, {"type": "Ready", "status": ready}])
        };
        let old = status(json!({"qosClass": "Burstable", "conditions": conditions("Unknown", "True")}));
        let new = status(json!({"qosClass": "BestEffort", "conditions": conditions("False", "False")}));
        assert_eq!(patch("u", &old, &new)["status"], json!({"conditions": [{"type": "Ready", "status": "False"}]}));
    }

    #[test]
    fn an_overwritten_status_is_repaired_after_a_delay_and_once() {
        let (running, pending) = (status(json!({"phase": "Running"})), status(json!({"phase": "Pending"})));
        let mut pod = Pod { status: Some(running.clone()), ..Pod::default() };
        pod.metadata.resource_version = Some("7".to_owned());
        let mut publisher = Publisher::new(&running);
        assert_eq!(publisher.check_overwritten(&pod, 0), None);
        pod.status = Some(pending.clone());
        assert_eq!((publisher.check_overwritten(&pod, 0), &publisher.sent), (Some(REPAIR_DELAY), &running));
        assert_eq!((publisher.check_overwritten(&pod, REPAIR_DELAY), &publisher.sent), (None, &pending));
        publisher.sent = running.clone();
        assert_eq!((publisher.check_overwritten(&pod, 9 * REPAIR_DELAY), &publisher.sent), (None, &running));
    }

    #[test]
    fn only_a_container_that_is_being_replaced_is_waited_for() {
        use ContainerState::{Created, Exited, Running};
        let replaced = |attempts: &[(&str, ContainerState)]| {
            let status =
                |(id, state): &(&str, _)| ContainerStatus { id: (*id).into(), state: *state, ..Default::default() };
            let attempts: Vec<_> = attempts.iter().map(status).collect();
            is_replaced(attempts.iter(), |id| id == "changed")
        };
        assert!(replaced(&[("changed", Exited)]));
        assert!(replaced(&[("next", Created), ("changed", Exited)]));
        assert!(!replaced(&[("next", Running), ("changed", Exited)]));
        assert!(!replaced(&[("next", Exited), ("changed", Exited)]), "the next one crashed");
        assert!(!replaced(&[("crashed", Exited)]) && !replaced(&[("first", Created)]) && !replaced(&[]));
    }

    #[test]
    fn creating_waits_running_does_not() {
        let none = status(json!({"phase": "Pending"}));
        let creating = status(json!({"phase": "Pending", "containerStatuses": [{"name": "c", "ready": false,
            "restartCount": 0, "image": "", "imageID": "", "state": {"waiting": {"reason": "ContainerCreating"}}}]}));
        let running = status(json!({"phase": "Running", "containerStatuses": [{"name": "c", "ready": true,
            "restartCount": 0, "image": "", "imageID": "", "state": {"running": {}}}]}));
        let created = status(json!({"phase": "Pending", "containerStatuses": [{"name": "c", "ready": false,
            "restartCount": 0, "image": "", "imageID": "", "state": {"waiting": {}}}]}));
        assert!(!urgent(&none, &creating));
        assert!(!urgent(&creating, &created));
        assert!(urgent(&creating, &running));
    }
}
